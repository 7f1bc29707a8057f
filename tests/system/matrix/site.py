"""Where one test of the matrix happens: a database, a broker, and processes that come and go."""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from postroom.message import Message
from tests.support.processes import processes
from tests.support.servers import (
    kafka_servers,
    mysql_servers,
    nats_servers,
    needed,
    postgresql_servers,
    rabbitmq_servers,
    redis_servers,
    servicebus_servers,
    sns_servers,
    sqs_servers,
)
from tests.system.matrix.brokers import GROUPS, Place, place
from tests.system.matrix.databases import Database, database
from tests.system.matrix.worker import TYPE, Brief, live

PATIENCE = 60.0
_GLANCE = 0.05
_MOST = 8
"""Lives after which something is stuck."""


class ProcessRun:
    """A consumer's process, from its start to its end."""

    def __init__(self, brief: Brief) -> None:
        """Start it."""
        self._pipe, theirs = processes.Pipe()
        self._go = processes.Event()
        self._process = processes.Process(target=live, args=(brief, theirs, self._go), daemon=True)
        self._process.start()
        theirs.close()
        self.said: Counter[str] = Counter()
        """Kinds of events."""

    def until(self, done: Callable[[], bool], *, within: float = PATIENCE) -> bool:
        """Wait until that is so, or the process is dead; return False if the time is over."""
        end = time.monotonic() + within
        while not done():
            if time.monotonic() > end:
                return False
            if self._pipe.poll(_GLANCE):
                try:
                    self.said[self._pipe.recv()] += 1
                except EOFError, ConnectionResetError:
                    return True
        return True

    def says(self, kind: str, *, times: int = 1, within: float = PATIENCE) -> bool:
        """Wait until it has said something so often; return whether it has."""
        self.until(lambda: self.said[kind] >= times, within=within)
        return self.said[kind] >= times

    def go(self) -> None:
        """Let handlers that wait go on."""
        self._go.set()

    def signal(self, number: int) -> None:
        """Send it a signal, if it is alive."""
        assert self._process.pid is not None
        with suppress(ProcessLookupError):
            os.kill(self._process.pid, number)

    def end(self) -> int:
        """Have it stop, if it is alive; return its exit code."""
        self.go()
        with suppress(OSError):
            self._pipe.send("stop")
        self._process.join(PATIENCE)
        code = self._process.exitcode
        assert code is not None, "it does not stop"
        return code

    def bury(self) -> None:
        """Leave nothing of it."""
        self._process.kill()
        self._process.join()
        self._process.close()
        self._pipe.close()


def first(kind: str, *lives: ProcessRun) -> ProcessRun:
    """Wait until one of them has said something, and return it."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        for life in lives:
            if life.says(kind, within=_GLANCE):
                return life
    raise TimeoutError(f"nobody says {kind}")


@dataclass(frozen=True, slots=True)
class Site:
    """A consumer's database, and a broker with names of this test's own."""

    database: Database
    place: Place
    sent: set[str] = field(default_factory=set)

    def publish(self, *orders: str, payload: bytes = b"{}", key: str | None = None) -> None:
        """Send orders of these ids."""
        self.place.publish(
            *(
                Message(id=id_, type=TYPE, topic=self.place.topic, payload=payload, key=key)
                for id_ in orders
            )
        )
        self.sent.update(orders)

    @contextmanager
    def life(self, **told: Any) -> Iterator[ProcessRun]:
        """Give a process that consumes."""
        places = {"broker": self.place.url, "topic": self.place.topic}
        life = ProcessRun(Brief(**{**places, **self.database.told(), **told}))
        try:
            yield life
        finally:
            life.bury()

    def dies(self, **told: Any) -> int:
        """Let a consumer live until it dies; return its exit code."""
        with self.life(**told) as life:
            assert life.until(lambda: False) is True, f"it lives on: {life.said}"
            return life.end()

    def work_off(self, **told: Any) -> list[int]:
        """Let one consumer live after the other until nothing is left; return their exit codes."""
        codes: list[int] = []
        group = told.get("group", GROUPS[0])
        while (left := self.place.left(group)) or not self.settled():
            assert len(codes) < _MOST, f"stuck: {left} at the broker, {self.waiting()} stored"
            codes.append(self._work(left, told))
        return codes

    def _work(self, left: int, told: dict[str, Any]) -> int:
        with self.life(**told) as life:
            done = 0
            while not life.until(lambda: life.said["Acknowledged"] >= left and self.settled()):
                # A storm of minutes leaves more than one process works off in that time.
                before, done = done, life.said["Acknowledged"]
                assert done - before >= _AT_LEAST, f"stuck: {life.said}, {self.waiting()} stored"
            return life.end()

    def settled(self) -> bool:
        """Whether each order took effect or was given up, and none is stored for later."""
        return self.sent <= {*self.effects(), *self.dead()} and not self.waiting()

    def effects(self) -> list[str]:
        """Return the orders that took effect, in the order in which they did."""
        return [id_ for (id_,) in self.database.query("select id from effect order by place")]

    def dead(self) -> dict[str, str]:
        """Return what the consumer gave up, with the reasons."""
        return dict(self.database.query(_STORED.format("id, error", "= 'dead'")))

    def waiting(self) -> list[Any]:
        """Return what is stored and not given up."""
        return self.database.query(_STORED.format("id, state", "<> 'dead'"))


_AT_LEAST = 1000
"""Messages that one process works off before anybody loses patience with it."""
_STORED = "select {} from postroom_outbox where state {}"


_SERVERS: dict[str, list[Any]] = {
    "postgresql": list(needed(postgresql_servers()[-1:], "PostgreSQL")),
    "mysql": list(needed(mysql_servers()[:1], "MySQL")),
    "mariadb": list(needed(mysql_servers()[1:], "MariaDB")),
    "rabbitmq": list(needed(rabbitmq_servers(), "RabbitMQ")),
    "kafka": list(needed(kafka_servers(), "Kafka")),
    "nats": list(needed(nats_servers(), "NATS")),
    "redis": list(needed(redis_servers()[:1], "Redis")),
    "servicebus": list(needed(servicebus_servers(), "the Service Bus stand-in")),
    "sqs": list(needed(sqs_servers(), "ElasticMQ")),
    "sns": list(needed(sns_servers(), "moto")),
}
"""One of each kind, as parameters; without one they are skipped."""


def pairs(*names: str) -> list[Any]:
    """Return parameters for `site`, each named like `sqlite-embedded`."""
    made = []
    for name in names:
        found = {part: _SERVERS[part][0] for part in name.split("-") if part in _SERVERS}
        servers = {part: one.values[0] for part, one in found.items()}
        marks = [mark for one in found.values() for mark in one.marks]
        made.append(pytest.param((name, servers), id=name, marks=marks))
    return made


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    """Return a database and a broker of the test's own."""
    name, servers = request.param
    kind, broker = name.split("-")
    with (
        database(servers.get(kind), tmp_path / "billing.db") as effects,
        place(broker, servers.get(broker), tmp_path) as made,
    ):
        yield Site(effects, made)
