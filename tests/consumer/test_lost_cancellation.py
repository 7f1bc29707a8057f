"""A stop ends a consumer even if a driver loses the cancellation of one of its calls."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

from postroom.brokers.memory import MemoryBroker
from postroom.consumer import Consumer
from postroom.errors import StoreUnavailable
from postroom.stores.memory import MemoryStore


@pytest.mark.parametrize("driver", ["store", "broker"])
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_it_stops_after_a_lost_cancellation(driver, is_cancelled, monkeypatch):
    monkeypatch.setattr("postroom._internal.tasks._CANCEL_INTERVAL", 0.05, raising=False)
    waiting, stop = asyncio.Event(), asyncio.Event()

    async def lose_a_cancellation():
        waiting.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Future()

    class Store(MemoryStore):
        async def wait(self, timeout):
            if driver == "store" and not waiting.is_set():
                await lose_a_cancellation()
                raise StoreUnavailable("cannot roll back: the connection is closed")
            await super().wait(timeout)

    class Broker(MemoryBroker):
        @asynccontextmanager
        async def subscribe(self, topics, **options):
            if driver == "broker":
                await lose_a_cancellation()
            async with super().subscribe(topics, **options) as deliveries:
                yield deliveries

    store = Store()
    consumer = Consumer("billing", begin=store.begin, store=store)
    consumer.on("order")(lambda _order: None)
    running = asyncio.create_task(consumer.run(Broker(), stop))
    await waiting.wait()

    if is_cancelled:
        running.cancel()
    else:
        stop.set()
    done, _ = await asyncio.wait([running], timeout=10)

    assert done == {running}
    assert running.cancelled() if is_cancelled else running.exception() is None
