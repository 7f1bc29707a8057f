"""Two `postroom run` workers take over from another consumer under load, and are killed.

The test of a broker supplies the producer and the old consumer; see `take_over`.
"""

import json
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import psycopg

from postroom import Source

TYPE_HEADER = "__TypeId__"
TYPES = ("com.example.OrderCreated", "com.example.OrderPaid", "com.example.OrderCancelled")

_EVENTS, _KEYS, _KILLS = 10_000, 100, 6
_SENT_BEFORE, _HANDLED_BEFORE = 1_000, 500
_DUPLICATE_EVERY, _DUPLICATE_DISTANCE = 7, 250
_STALL_TIMEOUT = 90

_APPLICATION = """
import os
from dataclasses import dataclass

from sqlalchemy import create_engine, text

from postroom import Postroom, Source, ids

app = Postroom.from_engine(create_engine({database!r}), broker={broker!r})
billing = app.consumer(
    "billing",
    source={source!r},
    mode={mode!r},
    ids=ids.body("eventId"),
    type_from=ids.header({header!r}),
    key_from=ids.body("orderId"),
)
INSERT = text("insert into ledger (event_id, order_id, type, pid) values (:id, :key, :type, :pid)")


@dataclass
class OrderEvent:
    eventId: str
    orderId: str


def register(type_name):
    @billing.on(type_name, into=OrderEvent)
    def record(event, context):
        row = dict(id=event.eventId, key=event.orderId, type=type_name, pid=os.getpid())
        context.connection.execute(INSERT, row)


for name in {types!r}:
    register(name)
"""


@dataclass(frozen=True, slots=True)
class Event:
    """One message of the producer, which sends `type` in the header TYPE_HEADER."""

    id: str
    key: str
    type: str

    @property
    def body(self) -> bytes:
        return json.dumps({"eventId": self.id, "orderId": self.key}).encode()


class Service:
    """The processes of an application that records each effect in the table `ledger`."""

    def __init__(
        self, folder: Path, *, database: str, broker: str, source: Source, mode: str = "direct"
    ) -> None:
        self._folder = folder
        self._workers: list[subprocess.Popen[bytes]] = []
        application = _APPLICATION.format(
            database=database.replace("postgresql:", "postgresql+psycopg:", 1),
            broker=broker,
            source=source,
            mode=mode,
            header=TYPE_HEADER,
            types=TYPES,
        )
        (folder / "billing.py").write_text(application)
        self.run("init")
        self._database = psycopg.connect(database, autocommit=True)
        self._database.execute(
            "create table ledger (number serial, event_id text, order_id text, type text, pid int)"
        )

    def run(self, *arguments: str) -> str:
        """Run a command that must succeed, and return its output."""
        with self._start(arguments, subprocess.PIPE) as process:
            output = process.communicate()[0].decode()
        assert process.returncode == 0, output
        return output

    def start_worker(self) -> None:
        with (self._folder / "workers.log").open("ab") as log:
            self._workers.append(self._start(["run"], log))

    def kill_active_worker(self) -> None:
        """Kill the worker with the latest effect, because the other may be a standby."""
        latest = dict(self._database.execute("select pid, max(number) from ledger group by pid"))
        worker = max(self._workers, key=lambda process: latest.get(process.pid, 0))
        self._workers.remove(worker)
        worker.kill()
        worker.wait()

    def wait_for(self, count: int) -> None:
        """Wait until that many different events have taken effect."""
        handled, deadline = 0, time.monotonic() + _STALL_TIMEOUT
        while handled < count:
            assert all(worker.poll() is None for worker in self._workers), self.log()[-5000:]
            assert time.monotonic() < deadline, f"{handled} of {count}\n{self.log()[-5000:]}"
            time.sleep(0.25)
            [(current,)] = self._database.execute("select count(distinct event_id) from ledger")
            if current > handled:
                handled, deadline = current, time.monotonic() + _STALL_TIMEOUT

    def effects(self) -> list[Event]:
        rows = self._database.execute("select event_id, order_id, type from ledger order by number")
        return [Event(*row) for row in rows]

    def log(self) -> str:
        return (self._folder / "workers.log").read_text()

    def close(self) -> None:
        for worker in self._workers:
            worker.kill()
            worker.wait()
        self._database.close()

    def _start(self, arguments, output) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "postroom", "--app", "billing:app", *arguments]
        return subprocess.Popen(
            command,
            cwd=self._folder,
            stdout=output,
            stderr=subprocess.STDOUT,
        )


def take_over(
    service: Service,
    *,
    send: Callable[[Sequence[Event]], None],
    consume: Callable[[int], Iterable[bytes]],
) -> None:
    """Assert that each of 10,000 events takes effect once and in order; closes the service.

    `send` publishes events in order, and is called several times. `consume` is the old consumer:
    it acknowledges exactly that many messages, stops, and returns their bodies.
    """
    events = [
        Event(f"event-{number}", f"order-{number % _KEYS}", TYPES[number % len(TYPES)])
        for number in range(_EVENTS)
    ]
    by_id = {event.id: event for event in events}
    step = (_EVENTS - _SENT_BEFORE) // _KILLS
    with closing(service), ThreadPoolExecutor(1) as producer:
        send(events[:_SENT_BEFORE])
        old_effects = [by_id[json.loads(body)["eventId"]] for body in consume(_HANDLED_BEFORE)]
        service.start_worker()
        service.start_worker()
        for first in range(_SENT_BEFORE, _EVENTS, step):
            sending = producer.submit(send, _with_duplicates(events, range(first, first + step)))
            try:
                service.wait_for(first + step // 3 - _HANDLED_BEFORE)
                service.kill_active_worker()
                service.start_worker()
            finally:
                sending.result()
        service.wait_for(_EVENTS - _HANDLED_BEFORE)
        actual = _by_key([*old_effects, *service.effects()])
    for key, expected in _by_key(events).items():
        assert actual[key] == expected, f"{key}: {[(e.id, e.type) for e in actual[key]]}"


def _with_duplicates(events: Sequence[Event], numbers: range) -> list[Event]:
    batch = []
    for number in numbers:
        batch.append(events[number])
        earlier = number - _DUPLICATE_DISTANCE
        # No inbox knows what the old consumer handled. Each key ends with an original, whose
        # effect shows that the duplicates before it are done.
        if number % _DUPLICATE_EVERY == 0 and earlier >= _SENT_BEFORE and number < _EVENTS - _KEYS:
            batch += [events[number], events[earlier]]
    return batch


def _by_key(events: Iterable[Event]) -> dict[str, list[Event]]:
    grouped = defaultdict(list)
    for event in events:
        grouped[event.key].append(event)
    return grouped
