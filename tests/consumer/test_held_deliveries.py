"""What a paused consumer does with deliveries that its broker counts."""

import asyncio
from dataclasses import replace
from datetime import timedelta
from itertools import count
from types import SimpleNamespace

import pytest

from postroom import events
from postroom.brokers.memory.subscription import MemoryDelivery
from postroom.consumer.receiving import held
from tests.consumer.conftest import SHORT, OrderPlaced
from tests.support.waiting import until

OPTIONS = {
    "errors": {LookupError: "pause"},
    "lease": 0.3,
    "probe": replace(SHORT.backoff, initial=timedelta(milliseconds=20)),
}


@pytest.fixture
def counts(monkeypatch):
    """Make the memory broker count deliveries; return the count of each one that it makes."""
    made = []
    create = MemoryDelivery.__init__

    def create_counted(delivery, subscription, pending):
        create(delivery, subscription, pending)
        delivery.delivery_count = pending.deliveries
        made.append(pending.deliveries)

    monkeypatch.setattr(MemoryDelivery, "__init__", create_counted)
    return made


def fail(_order, _context):
    raise LookupError


async def test_a_lasting_pause_returns_a_message_once(simple, counts):
    simple.invoke = fail
    await simple.publish(OrderPlaced("ann", 1))
    pauses_before = []

    def has_waited_again():
        if len(counts) == 1:
            pauses_before[:] = [simple.count(events.ConsumerPaused)]
        return pauses_before and simple.count(events.ConsumerPaused) > pauses_before[0] + 25

    workers = [simple.consumer(**OPTIONS) for _ in range(2)]
    await simple.consume(*workers, until=has_waited_again)

    assert counts == [1, 2]
    assert any("near a delivery limit" in getattr(e, "problem", "") for e in simple.events)


async def test_a_worker_without_a_peer_returns_nothing(simple, counts, monkeypatch):
    # A worker that reads no heartbeat within a third of its lease assumes a peer.
    untimed = SimpleNamespace(**vars(asyncio) | {"timeout": lambda _: asyncio.timeout(None)})
    monkeypatch.setattr(held, "asyncio", untimed)
    simple.invoke = fail

    async def publish_after_first_heartbeat():
        await until(simple.store.workers)
        await simple.publish(OrderPlaced("ann", 1))

    await asyncio.gather(
        publish_after_first_heartbeat(),
        simple.consume(
            simple.consumer(**OPTIONS), until=lambda: simple.count(events.ConsumerPaused) > 25
        ),
    )

    assert counts == [1]
    assert simple.count(events.Subscribed) == 1


async def test_a_peer_gets_a_redelivered_message_that_is_far_from_its_limit(
    simple, counts, monkeypatch
):
    monkeypatch.setattr(MemoryDelivery, "delivery_limit", 21, raising=False)

    def fail_twice(order, context):
        if len(counts) < 3:
            fail(order, context)

    simple.invoke = fail_twice
    await simple.publish(OrderPlaced("ann", 1))

    workers = [simple.consumer(**OPTIONS) for _ in range(2)]
    await simple.consume(*workers, until=lambda: simple.count(events.Committed))

    assert counts == [1, 2, 3]


async def test_successes_of_other_keys_do_not_keep_a_message_from_a_peer(simple, counts):
    def fail_for_ann(order, context):
        if order.customer == "ann":
            fail(order, context)

    async def keep_publishing():
        for number in count():
            await simple.publish(OrderPlaced(f"customer-{number}", 1))
            await asyncio.sleep(0.02)

    simple.invoke = fail_for_ann
    await simple.publish(OrderPlaced("ann", 1))
    publishing = asyncio.create_task(keep_publishing())

    workers = [simple.consumer(prefetch=10_000, **OPTIONS) for _ in range(2)]
    await simple.consume(*workers, until=lambda: 2 in counts)
    publishing.cancel()

    assert simple.count(events.Committed) > 0


async def restart_in_pause(simple, times):
    """Have workers stop while a message waits, as deploys during an outage do."""
    simple.invoke = fail
    await simple.publish(OrderPlaced("ann", 1))
    for _ in range(times):
        pauses = simple.count(events.ConsumerPaused)
        await simple.consume(
            simple.consumer(errors=OPTIONS["errors"]),
            until=lambda pauses=pauses: simple.count(events.ConsumerPaused) > pauses,
        )


async def test_a_peer_gets_a_second_delivery_under_an_unknown_limit(simple, counts):
    await restart_in_pause(simple, 1)
    simple.invoke = lambda order, context: len(counts) > 2 or fail(order, context)

    workers = [simple.consumer(**OPTIONS) for _ in range(2)]
    await simple.consume(*workers, until=lambda: simple.count(events.Committed))

    assert counts == [1, 2, 3]


@pytest.mark.parametrize(("restarts", "workers"), [(1, 1), (2, 2)])
async def test_a_delivery_that_may_be_the_last_is_kept(simple, counts, restarts, workers):
    await restart_in_pause(simple, restarts)

    await simple.consume(
        *(simple.consumer(**OPTIONS) for _ in range(workers)),
        until=lambda: simple.count(events.ConsumerPaused) > 30,
    )

    assert max(counts) == restarts + 1


async def test_a_high_limit_does_not_delay_a_peer(simple, counts, monkeypatch):
    monkeypatch.setattr(MemoryDelivery, "delivery_limit", 1000, raising=False)
    await restart_in_pause(simple, 12)
    simple.invoke = lambda order, context: len(counts) > 13 or fail(order, context)

    workers = [simple.consumer(**OPTIONS) for _ in range(2)]
    async with asyncio.timeout(20):  # a time that doubled with each delivery would be 100 s
        await simple.consume(*workers, until=lambda: simple.count(events.Committed))

    assert counts[-1] == 14
