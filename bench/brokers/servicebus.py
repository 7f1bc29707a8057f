"""The Service Bus driver against the bare async SDK, on the lab's stand-in.

The stand-in is a Python process, so the rates say nothing about Azure.
"""

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from importlib.metadata import version
from pathlib import Path
from uuid import uuid4

from azure.servicebus import ServiceBusMessage
from azure.servicebus.aio import ServiceBusClient, ServiceBusSender
from azure.servicebus.exceptions import MessageSizeExceededError

from bench.brokers.benchmark import GROUP, WINDOW, messages
from bench.brokers.publish import FETCH, UNIT
from bench.report import Result, compared
from postroom.brokers.servicebus import ServiceBusBroker
from postroom.lab.async_helpers import connected
from postroom.lab.servers.servicebus import HeldMessage, ServiceBusServer, any_server
from postroom.lab.servers.servicebus.administration import administration
from postroom.message import Message

NAME = "servicebus"
NAMES = ("publish", "receive")
_GOAL = 0.8
_HOT_KEYS = 8
_PARTITIONS = 16
_TIMEOUT = timedelta(seconds=60)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Scale:
    rounds: int
    published: int
    received: int
    sessions: int
    """Messages received where each has its own key."""
    suffix: str = ""


_FULL = _Scale(rounds=7, published=10_000, received=4_000, sessions=500)
_QUICK = _Scale(rounds=2, published=1_000, received=400, sessions=40, suffix=" (quick)")
_RECEIVE_ROUNDS = 3

Send = Callable[[Sequence[Message]], Awaitable[None]]


@contextmanager
def opened(
    *, quick: bool
) -> Iterator[tuple[str, Mapping[str, Callable[[Path], Iterator[Result]]]]]:
    """Start the stand-in; yield its description and the measurements."""
    scale = _QUICK if quick else _FULL
    server = any_server()
    try:
        server.start()
        yield (
            f"the Service Bus stand-in (not Azure), azure-servicebus {version('azure-servicebus')}",
            {
                "publish": lambda _: _measure_publish(server, scale),
                "receive": lambda _: _measure_receive(server, scale),
            },
        )
    finally:
        server.remove()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Published:
    rate: float
    cpu: float
    """Microseconds of the client's CPU time per message."""
    batches: int
    held: Sequence[HeldMessage]


def _measure_publish(server: ServiceBusServer, scale: _Scale) -> Iterator[Result]:
    rounds = [
        asyncio.run(_round(server, scale.published, bare_first=number % 2 == 0))
        for number in range(scale.rounds + 1)
    ][1:]  # the first one warms up
    yield compared(
        f"publish to the Service Bus stand-in, against the bare SDK{scale.suffix}",
        [(driver.rate, bare.rate) for driver, bare in rounds],
        unit=UNIT,
        goal=_GOAL,
        bound="at least",
    )
    # Both rates include the stand-in's time, which brings their ratio closer to 1.
    yield compared(
        f"the publisher's CPU time, against the bare SDK{scale.suffix}",
        [(driver.cpu, bare.cpu) for driver, bare in rounds],
        unit="µs/message",
    )


async def _round(
    server: ServiceBusServer, count: int, *, bare_first: bool
) -> tuple[_Published, _Published]:
    """Publish the same messages in both ways; return the driver's result and the SDK's."""
    batch = messages(count + 1)
    order = (True, False) if bare_first else (False, True)
    results = {bare: await _publish(server, batch, bare=bare) for bare in order}
    driver, bare = results[False], results[True]
    assert [one.message_id for one in driver.held] == [one.id for one in batch]
    assert driver.held == bare.held
    assert driver.batches == bare.batches
    return driver, bare


async def _publish(server: ServiceBusServer, batch: Sequence[Message], *, bare: bool) -> _Published:
    """Publish in calls of `WINDOW` messages. The first message opens the sender, untimed."""
    async with _topic(server) as topic, (_bare if bare else _driver)(server, topic) as send:
        first, *rest = (replace(one, topic=topic) for one in batch)
        await send([first])
        began, cpu = time.perf_counter(), time.process_time()
        for at in range(0, len(rest), WINDOW):
            await send(rest[at : at + WINDOW])
        spent, cpu = time.perf_counter() - began, time.process_time() - cpu
        return _Published(
            rate=len(rest) / spent,
            cpu=cpu / len(rest) * 1e6,
            batches=server.control.counters(topic).sent_batches,
            held=_held(server, topic),
        )


@asynccontextmanager
async def _bare(server: ServiceBusServer, topic: str) -> AsyncIterator[Send]:
    client = ServiceBusClient.from_connection_string(server.connection_string())
    async with client, client.get_topic_sender(topic) as sender:
        yield partial(_send_batches, sender)


async def _send_batches(sender: ServiceBusSender, part: Sequence[Message]) -> None:
    batch = await sender.create_message_batch()
    for one in part:
        message = ServiceBusMessage(
            one.payload,
            message_id=one.id,
            session_id=one.key,
            subject=one.type,
            content_type=one.content_type,
            application_properties={**one.headers, "postroom-version": str(one.version)},
        )
        try:
            batch.add_message(message)
        except MessageSizeExceededError:
            await sender.send_messages(batch)
            batch = await sender.create_message_batch()
            batch.add_message(message)
    await sender.send_messages(batch)


@asynccontextmanager
async def _driver(server: ServiceBusServer, _topic: str) -> AsyncIterator[Send]:
    async def send(part: Sequence[Message]) -> None:
        assert not any(await broker.publish(part, timeout=_TIMEOUT))

    async with connected(_broker(server)) as broker:
        yield send


def _measure_receive(server: ServiceBusServer, scale: _Scale) -> Iterator[Result]:
    for name, count, keys, sessions, partitions in (
        (f"sessions, {_HOT_KEYS} keys", scale.received, _HOT_KEYS, True, None),
        ("sessions, one message per key", scale.sessions, scale.sessions, True, None),
        (
            f"{_PARTITIONS} partitions, one message per key",
            scale.sessions,
            scale.sessions,
            True,
            _PARTITIONS,
        ),
        ("no sessions", scale.received, _HOT_KEYS, False, None),
    ):
        rates = [
            asyncio.run(_receive(server, count, keys, sessions=sessions, partitions=partitions))
            for _ in range(min(scale.rounds, _RECEIVE_ROUNDS))
        ]
        yield Result(
            name=f"receive from the Service Bus stand-in, {name}{scale.suffix}",
            value=statistics.median(rates),
            unit=UNIT,
        )


async def _receive(
    server: ServiceBusServer, count: int, keys: int, *, sessions: bool, partitions: int | None
) -> float:
    """Return the rate at which a backlog is received and completed, from the subscribe on."""
    async with (
        _topic(server, sessions=sessions, partitions=partitions) as topic,
        connected(_broker(server, sessions=sessions, partitions=partitions)) as broker,
    ):
        backlog = [
            replace(one, topic=topic, key=f"key-{number % keys}")
            for number, one in enumerate(messages(count))
        ]
        assert not any(await broker.publish(backlog, timeout=_TIMEOUT))
        began = time.perf_counter()
        async with broker.subscribe([topic], group=GROUP, prefetch=FETCH) as deliveries:
            async with asyncio.TaskGroup() as acknowledgements:
                for _ in backlog:
                    acknowledgements.create_task((await anext(deliveries)).ack())
            spent = time.perf_counter() - began
        assert not _held(server, topic)
    return count / spent


@asynccontextmanager
async def _topic(
    server: ServiceBusServer, *, sessions: bool = True, partitions: int | None = None
) -> AsyncIterator[str]:
    """Yield a new topic with one subscription, as `postroom topology --apply` creates them."""
    topic = f"bench-{uuid4().hex[:8]}"
    async with connected(_broker(server, sessions=sessions, partitions=partitions)) as broker:
        await broker.apply_topology({GROUP: [topic]})
    yield topic
    with administration(server.management_port) as client:
        client.delete_topic(topic)


def _broker(
    server: ServiceBusServer, *, sessions: bool = True, partitions: int | None = None
) -> ServiceBusBroker:
    return ServiceBusBroker(
        server.connection_string(),
        management=server.management_port,
        sessions=sessions,
        partitions=partitions,
    )


def _held(server: ServiceBusServer, topic: str) -> Sequence[HeldMessage]:
    return server.control.messages(f"{topic}/subscriptions/{GROUP}")
