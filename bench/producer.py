"""A service that commits orders with async SQLAlchemy, in the benchmark's own process."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict
from typing import Any
from urllib.parse import urlsplit

from sqlalchemy.ext.asyncio import async_sessionmaker

from bench.apps.orm import Effect, async_engine
from bench.apps.workload import Order, Workload
from postroom import Postroom

_WRITERS = 8


class Producer:
    """Places numbered orders."""

    def __init__(self, commit: Callable[[int], Awaitable[None]]) -> None:
        """`commit` writes one order, and sends its message."""
        self._commit = commit
        self.placed = 0
        self.limit = math.inf
        """`place_continuously` waits at this many orders."""

    async def place_continuously(self, seconds: float) -> None:
        """Keep all writers busy."""
        deadline = time.monotonic() + seconds

        async def write() -> None:
            while time.monotonic() < deadline:
                await (self._place() if self.placed < self.limit else asyncio.sleep(0.01))

        await asyncio.gather(*(write() for _ in range(_WRITERS)))

    async def place_evenly(self, rate: float, seconds: float) -> None:
        """Start each order on schedule, even if earlier ones are still running."""
        began = time.monotonic()
        async with asyncio.TaskGroup() as orders:
            for number in range(round(rate * seconds)):
                await asyncio.sleep(began + number / rate - time.monotonic())
                orders.create_task(self._place())

    async def _place(self) -> None:
        self.placed += 1
        await self._commit(self.placed - 1)


@asynccontextmanager
async def producing(workload: Workload) -> AsyncIterator[Producer]:
    """Yield a producer. FastStream has no outbox, so it publishes after the commit."""
    async with AsyncExitStack() as stack:
        engine = async_engine(workload)
        stack.push_async_callback(engine.dispose)
        sessions = async_sessionmaker(engine)
        app = publish = None
        if workload.stack == "faststream":
            publish = await stack.enter_async_context(_faststream_publisher(workload))
        elif workload.broker:
            app = Postroom.from_engine(engine, broker=workload.broker)

        async def commit(number: int) -> None:
            order = workload.order(number)
            async with sessions.begin() as session:
                session.add(Effect(n=number))
                if app:
                    await app.put(session, asdict(order), type=workload.topic, key=order.order_id)
            if publish:
                await publish(order)

        yield Producer(commit)


@asynccontextmanager
async def _faststream_publisher(workload: Workload) -> AsyncIterator[Callable[[Order], Any]]:
    # Only `make bench` installs their clients.
    from faststream.kafka import KafkaBroker  # noqa: PLC0415
    from faststream.rabbit import RabbitBroker  # noqa: PLC0415

    if workload.broker.startswith("amqp"):
        async with RabbitBroker(workload.broker, logger=None) as rabbit:
            yield lambda order: rabbit.publish(asdict(order), workload.queue, persist=True)
        return
    address = urlsplit(workload.broker).netloc
    async with KafkaBroker(address, enable_idempotence=True, logger=None) as kafka:
        yield lambda order: kafka.publish(
            asdict(order), workload.topic, key=order.order_id.encode()
        )
