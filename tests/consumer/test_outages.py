"""When the consumer's own database, its broker or its process is away."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from postroom import events
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.errors import SchemaMismatch, StoreUnavailable
from postroom.policies.retry import Backoff
from tests.consumer.conftest import Billing, OrderPlaced, _message
from tests.support.consuming import FlakyDelivery


async def test_a_locked_database_pauses_the_consumer_and_spends_no_attempt(
    simple: Billing, tmp_path: Path
) -> None:
    """No attempt is counted for the deliveries in flight."""
    path = tmp_path / "billing.db"
    simple.patience = 0.05
    attempts: list[int | None] = []
    simple.invoke = lambda _order, context: attempts.append(context.attempt)
    await simple.publish(*(OrderPlaced(f"c{number}", number) for number in range(50)))
    with closing(sqlite3.connect(path, isolation_level=None)) as locker:
        locker.execute("begin immediate")

        def unlock() -> bool:
            if simple.count(events.ConsumerPaused) == 2 and locker.in_transaction:
                locker.execute("commit")
            return simple.done(50)()

        await simple.consume(simple.consumer(), until=unlock)

    assert len(simple.effects()) == 50
    assert attempts == [1] * 50
    assert simple.count(events.HandlerFailed) == 0
    assert simple.count(events.DeadLettered) == 0
    assert simple.count(events.ConsumerResumed) >= 1


async def test_an_outage_is_no_error_to_ignore(simple: Billing) -> None:
    """Otherwise the message would get an inbox row without its effect."""
    consumer = simple.consumer(errors={Exception: "ignore"})
    away = iter([True])

    def begin() -> Any:
        if simple.count(events.Subscribed) and next(away, False):
            raise StoreUnavailable("locked for a moment")
        return consumer.begin()

    await simple.publish(OrderPlaced("ann", 1))

    await simple.consume(replace(consumer, begin=begin), until=simple.done(1))

    assert simple.effects() == [("ann", 1)]


@pytest.mark.parametrize("is_down", [True, False])
async def test_a_probe_tells_whose_os_error_a_handler_raises(simple, is_down):
    consumer = simple.consumer(errors={Exception: "dead"})
    calls = []

    def reset_once(_order, _context):
        calls.append(None)
        if len(calls) == 1:
            raise ConnectionResetError

    def begin():
        if is_down and calls and not simple.count(events.ConsumerPaused):
            raise ConnectionRefusedError
        return consumer.begin()

    simple.invoke = reset_once
    await simple.publish(OrderPlaced("ann", 1))

    await simple.consume(
        replace(consumer, begin=begin),
        until=lambda: simple.effects() or simple.count(events.DeadLettered),
    )

    assert simple.effects() == ([("ann", 1)] if is_down else [])


@pytest.mark.parametrize("error", [ConnectionRefusedError, IndexError])
async def test_a_start_waits_for_a_failed_login(simple, monkeypatch, error):
    consumer, failures = simple.consumer(), [error]

    def begin():
        if not failures:
            monkeypatch.undo()
            return consumer.begin()
        if error is IndexError:  # only the store's own failure shows that it is no bug
            monkeypatch.setattr(
                simple.store, "now", AsyncMock(side_effect=StoreUnavailable("down"))
            )
        raise failures.pop()

    await simple.publish(OrderPlaced("ann", 1))

    await simple.consume(replace(consumer, begin=begin), until=simple.done(1))

    assert simple.effects() == [("ann", 1)]


@pytest.mark.parametrize("late", [False, True], ids=["from the start", "later"])
async def test_who_may_store_nothing_gives_nothing_up(simple: Billing, late: bool) -> None:
    """Otherwise a missing privilege would dead-letter every message."""
    consumer = simple.consumer(mode="store-first")

    def allowed(action: int, table: str | None, *_: object) -> int:
        refused = action == sqlite3.SQLITE_INSERT and table == "postroom_outbox"
        in_time = late and not simple.count(events.Subscribed)
        return sqlite3.SQLITE_DENY if refused and not in_time else sqlite3.SQLITE_OK

    @contextmanager
    def begin() -> Iterator[sqlite3.Connection]:
        with sqlite3_transactions(simple.path)() as connection:
            connection.set_authorizer(allowed)
            yield connection

    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 2))

    def paused() -> bool:
        pauses = (one for one in simple.events if isinstance(one, events.ConsumerPaused))
        return any("not authorized" in one.error and not one.stored for one in pauses)

    consumer = replace(consumer, begin=begin)
    if late:
        await simple.consume(consumer, until=paused)
        assert paused()
    else:
        with pytest.raises(SchemaMismatch, match="not authorized"):
            await consumer.run(simple.broker, asyncio.Event())

    assert not await simple.broker.dead_letters()


async def test_what_no_row_can_hold_is_a_dead_letter_of_the_broker(simple: Billing) -> None:
    ann, _ = await simple.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 2))
    with closing(sqlite3.connect(simple.path)) as connection:
        connection.execute(
            "create trigger picky before insert on postroom_outbox when new.key = 'ann' "
            "begin select raise(abort, 'not this one'); end"
        )

    await simple.consume(
        simple.consumer(mode="store-first"),
        until=lambda: simple.count(events.DeadLettered) == len(simple.effects()) == 1,
    )

    (letter,) = await simple.broker.dead_letters()
    assert letter.message.id == ann.id
    assert simple.effects() == [("bob", 2)]


async def test_a_lost_broker_is_waited_for(simple: Billing) -> None:
    await simple.publish(OrderPlaced("ann", 1))
    consumer = simple.consumer()
    paused = False

    def cut() -> bool:
        nonlocal paused
        if simple.done(1)() and not paused:
            paused = True
            asyncio.ensure_future(_cut_and_restore(simple))  # noqa: RUF006 - ends within the test
        return simple.done(2)()

    await simple.consume(consumer, until=cut)

    assert simple.effects() == [("ann", 1), ("ann", 2)]
    assert simple.count(events.ConsumerPaused) >= 1


async def test_a_consumer_is_back_when_its_broker_is(simple: Billing) -> None:
    """While the database answers and the broker does not, it works as little as without both."""
    await simple.publish(OrderPlaced("ann", 1))
    probe = Backoff(initial=timedelta(milliseconds=10), maximum=timedelta(milliseconds=10))
    resumed_early: list[int] = []
    cut = False

    def outage() -> bool:
        nonlocal cut
        if simple.done(1)() and not cut:
            cut = True
            asyncio.ensure_future(simple.broker.close())  # noqa: RUF006 - ends within the test
        if simple.count(events.ConsumerPaused) == 3 and not resumed_early:
            resumed_early.append(simple.count(events.ConsumerResumed))
            asyncio.ensure_future(_restore(simple))  # noqa: RUF006 - ends within the test
        return simple.done(2)()

    await simple.consume(simple.consumer(probe=probe), until=outage)

    assert resumed_early == [0]
    assert simple.count(events.ConsumerResumed) == 1


async def _restore(simple: Billing) -> None:
    await simple.broker.open()
    await simple.publish(OrderPlaced("ann", 2))


async def _cut_and_restore(simple: Billing) -> None:
    await simple.broker.close()
    await simple.broker.open()
    await simple.publish(OrderPlaced("ann", 2))


async def test_a_lost_acknowledgement_leads_to_a_copy_without_effect(simple: Billing) -> None:
    (message,) = await simple.publish(OrderPlaced("ann", 1))
    consumer = simple.consumer()
    delivery = FlakyDelivery(message)

    first = await consumer.step(delivery)
    second = await consumer.step(delivery)
    consumer.close()

    assert (first, second) == ("done", "duplicate")
    assert simple.effects() == [("ann", 1)]
    assert simple.count(events.AcknowledgeFailed) == 2


async def test_dead_letter_failed(simple: Billing) -> None:
    """The dead-letter step fails: the original is not acknowledged and comes again.

    What makes it fail on each broker is tried with the drivers, in `tests/brokers`.
    """

    def fail(_order: OrderPlaced, _context: object) -> None:
        raise ValueError("always")

    simple.invoke = fail
    consumer = simple.consumer()
    delivery = FlakyDelivery(_message(OrderPlaced("ann", 1)), attempt=3, hears=("ack", "retry"))

    result = await consumer.step(delivery)
    delivery.hears = ("reject",)
    later = await consumer.step(delivery)
    consumer.close()

    assert (result, later) == ("failed", "dead")
    assert delivery.heard == ["retry", "reject"], "never acknowledged"
    assert simple.count(events.DeadLetterFailed) == 1


async def test_where_nobody_counts_the_consumer_does(simple: Billing) -> None:
    def fail(_order: OrderPlaced, _context: object) -> None:
        raise ValueError("always")

    simple.invoke = fail
    consumer = simple.consumer()
    delivery = FlakyDelivery(
        _message(OrderPlaced("ann", 1)), attempt=None, hears=("ack", "retry", "reject")
    )

    results = [await consumer.step(delivery) for _ in range(3)]
    consumer.close()

    assert results == ["failed", "failed", "dead"]


async def test_a_message_without_an_id_is_never_handled(simple: Billing) -> None:
    """Two messages without one would be copies of each other."""
    consumer = simple.consumer()
    nameless = replace(_message(OrderPlaced("ann", 1)), id="")
    delivery = FlakyDelivery(nameless, hears=("ack", "retry", "reject"))

    result = await consumer.step(delivery)
    consumer.close()

    assert result == "dead"
    assert simple.effects() == []


@pytest.mark.soak_except("aiosqlite", "connection")
async def test_a_database_without_tables_is_said_before_anything_is_taken(billing: Billing) -> None:
    """Missing tables are nobody's poison: no delivery is spent on them."""
    with closing(sqlite3.connect(billing.path)) as connection:
        connection.execute("drop table postroom_inbox")
    await billing.publish(OrderPlaced("ann", 1))

    with pytest.raises(SchemaMismatch, match="postroom init"):
        await billing.consumer().run(billing.broker, asyncio.Event())

    assert not [queue for queue in await billing.broker.queues() if queue.group]


CHILD = """
import asyncio, os, signal, sqlite3, sys
from postroom import Consumer, events
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

path, broker_path, moment, count = sys.argv[1:]
left = int(count)
fatal = getattr(events, moment, None)

def die(event):
    if fatal is not None and type(event) is fatal:
        os.kill(os.getpid(), signal.SIGKILL)

store = SqliteStore(path)
consumer = Consumer(
    "billing",
    begin=sqlite3_transactions(path),
    store=store,
    observers=[die],
    batch=left,
)

@consumer.on("shop.order-placed")
def handle(message, context):
    context.connection.execute("insert into effect values ('billing', 'ann', 1)")

async def main():
    from datetime import timedelta
    broker = EmbeddedBroker(broker_path, lease=timedelta(milliseconds=600))
    await broker.open()
    await store.open()
    stop = asyncio.Event()

    def count_down(event):
        global left
        left -= isinstance(event, events.Acknowledged)
        if not left:
            stop.set()

    async with asyncio.timeout(30):
        await consumer.within(observers=[count_down]).run(broker, stop)
    await store.close()
    await broker.close()

asyncio.run(main())
"""


@pytest.mark.soak_cases("Handled-1", "Handling")
@pytest.mark.crash
@pytest.mark.parametrize(
    ("moment", "count"), [("Handling", 1), ("Handled", 1), ("Committed", 1), ("Handled", 5)]
)
async def test_killed_at_every_point_and_handled_once(
    simple: Billing, tmp_path: Path, moment: str, count: int
) -> None:
    """A real process dies before or after its commit, of one or of many; the next one finishes."""
    broker = EmbeddedBroker(tmp_path / "broker.db")
    await broker.open()
    await broker.publish(
        [
            replace(_message(OrderPlaced("ann", 1)), topic="shop.order-placed", key=None)
            for _ in range(count)
        ],
        timeout=timedelta(seconds=5),
    )
    await broker.close()

    killed = await _child(tmp_path, moment, count)
    between = len(simple.effects()), len(simple.query("select 1 from postroom_inbox"))
    finished = await _child(tmp_path, "nothing", count)

    assert killed == -signal.SIGKILL
    assert between == ((count, count) if moment == "Committed" else (0, 0)), "both or neither"
    assert finished == 0
    assert simple.effects() == [("ann", 1)] * count
    assert len(simple.query("select 1 from postroom_inbox")) == count


async def _child(directory: Path, moment: str, count: int) -> int:
    files = [str(directory / "billing.db"), str(directory / "broker.db")]
    arguments = [*files, moment, str(count)]
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", CHILD, *arguments, stdout=subprocess.DEVNULL, env=dict(os.environ)
    )
    return await asyncio.wait_for(process.wait(), 40)
