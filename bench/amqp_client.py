"""The CPU time of Postroom's AMQP client for a message, against that of aio-pika.

Both publish persistent messages in confirmed batches, then receive and acknowledge each of them.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import timedelta
from functools import partial
from typing import NamedTuple

import uvloop

from bench.apps.workload import Workload
from bench.drain import Comparison, Figures, race
from bench.report import Result
from bench.service import RunFailed, new_topic
from bench.testbed import Bench
from postroom import Message
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.lab.async_helpers import connected

_BACKLOG = Workload(messages=20_000, padding=260)
_BATCH = 500
"""The size of a published batch, and the prefetch."""
_TIMEOUT = timedelta(minutes=5)


class Client(NamedTuple):
    """How a connected client publishes a batch, and consumes the whole backlog."""

    publish: Callable[[Sequence[Message]], Awaitable[None]]
    consume: Callable[[], Awaitable[None]]


Connect = Callable[[Workload], AbstractAsyncContextManager[Client]]


def measure(bench: Bench) -> Iterator[Result]:
    """Yield each client's CPU times, and their ratios."""
    cases = {
        "Postroom": partial(run, bench, _BACKLOG, postroom_client),
        "aio-pika": partial(run, bench, _BACKLOG, _aio_pika_client),
    }
    figures = ("CPU to publish", "CPU to consume")
    return race(bench, cases, [Comparison(*cases, figure=figure) for figure in figures])


def run(bench: Bench, workload: Workload, connect: Connect) -> Figures:
    """Pass the backlog through a new queue."""
    with new_topic(bench, "RabbitMQ", workload) as addressed:
        return uvloop.run(_cpu_times(addressed, connect))


async def _cpu_times(workload: Workload, connect: Connect) -> Figures:
    batches = list(workload.backlog(_BATCH))
    async with asyncio.timeout(_TIMEOUT.total_seconds()), connect(workload) as client:
        began = time.process_time()
        for batch in batches:
            await client.publish(batch)
        published = time.process_time()
        await client.consume()
        consumed = time.process_time()
    return {
        "CPU to publish": (published - began) / workload.messages * 1e6,
        "CPU to consume": (consumed - published) / workload.messages * 1e6,
    }


@asynccontextmanager
async def postroom_client(workload: Workload) -> AsyncIterator[Client]:
    """Connect the driver that relays and consumers use."""

    async def publish(messages: Sequence[Message]) -> None:
        for error in filter(None, await broker.publish(messages, timeout=_TIMEOUT)):
            raise RunFailed(f"the broker refused a message: {error}")

    async def consume() -> None:
        topic = workload.topic
        async with broker.subscribe([topic], group=topic, prefetch=_BATCH) as deliveries:
            for _ in range(workload.messages):
                await (await anext(deliveries)).ack()

    async with connected(RabbitmqBroker(workload.broker)) as broker:
        await broker.ping()
        yield Client(publish, consume)


@asynccontextmanager
async def _aio_pika_client(workload: Workload) -> AsyncIterator[Client]:
    import aio_pika  # noqa: PLC0415 - only `make bench` installs it

    def converted(message: Message) -> aio_pika.Message:
        return aio_pika.Message(
            message.payload,
            message_id=message.id,
            type=message.type,
            content_type=message.content_type,
            headers={"key": message.key},
            delivery_mode=aio_pika.DeliveryMode.PERSISTENT,
        )

    async def publish(messages: Sequence[Message]) -> None:
        await asyncio.gather(*(exchange.publish(converted(each), each.topic) for each in messages))

    async def consume() -> None:
        async with queue.iterator() as deliveries:
            for _ in range(workload.messages):
                await (await anext(deliveries)).ack()

    async with await aio_pika.connect(workload.broker) as connection:
        channel = await connection.channel(publisher_confirms=True)
        await channel.set_qos(prefetch_count=_BATCH)
        exchange = await channel.get_exchange("postroom")
        queue = await channel.get_queue(workload.queue)
        yield Client(publish, consume)
