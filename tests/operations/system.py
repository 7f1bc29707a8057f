"""Put messages into every state that an operation applies to."""

import sqlite3
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime, timedelta

from postroom import Message
from postroom._internal.clock import to_micros
from postroom.connections import run, sqlite3_transactions
from postroom.operations import Operations, Selection
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry

DAY = timedelta(days=1)
ACTOR = "web:alice"


def recent(**fields):
    return Selection(since=datetime.now(UTC) - 365 * DAY, **fields)


CHANGES = {
    "replay_dead": lambda ops: ops.replay_dead(Selection(route="default")),
    "replay_dead_of_consumer": lambda ops: ops.replay_dead(Selection(consumer="billing")),
    "discard_dead": lambda ops: ops.discard_dead(Selection()),
    "discard_dead_of_consumer": lambda ops: ops.discard_dead(Selection(consumer="billing")),
    "release": lambda ops: ops.release(Selection()),
    "retry_waiting": lambda ops: ops.retry_waiting(Selection()),
    "discard_waiting": lambda ops: ops.discard_waiting(Selection(consumer="billing")),
    "replay_sent": lambda ops: ops.replay_sent(recent()),
    "reprocess": lambda ops: ops.reprocess(recent(consumer="billing")),
    "prune": lambda ops: ops.prune(sent_older_than=timedelta(0)),
}
"""One of each change; all of them match something after `System.fill`."""


class System:
    def __init__(self, postroom, path, events):
        self.postroom, self.path, self.events = postroom, path, events
        self.operations = Operations(postroom)
        self._begin = sqlite3_transactions(path / "shop.db")

    async def publish(self, *messages):
        with self._begin() as connection:
            self.postroom.sync_outbox.put(connection, *messages)
        relay = self.postroom.relay()
        for _ in range(3):
            await relay.step()
        await relay.leave()
        return [message.id for message in messages]

    async def sent(self):
        return await self.publish(Message(type="order", payload=b"{}"))

    async def dead(self, count=1, **fields):
        fields = {"type": "order", "payload": b"0" * 2000, **fields}
        return await self.publish(*(Message(**fields) for _ in range(count)))

    async def parked(self, key):
        """Return the id of the dead head; one message is held behind it."""
        (head,) = await self.dead(type="parcel", key=key)
        await self.publish(Message(type="parcel", key=key, payload=b"{}"))
        return head

    def stored(self, outcome=None):
        message = Message(type="order", payload=b"{}")
        with self._begin() as connection:
            run(connection, self.postroom.store.keep([Kept("billing", message, outcome)]))
        return message.id

    async def dead_letter(self, broker="default", **fields):
        driver = self.postroom.brokers[broker]
        message = Message(type="bill", topic="bill", payload=b"{}", **fields)
        async with driver.subscribe(["bill"], group="billing", prefetch=1) as deliveries:
            assert not any(await driver.publish([message], timeout=timedelta(seconds=30)))
            await (await anext(deliveries)).reject("broken")
        return message.id

    async def fill(self):
        await self.sent()
        await self.dead(2)
        await self.parked("a")
        await self.dead_letter()
        self.stored(Dead("broken", blocks=False))
        self.stored(Retry(delay=DAY, error="later"))
        self.sql(
            "update postroom_outbox set state = 'sent', settled_at = created_at where id = ?",
            self.stored(),
        )

    def age(self, days):
        """Make all rows this old."""
        then = to_micros(datetime.now(UTC) - days * DAY)
        self.sql("update postroom_outbox set created_at = ?, settled_at = ?", then, then)

    def sql(self, text, *values):
        with self._begin() as connection:
            connection.execute(text, values)

    def dump(self):
        """Return the contents of the store and the broker."""
        lines = []
        for name in ("shop.db", "broker.db"):
            with closing(sqlite3.connect(self.path / name)) as connection:
                lines += [line for line in connection.iterdump() if "consumers" not in line]
        return lines

    @contextmanager
    def locked(self, *names):
        """Hold the write lock of these files."""
        with ExitStack() as stack:
            for name in names:
                connection = sqlite3.connect(self.path / name, isolation_level=None)
                stack.enter_context(closing(connection)).execute("BEGIN IMMEDIATE")
            yield
