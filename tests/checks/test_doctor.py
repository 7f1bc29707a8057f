"""The doctor: what goes wrong without a sound is found, and what is well is left alone."""

import asyncio
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import timedelta
from pathlib import Path

import pytest

from postroom import events
from postroom.app import Postroom
from postroom.brokers.memory import MemoryBroker
from postroom.checks import broker as broker_checks
from postroom.checks import consumer as consumer_checks
from postroom.checks import store as store_checks
from postroom.connections import sqlite3_transactions
from postroom.consumer import Consumer
from postroom.consumer.options import Begin
from postroom.errors import StoreError
from postroom.message import Message
from postroom.settings import Retention, Settings
from postroom.stores.memory import MemoryStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from tests.support.waiting import until

DAY = timedelta(days=1)


class Log(MemoryBroker):
    """A broker that keeps what was handled for sixty days."""

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Return sixty days."""
        return 60 * DAY if topics else None


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(clock: ManualClock) -> MemoryStore:
    return MemoryStore(clock=clock)


def handle(store: MemoryStore, consumer: str, message_id: str) -> None:
    """Let a consumer handle a message."""
    with store.begin() as transaction:
        transaction.run(store.mark(consumer, message_id))


async def test_a_broker_that_remembers_longer_than_the_inbox_is_told_with_the_numbers() -> None:
    found = await broker_checks.broker_retention("default", Log(), ["t"], Retention())

    assert found is not None
    assert "keeps messages for 60d" in found.problem
    assert "ids of handled messages are kept for 30d (and sent messages in the outbox for 7d)" in (
        found.problem
    )
    assert found.fix == 'set inbox = "60d" under [retention]'
    assert (
        await broker_checks.broker_retention("default", Log(), ["t"], Retention(inbox=60 * DAY))
        is None
    )
    assert (
        await broker_checks.broker_retention("default", MemoryBroker(), ["t"], Retention()) is None
    )


async def test_a_consumer_warns_when_it_starts() -> None:
    store, stop = MemoryStore(), asyncio.Event()
    warned: list[events.Warned] = []

    def note(event: events.Event) -> None:
        if isinstance(event, events.Warned):
            warned.append(event)
            stop.set()

    settings = Settings(store="memory:", broker="memory:")
    postroom = Postroom(settings, store=store, broker=Log(), observers=[note])
    consumer = Consumer("invoicing", begin=store.begin, store=store)
    consumer.on("t")(lambda _message, _context: None)

    assert postroom.broker.retains_messages
    async with postroom, asyncio.timeout(20):
        await postroom.run_consumer(consumer, stop)

    assert [one.about for one in warned] == ["broker default"]


async def test_a_consumer_without_a_broker_is_well() -> None:
    """Its messages come through the database."""
    store, stop = MemoryStore(), asyncio.Event()
    settings = Settings(store="memory:", broker="memory:")
    consumer = Consumer("billing", begin=store.begin, store=store, broker=None)
    consumer.on("t")(lambda _message, _context: None)
    async with Postroom(settings, store=store, observers=[]) as postroom:
        running = asyncio.ensure_future(postroom.run_consumer(consumer, stop))
        async with asyncio.timeout(20):
            while not postroom.health.report().ready:
                await asyncio.sleep(0.01)
        stop.set()
        await running


async def test_relays_prune_by_themselves_if_told(store: MemoryStore) -> None:
    pruned, stop = asyncio.Event(), asyncio.Event()

    def note(event: events.Event) -> None:
        if isinstance(event, events.DeskActed) and event.action == "prune":
            pruned.set()

    for number in range(120):
        handle(store, "billing", str(number))
        assert isinstance(store._clock, ManualClock)
        store._clock.advance(DAY)
    settings = Settings(store="memory:", broker="memory:", retention=Retention(automatic=True))
    async with Postroom(settings, store=store, observers=[note]) as postroom:
        running = asyncio.ensure_future(postroom.run_relay(stop))
        async with asyncio.timeout(20):
            await pruned.wait()
        stop.set()
        await running

        (record,) = await postroom.store.audit(limit=100)
    assert (record.actor, record.action) == ("relay", "prune")


async def test_a_file_with_a_second_name_is_told(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "shop.db")
    await store.open()
    await store.migrate()
    await store.close()
    assert store_checks.hard_link("store", store) is None

    (tmp_path / "other.db").hardlink_to(store.path)

    found = store_checks.hard_link("store", store)
    assert found is not None
    assert "hard link" in found.problem
    assert store_checks.hard_link("store", MemoryStore()) is None


@contextmanager
def on_a_full_disk() -> Iterator[sqlite3.Connection]:
    """Begin nothing, for SQLite finds no room for another page."""
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("pragma max_page_count = 1")
        connection.execute("create table orders (id)")
        yield connection


@pytest.mark.parametrize(
    ("begin", "cure"),
    [
        (on_a_full_disk, "free space"),
        (sqlite3_transactions("/no/such/directory/shop.db"), "start the database"),
    ],
)
async def test_the_cure_for_a_full_disk_is_space(tmp_path: Path, begin: Begin, cure: str) -> None:
    consumer = Consumer("billing", begin=begin, store=SqliteStore(tmp_path / "shop.db"))
    consumer.on("t")(lambda _message, _context: None)

    found = await consumer_checks.database_mismatch(consumer)

    assert found is not None
    assert found.fix.startswith(cure)


async def test_effects_in_another_database_are_warned_of_before_anything_fails() -> None:
    class WithoutGrant(MemoryStore):
        async def started(self, *_: str) -> bool:
            raise StoreError("permission denied")  # so the consumer cannot refuse to start

    store, own, warned = WithoutGrant(), MemoryStore(), list[str]()

    def note(event: events.Event) -> None:
        if isinstance(event, events.Warned):
            warned.append(event.problem)

    settings = Settings(store="memory:", broker="memory:")
    postroom = Postroom(settings, store=store, broker=MemoryBroker(), observers=[note])
    consumer = Consumer("billing", begin=own.begin, store=store)
    consumer.on("t")(lambda _message, _context: None)
    async with postroom, postroom.running_consumer(consumer):
        message = Message(id="1", key=None, type="t", topic="t", payload=b"{}")
        await postroom.broker.publish([message], timeout=DAY)
        await until(lambda: warned)

    assert "different database" in warned[0]


async def test_a_slow_first_handler_is_not_taken_for_another_database(monkeypatch) -> None:
    monkeypatch.setattr(consumer_checks, "SETTLED", timedelta(seconds=30))
    clock, findings, checked = ManualClock(), [], asyncio.Event()
    store = MemoryStore(clock=clock)

    async def record(consumer, effect):
        async for finding in consumer_checks.mismatch_after_commit(consumer, effect):
            findings.append(finding)
            yield finding
        checked.set()

    monkeypatch.setattr("postroom.app.runner.mismatch_after_commit", record)
    postroom = Postroom(Settings(store="memory:", broker="memory:"), store=store, observers=[])
    consumer = Consumer("billing", begin=store.begin, store=store, clock=clock, lease=DAY)
    consumer.on("t")(lambda _message, _context: clock.advance(timedelta(seconds=35)))
    async with postroom, postroom.running_consumer(consumer), asyncio.timeout(30):
        await postroom.broker.publish([Message(type="t", topic="t", payload=b"{}")], timeout=DAY)
        await checked.wait()

    assert findings == []


async def test_effects_where_the_store_is_are_well(store: MemoryStore) -> None:
    handle(store, "billing", "1")
    consumer = Consumer("billing", begin=store.begin, store=store)
    effect = consumer_checks.FirstEffect(consumer)
    effect.set()

    assert [one async for one in consumer_checks.mismatch_after_commit(consumer, effect)] == []
