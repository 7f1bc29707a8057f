"""What comes too late has no effect, and what comes too early waits, by the version of its key."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from postroom import IgnoreStale, ParkGaps, Query, events
from postroom.broker import Delivery
from postroom.brokers.memory import MemoryBroker
from postroom.brokers.memory.subscription import MemoryDelivery
from postroom.consumer import Consumer
from postroom.consumer.stored.gaps import GapScheduler
from postroom.desk.desk import Desk
from postroom.errors import BrokerError, SettingsError
from postroom.message import Message, State
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from tests.consumer.conftest import Billing, OrderPlaced, _message, billing_on, numbers
from tests.consumer.postgresql import SERVERS, PostgresqlBilling, postgresql_billing
from tests.support.consuming import QUICK, failing, record_calls, rows
from tests.support.waiting import until

KEYS = ("ann", "bob", "cid")


pytestmark = pytest.mark.soak_cases("async asyncpg")

FIXTURES: list[Any] = [
    "sqlite3",
    *(
        pytest.param((kind, server.values[0]), id=f"{kind}-{server.id}", marks=server.marks)
        for kind in ("psycopg", "async asyncpg")
        for server in SERVERS
    ),
]


@pytest.fixture(params=FIXTURES)
async def either(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Billing]:
    """Return a consumer on each database, in plain functions and in coroutines."""
    sandbox = (
        asynccontextmanager(billing_on)(request.param, tmp_path / "billing.db")
        if isinstance(request.param, str)
        else postgresql_billing(*request.param)
    )
    async with sandbox as billing:
        await billing.broker.close()
        billing.broker = UnorderedBroker()
        await billing.broker.open()
        await billing.store.open()
        yield billing
        await billing.store.close()


class UnorderedBroker(MemoryBroker):
    """Gives the messages of a key to several processes at once, as NATS and Redis do."""

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Hide the key from what keeps its order."""
        return await super().publish(
            [replace(one, key=None, headers={"key": one.key or ""}) for one in messages],
            timeout=timeout,
        )

    @asynccontextmanager
    async def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        """Show the key again."""
        async with super().subscribe(topics, group=group, prefetch=prefetch) as deliveries:
            yield self._shown(deliveries)

    async def _shown(self, deliveries: AsyncIterator[Delivery]) -> AsyncIterator[Delivery]:
        async for delivery in deliveries:
            assert isinstance(delivery, MemoryDelivery)
            delivery.message = replace(delivery.message, key=delivery.message.headers["key"])
            yield delivery


def versions(customer: str, numbers: Iterable[int]) -> list[Message]:
    """Return one message for each version of a key."""
    return [replace(_message(OrderPlaced(customer, n)), version=n) for n in numbers]


def disordered(messages: Sequence[Message], seed: int) -> list[Message]:
    """Return the messages and some copies of them, in an order of chance."""
    random = Random(seed)  # noqa: S311 - repeatable
    arriving = [*messages, *random.sample(messages, len(messages) // 4)]
    random.shuffle(arriving)
    return arriving


@asynccontextmanager
async def processes(billing: Billing, **options: Any) -> AsyncIterator[list[Consumer]]:
    """Give two consumers of one name, each with a store of its own."""
    whole = billing.store
    async with AsyncExitStack() as stack:
        consumers = []
        for _ in range(2):
            billing.store = (
                billing.place.store
                if isinstance(billing, PostgresqlBilling)
                else SqliteStore(billing.path)
            )
            await billing.store.open()
            stack.push_async_callback(billing.store.close)
            consumers.append(billing.consumer(**options))
        billing.store = whole
        yield consumers


def stale(billing: Billing) -> int:
    """Count the messages that came too late."""
    return sum(isinstance(one, events.Duplicate) and one.stale for one in billing.events)


async def test_an_older_version_has_no_effect(either: Billing) -> None:
    """Two processes handle copies and all versions of three keys at once, also in batches."""
    messages = [one for key in KEYS for one in versions(key, range(1, 9))]
    arriving = disordered(messages, 1)
    await either.publish(*arriving)

    async with processes(either, mode="direct", versions=IgnoreStale(), batch=8) as both:
        await either.consume(*both, until=either.done(len(arriving)))

    for key in KEYS:
        taken = numbers(either.effects(), key)
        assert taken == sorted(set(taken))
        assert taken[-1] == 8
    assert stale(either) == len(messages) - len(either.effects())
    assert either.count(events.Duplicate) - stale(either) == len(arriving) - len(messages)


@pytest.mark.soak_cases("sqlite3-direct", ("psycopg", "store-first"))
@pytest.mark.parametrize(("mode", "seed"), [("direct", 1), ("store-first", 2)])
async def test_an_early_version_waits_for_the_one_before_it(
    either: Billing, mode: str, seed: int
) -> None:
    """Also where that one fails at first: all take effect, in the order of their versions."""
    messages = [one for key in KEYS for one in versions(key, range(1, 9))]
    either.invoke = failing(2, "ann", 1)
    await either.publish(*disordered(messages, seed))

    async with processes(either, mode=mode, versions=ParkGaps(), **QUICK) as both:
        await either.consume(*both, until=lambda: either.count(events.Committed) == len(messages))

    for key in KEYS:
        assert numbers(either.effects(), key) == list(range(1, 9))
    assert either.count(events.HandlerFailed) == 2
    assert either.count(events.GapSkipped) == stale(either) == 0
    assert await rows(either) == []


async def test_what_waits_says_for_what(simple: Billing, monkeypatch) -> None:
    """Nothing else stands behind it: neither its key nor another."""
    monkeypatch.setattr(simple.store, "_clock", ManualClock(datetime.now(UTC)))  # never due
    await simple.publish(
        *versions("ann", (1, 3)), _message(OrderPlaced("ann", 99)), *versions("bob", (1,))
    )

    await simple.consume(
        simple.consumer(mode="direct", versions=ParkGaps(), **QUICK), until=simple.done(4)
    )

    (waiting,) = await rows(simple)
    assert sorted(simple.effects()) == [("ann", 1), ("ann", 99), ("bob", 1)]
    assert (waiting.state, waiting.blocks, waiting.attempts) == (State.WAITING, False, 0)
    assert (waiting.error or "").startswith("waits for version 2 of ann")
    assert simple.count(events.HandlerFailed) == 0


@pytest.mark.soak_cases(("arriving0", "store-first"), ("arriving1", "direct"))
@pytest.mark.parametrize("mode", ["direct", "store-first"])
@pytest.mark.parametrize("arriving", [(7, 4, 3, 1), (3, 7, 1, 4)])
async def test_a_key_goes_on_when_patience_is_over(
    simple: Billing, mode: str, arriving: tuple[int, ...]
) -> None:
    """In order, whichever has waited longest; what comes after all has no effect any more."""
    brief = ParkGaps(patience=timedelta(milliseconds=300))
    consumer = simple.consumer(mode=mode, versions=brief, **QUICK)
    await simple.publish(*versions("ann", arriving))
    # All four have to arrive before the first one runs out of patience.
    await simple.consume(
        simple.consumer(mode=mode, versions=ParkGaps(), **QUICK),
        until=lambda: simple.count(events.Acknowledged) == 4 and simple.count(events.Committed) > 0,
    )

    await simple.consume(consumer, until=lambda: simple.count(events.Committed) == 4)
    await simple.publish(*versions("ann", (2, 8)))
    await simple.consume(consumer, until=lambda: simple.count(events.Committed) == 5)

    assert numbers(simple.effects(), "ann") == [1, 3, 4, 7, 8]
    skipped = [one.message.version for one in simple.events if isinstance(one, events.GapSkipped)]
    assert skipped == [3, 7]
    assert stale(simple) == 1


@pytest.mark.parametrize("readable", [True, False])
async def test_a_version_that_is_a_dead_letter_is_not_skipped(simple, readable, monkeypatch):
    first, second, third = versions("ann", (1, 2, 3))
    simple.invoke = lambda order, _: 1 / (order.number - 2)
    options = {"mode": "direct", "errors": {ZeroDivisionError: "dead"}, **QUICK}
    await simple.publish(first, third, second if readable else replace(second, version=None))
    await simple.consume(simple.consumer(versions=ParkGaps(), **options), until=simple.done(3))
    brief = simple.consumer(versions=ParkGaps(patience=timedelta(milliseconds=1)), **options)
    skips = record_calls(monkeypatch, GapScheduler, "_skip_gap")
    stop = asyncio.Event()

    running = asyncio.ensure_future(brief.run(simple.broker, stop))
    await until(lambda: skips, within=20)
    stop.set()
    await running
    simple.invoke = lambda *_: None
    await Desk(simple.store).replay(Query(states=[State.DEAD]))
    await simple.consume(brief, until=lambda: len(simple.effects()) + stale(simple) == 3)

    assert numbers(simple.effects(), "ann") == [1, 2, 3]


async def test_a_gap_is_skipped_when_the_stored_versions_fill_whole_pages(simple, monkeypatch):
    monkeypatch.setattr("postroom.consumer.stored.gaps._PAGE", 1)
    brief = ParkGaps(patience=timedelta(milliseconds=50))
    await simple.publish(*versions("ann", (1, 3)))

    await simple.consume(
        simple.consumer(mode="direct", versions=brief, **QUICK),
        until=lambda: simple.count(events.Committed) == 2,
    )

    assert numbers(simple.effects(), "ann") == [1, 3]
    assert simple.count(events.GapSkipped) == 1


async def test_only_so_many_versions_are_waited_for(simple: Billing) -> None:
    await simple.publish(*versions("ann", (1, *range(9, 2, -1))))

    await simple.consume(
        simple.consumer(mode="direct", versions=ParkGaps(most=5), **QUICK),
        until=lambda: simple.count(events.Committed) == 8,
    )

    assert numbers(simple.effects(), "ann") == [1, *range(3, 10)]
    assert simple.count(events.GapSkipped) == 1


@pytest.mark.parametrize(
    ("first", "arriving"), [(1, (0, 1, 2)), (5, (6, 5, 7)), (None, (41, 43, 42))]
)
async def test_a_key_begins_where_it_is_said_to(
    simple: Billing, first: int | None, arriving: tuple[int, ...]
) -> None:
    await simple.publish(*versions("ann", arriving))

    await simple.consume(
        simple.consumer(mode="direct", versions=ParkGaps(first=first), **QUICK),
        until=lambda: simple.count(events.Committed) == 3,
    )

    assert numbers(simple.effects(), "ann") == sorted(arriving)


def test_nothing_can_wait_where_the_broker_keeps_what_failed(simple: Billing) -> None:
    with pytest.raises(SettingsError, match="ParkGaps"):
        simple.consumer(mode="broker", versions=ParkGaps())


@pytest.mark.parametrize("mode", ["direct", "store-first"])
async def test_order_survives_a_consumer_that_is_torn_from_its_work(
    simple: Billing, mode: str
) -> None:
    """At moments of chance, between any two events: all take effect, and in order."""
    messages = [one for key in KEYS for one in versions(key, range(1, 9))]
    await simple.publish(*disordered(messages, 3))
    random = Random(3)  # noqa: S311 - repeatable

    for _ in range(5):
        await torn(
            simple,
            simple.consumer(mode=mode, versions=ParkGaps(), **QUICK),
            after=random.randrange(5, 40),
        )
    await simple.consume(
        simple.consumer(mode=mode, versions=ParkGaps(), **QUICK),
        until=lambda: len(simple.effects()) == len(messages),
    )

    for key in KEYS:
        assert numbers(simple.effects(), key) == list(range(1, 9))


async def torn(billing: Billing, consumer: Consumer, *, after: int) -> None:
    """Run the consumer and cancel it after so many events."""
    loop, left = asyncio.get_running_loop(), count(after, -1)

    def observe(_event: events.Event) -> None:
        if next(left) == 0:
            loop.call_soon_threadsafe(running.cancel)

    observed = consumer.within(observers=[observe])
    running = asyncio.ensure_future(observed.run(billing.broker, asyncio.Event()))
    with suppress(asyncio.CancelledError):
        await running


async def test_who_takes_in_a_version_calls_the_next_one(simple: Billing) -> None:
    """It is due in the moment of that commit, and those after it are not."""
    clock = ManualClock()
    await simple.store.close()
    simple.store = SqliteStore(simple.path, clock=clock)
    await simple.store.open()
    consumer = simple.consumer(mode="direct", versions=ParkGaps())
    await simple.publish(*versions("ann", (3, 2, 1)))

    async with simple.broker.subscribe(
        consumer.topics, group=consumer.name, prefetch=1
    ) as deliveries:
        results = [await consumer.step(await anext(deliveries)) for _ in range(3)]
    consumer.close()

    assert results == ["stored", "stored", "done"]
    due = {entry.message.version: entry.due_at for entry in await rows(simple)}
    assert due[2] == clock.now()
    assert due[3] is not None
    assert due[3] > clock.now()
