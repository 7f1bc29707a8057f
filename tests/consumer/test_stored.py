"""What a consumer cannot finish now waits in its inbox, in order, and is visible there."""

import asyncio
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from postroom import events
from postroom.consumer.attempts.active import ActiveTasks
from postroom.consumer.receiving.ack import Acknowledger
from postroom.consumer.receiving.delivery import StoreFirstWriter
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.errors import DeliveryLost, StoreUnavailable
from postroom.events.observers import Observers
from postroom.message import State
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store import Query
from tests.consumer.conftest import Billing, OrderPlaced, _message, numbers
from tests.support.consuming import QUICK, Invoked, failing, rows
from tests.support.waiting import until


@pytest.mark.soak_except("async session", "sqlite3")
async def test_a_failed_message_is_stored_and_tried_again_in_order(billing: Billing) -> None:
    """Its key waits behind it in the inbox, the others go on, and the broker has nothing left."""
    billing.patience = 60  # a lock timeout on a busy machine would leave a failure uncounted
    billing.invoke = failing(2)
    await billing.publish(*(OrderPlaced(name, n) for n in range(10) for name in ("ann", "bob")))

    await billing.consume(
        billing.consumer(mode="direct", concurrency=1, **QUICK),  # or the store may lose the lock
        until=lambda: len(billing.effects()) == 20 and not billing.stored(),
    )

    assert numbers(billing.effects(), "ann") == list(range(10))
    assert numbers(billing.effects(), "bob") == list(range(10))
    assert billing.count(events.HandlerFailed) == 2
    assert not await billing.broker.dead_letters()
    assert sum(queue.ready + queue.out for queue in await billing.broker.queues()) == 0
    assert await rows(billing) == []


async def test_a_message_that_was_given_up_shows_why_and_what_it_was(simple: Billing) -> None:
    simple.invoke = failing(99)
    (cause, _) = await simple.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))

    await simple.consume(
        simple.consumer(mode="direct", on_dead="continue", **QUICK),
        until=lambda: simple.count(events.DeadLettered) == 1 and len(simple.effects()) == 1,
    )

    (dead,) = await rows(simple)
    assert (dead.state, dead.attempts, dead.message.id) == (State.DEAD, 3, cause.id)
    assert dead.message.payload == cause.payload
    assert dead.error is not None
    assert dead.error.startswith("ValueError: not yet")
    assert "in fail" in dead.error
    assert "postroom/consumer/" not in dead.error


async def test_a_parked_message_keeps_its_key_until_a_person_decides(simple: Billing) -> None:
    simple.invoke = failing(3)
    await simple.publish(*(OrderPlaced("ann", n) for n in (1, 2, 3)), OrderPlaced("bob", 1))
    consumer = simple.consumer(mode="direct", **QUICK, on_dead="park")

    await simple.consume(consumer, until=lambda: simple.count(events.DeadLettered) == 1)
    assert simple.effects() == [("bob", 1)]
    await simple.store.replay(
        Query(route="inbox:billing"), limit=10, actor="somebody", dry_run=False
    )
    await simple.consume(consumer, until=lambda: len(simple.effects()) == 4)

    assert numbers(simple.effects(), "ann") == [1, 2, 3]


async def test_what_another_mode_has_stored_is_worked_off(simple: Billing) -> None:
    simple.invoke = failing(1000)
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))
    later = RetryPolicy(backoff=Backoff(initial=timedelta(milliseconds=300)))
    before = simple.consumer(mode="direct", **QUICK | {"retry": later})
    await simple.consume(before, until=lambda: simple.stored() == 2)
    simple.invoke = failing(0)

    await simple.consume(
        simple.consumer(mode="broker", **QUICK), until=lambda: len(simple.effects()) == 2
    )

    assert numbers(simple.effects(), "ann") == [1, 2]
    assert await rows(simple) == []


@pytest.mark.soak_except("sqlite3")
async def test_everything_can_be_stored_first(billing: Billing) -> None:
    """What arrived together is written together; from there it goes on in order."""
    await billing.publish(*(OrderPlaced(f"c{n % 3}", n) for n in range(60)))

    await billing.consume(
        billing.consumer(mode="store-first", **QUICK),
        until=lambda: billing.done(60)() and len(billing.effects()) == 60,
    )

    for customer in range(3):
        assert numbers(billing.effects(), f"c{customer}") == list(range(customer, 60, 3))
    assert billing.count(events.Stored) == 60


async def test_a_type_that_nobody_knows_yet_waits_for_a_newer_worker(simple: Billing) -> None:
    """An old worker neither loses nor gives up what only a new one can take."""
    unknown = [
        replace(_message(OrderPlaced("ann", n)), type="shop.refunded", topic="shop.order-placed")
        for n in range(20)
    ]
    await simple.publish(*unknown, OrderPlaced("bob", 1))

    await simple.consume(
        simple.consumer(mode="direct", **QUICK),
        until=lambda: simple.done(21)() and len(simple.effects()) == 1,
    )

    waiting = await rows(simple)
    assert [entry.message.id for entry in waiting] == [message.id for message in unknown]
    assert {entry.attempts for entry in waiting} == {0}
    assert simple.count(events.DeadLettered) == 0


class Irrelevant(Exception):
    """Raised for what this consumer need not do."""


class ProviderDown(ConnectionError):
    """Raised while a service that the handler needs is away."""


async def test_what_follows_depends_on_what_was_raised(simple: Billing) -> None:
    raised: dict[int, Exception] = {1: Irrelevant("x"), 2: LookupError("nobody"), 3: KeyError("k")}

    def fail(order: OrderPlaced, _context: Any) -> None:
        if order.number in raised:
            raise raised[order.number]

    simple.invoke = fail
    await simple.publish(*(OrderPlaced(f"c{n}", n) for n in range(5)))
    consumer = simple.consumer(
        mode="direct",
        **QUICK,
        errors={Irrelevant: "ignore", LookupError: "dead", KeyError: "retry"},
    )

    await simple.consume(consumer, until=lambda: simple.count(events.DeadLettered) == 2)

    dead = {entry.message.key: entry.attempts for entry in await rows(simple)}
    assert dead == {"c2": 1, "c3": 3}
    assert len(simple.effects()) == 2


async def test_a_pause_loses_no_message_and_counts_no_attempt(simple: Billing) -> None:
    simple.invoke = pausing(times=6)
    await simple.publish(*(OrderPlaced(f"c{n}", n) for n in range(5)))
    probe = Backoff(initial=timedelta(milliseconds=5), maximum=timedelta(milliseconds=10))

    await simple.consume(
        simple.consumer(mode="direct", **QUICK, errors={ProviderDown: "pause"}, probe=probe),
        until=lambda: len(simple.effects()) == 5,
    )

    assert simple.count(events.HandlerFailed) == simple.count(events.DeadLettered) == 0
    assert simple.count(events.ConsumerPaused) >= 1


def pausing(times: int) -> Invoked:
    """Return what says so many times that a service is away."""
    left = [times]

    def fail(_order: OrderPlaced, _context: Any) -> None:
        left[0] -= 1
        if left[0] >= 0:
            raise ProviderDown("the bank does not answer")

    return fail


async def test_nothing_is_stored_past_what_could_not_be(simple: Billing) -> None:
    """It waits for the end of the pause, and goes first."""
    orders = [replace(_message(OrderPlaced("ann", n)), key=None) for n in range(2)]
    await simple.publish(*orders)
    away = iter([True])

    def begin() -> Any:
        if next(away, False):
            raise StoreUnavailable("locked for a moment")
        return made.begin()

    made = simple.consumer(mode="store-first")
    acks, database = (
        Acknowledger(made.name, Observers(())),
        ConsumerDatabase(replace(made, begin=begin)),
    )
    writer = StoreFirstWriter(made, database, acks, ActiveTasks())
    topics = [orders[0].topic]

    async with simple.broker.subscribe(topics, group=made.name, prefetch=2) as deliveries:
        writer.add(await anext(deliveries))
        await acks.subscription.paused.wait()
        writer.add(await anext(deliveries))
        await asyncio.sleep(0)
        await writer.end()
    database.executor.close()

    assert simple.stored() == 0


async def test_store_first_releases_a_revoked_delivery_and_stores_the_others(simple):
    revoked = SimpleNamespace(
        message=_message(OrderPlaced("ann", 1)),
        is_revoked=True,
        release=AsyncMock(side_effect=DeliveryLost("its lock expired")),
    )
    owned = SimpleNamespace(message=_message(OrderPlaced("bob", 1)), ack=AsyncMock())
    consumer = simple.consumer(mode="store-first")
    database = ConsumerDatabase(consumer)
    acks = Acknowledger(consumer.name, Observers(()))
    writer = StoreFirstWriter(consumer, database, acks, ActiveTasks())

    writer.add(revoked)
    writer.add(owned)
    await until(lambda: not writer.pending())
    database.executor.close()

    revoked.release.assert_awaited_once()
    owned.ack.assert_awaited_once()
    assert simple.stored() == 1
