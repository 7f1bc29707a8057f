"""From a put to its effects without a relay and without a broker."""

import asyncio
from typing import Any

import pytest

from postroom import Consumer, events
from postroom.errors import SettingsError
from postroom.outbox import SyncOutbox
from postroom.policies.route import Route, Routes
from postroom.store import Query
from tests.consumer.conftest import Billing, OrderPlaced, numbers
from tests.support.consuming import QUICK

ROUTES = Routes([Route(name="here", types=("shop.*",), consumers=("billing", "mail"))])


async def test_each_consumer_gets_what_was_committed(simple: Billing) -> None:
    begin, _ = simple._transactions()
    outbox = SyncOutbox(simple.store, routes=ROUTES)
    with begin() as connection:
        outbox.put(connection, *(OrderPlaced(f"c{n % 3}", n) for n in range(9)))
    consumers = [
        simple.consumer(name, mode="direct", broker=None, **QUICK) for name in ("billing", "mail")
    ]

    await _run(simple, consumers, effects=18)

    for name in ("billing", "mail"):
        for customer in range(3):
            assert numbers(simple.effects(name), f"c{customer}") == [
                customer,
                customer + 3,
                customer + 6,
            ]
    # What the handlers put has no consumer in this database, and waits for a relay.
    assert {one.route for one in await simple.store.find(Query(), limit=100)} == {"default"}


async def _run(billing: Billing, consumers: list[Consumer], *, effects: int) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()

    def observe(_event: Any) -> None:
        if billing.count(events.Committed) == effects and not billing.stored():
            loop.call_soon_threadsafe(stop.set)

    observed = [consumer.within(observers=[observe]) for consumer in consumers]
    async with asyncio.timeout(20):
        await asyncio.gather(*(consumer.run(None, stop) for consumer in observed))


def test_failures_cannot_be_left_to_a_broker_that_is_none(simple: Billing) -> None:
    with pytest.raises(SettingsError, match="needs a broker"):
        simple.consumer(mode="broker", broker=None)
