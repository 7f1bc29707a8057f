"""The SQS driver against bare boto3, on a FIFO queue of ElasticMQ.

A request on loopback takes less time than one to AWS, so the rates say nothing about AWS.
"""

import asyncio
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from importlib.metadata import version
from typing import Any, NamedTuple
from uuid import uuid4

import boto3
from botocore.config import Config

from bench.brokers.benchmark import GROUP, WINDOW, messages
from bench.brokers.publish import FETCH, UNIT
from bench.processes import peak_megabytes
from bench.report import Measure, Result, compared
from postroom.broker import Broker
from postroom.brokers.sqs import mapping
from postroom.drivers import open_broker
from postroom.lab.async_helpers import connected
from postroom.lab.servers import elasticmq
from postroom.message import Message

NAME = "sqs"
NAMES = ("publish", "hot-key", "memory", "receive")
_GOAL = 0.8
_MEMORY_GOAL = 150
_BATCH = 10
_REQUESTS = 8
"""Concurrent requests: the driver's default."""
_TIMEOUT = timedelta(seconds=120)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Scale:
    rounds: int
    published: int
    hot: int
    """Messages that are published with one key."""
    memory: int
    received: int
    suffix: str = ""


_FULL = _Scale(rounds=7, published=5_000, hot=500, memory=30_000, received=2_000)
_QUICK = _Scale(rounds=2, published=500, hot=50, memory=1_000, received=200, suffix=" (quick)")
_RECEIVE_ROUNDS = 3


class _Timing(NamedTuple):
    rate: float
    cpu: float
    """Microseconds of the client's CPU time per message."""


_Publish = Callable[[int, Sequence[Message]], _Timing]
"""Takes the server's port. The first message opens the client, and is not timed."""


@contextmanager
def opened(*, quick: bool) -> Iterator[tuple[str, Mapping[str, Measure]]]:
    """Start ElasticMQ; yield its description and the measurements."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    scale = _QUICK if quick else _FULL
    server = elasticmq.any_server()
    try:
        server.start()
        yield (
            f"{elasticmq.installed().name} (not AWS), boto3 {version('boto3')}",
            {
                "publish": lambda _: _measure_publish(server.port, scale),
                "hot-key": lambda _: _measure_hot_key(server.port, scale),
                "memory": lambda _: _measure_memory(server.port, scale),
                "receive": lambda _: _measure_receive(server.port, scale),
            },
        )
    finally:
        server.remove()


def _measure_publish(port: int, scale: _Scale) -> Iterator[Result]:
    methods = (_with_driver, _with_sdk, partial(_with_sdk, attributes=False))
    rounds = _rounds(port, methods, messages(scale.published + 1), scale.rounds)
    yield compared(
        f"publish to ElasticMQ, against the bare SDK{scale.suffix}",
        [(driver.rate, bare.rate) for driver, bare, _ in rounds],
        unit=UNIT,
        goal=_GOAL,
        bound="at least",
    )
    yield compared(
        f"publish to ElasticMQ, against the bare SDK with bodies only{scale.suffix}",
        [(driver.rate, bodies.rate) for driver, _, bodies in rounds],
        unit=UNIT,
    )
    # Both rates include the server's time, which brings their ratio closer to 1.
    yield compared(
        f"the publisher's CPU time, against the bare SDK{scale.suffix}",
        [(driver.cpu, bare.cpu) for driver, bare, _ in rounds],
        unit="µs/message",
    )


def _measure_hot_key(port: int, scale: _Scale) -> Iterator[Result]:
    backlog = [replace(message, key="hot") for message in messages(scale.hot + 1)]
    serial = partial(_with_sdk, requests=1)
    methods = (_with_driver, partial(serial, batch_size=1), serial)
    rounds = _rounds(port, methods, backlog, scale.rounds)
    # Batches are faster, but reorder the key if an entry fails.
    for position, baseline in enumerate(("one message a request", "batches of ten"), 1):
        yield compared(
            f"publish one key to ElasticMQ, against the bare SDK with {baseline}{scale.suffix}",
            [(timings[0].rate, timings[position].rate) for timings in rounds],
            unit=UNIT,
        )


def _rounds(
    port: int, methods: Sequence[_Publish], backlog: Sequence[Message], count: int
) -> list[list[_Timing]]:
    """Time each method on a new queue in each round, and rotate the one that starts."""
    rounds = []
    for number in range(count + 1):
        first, timings = number % len(methods), {}
        for method in (*methods[first:], *methods[:first]):
            with _queue(port, expected=len(backlog)) as topic:
                timings[method] = method(port, _addressed(backlog, topic))
        rounds.append([timings[method] for method in methods])
    return rounds[1:]  # the first one warms up the server


def _with_driver(port: int, backlog: Sequence[Message]) -> _Timing:
    async def publish() -> _Timing:
        async with connected(_broker(port)) as broker:
            await _publish(broker, backlog[:1])
            stop = _start_timer()
            await _publish(broker, backlog[1:])
            return stop(len(backlog) - 1)

    return asyncio.run(publish())


def _with_sdk(
    port: int,
    backlog: Sequence[Message],
    *,
    attributes: bool = True,
    requests: int = _REQUESTS,
    batch_size: int = _BATCH,
) -> _Timing:
    """Send the driver's entries, which are encoded before the timer starts."""
    entries = [
        {"Id": str(number % _BATCH), **mapping.encode(message, fifo=True).fields}
        for number, message in enumerate(backlog)
    ]
    for entry in () if attributes else entries:
        del entry["MessageAttributes"]
    with closing(_sdk(port)) as client, ThreadPoolExecutor(requests) as threads:
        url = client.get_queue_url(QueueName=f"{backlog[0].topic}.fifo")["QueueUrl"]

        def send(batch: Sequence[Any]) -> None:
            assert not client.send_message_batch(QueueUrl=url, Entries=batch).get("Failed")

        send(entries[:1])
        stop = _start_timer()
        for window in _split(entries[1:], WINDOW):
            list(threads.map(send, _split(window, batch_size)))
        return stop(len(backlog) - 1)


def _measure_memory(port: int, scale: _Scale) -> Iterator[Result]:
    with _queue(port, expected=scale.memory) as topic:
        command = (sys.executable, "-m", __name__, str(port), topic, str(scale.memory))
        peak = float(subprocess.check_output(command))
    name = f"peak memory of a process that publishes {scale.memory:,} messages{scale.suffix}"
    yield Result(name=name, value=peak, unit="MB", goal=_MEMORY_GOAL)


async def _publish_new_messages(port: int, topic: str, count: int) -> None:
    async with connected(_broker(port)) as broker:
        for _ in range(count // WINDOW):
            await _publish(broker, _addressed(messages(WINDOW), topic))


def _measure_receive(port: int, scale: _Scale) -> Iterator[Result]:
    for name, keys in (("one message per key", scale.received), ("8 keys", 8), ("one key", 1)):
        backlog = [
            replace(message, key=f"key-{number % keys}")
            for number, message in enumerate(messages(scale.received))
        ]
        rates = []
        for _ in range(min(scale.rounds, _RECEIVE_ROUNDS)):
            with _queue(port, expected=0) as topic:
                _with_sdk(port, _addressed(backlog, topic))
                rates.append(asyncio.run(_receive(port, topic, len(backlog))))
        yield Result(
            name=f"receive from ElasticMQ, {name}{scale.suffix}",
            value=statistics.median(rates),
            unit=UNIT,
        )


async def _receive(port: int, topic: str, count: int) -> float:
    """Return the rate at which a backlog is received and deleted."""
    async with (
        connected(_broker(port)) as broker,
        broker.subscribe([topic], group=GROUP, prefetch=FETCH) as deliveries,
    ):
        stop = _start_timer()
        async with asyncio.TaskGroup() as acknowledgements:
            for _ in range(count):
                acknowledgements.create_task((await anext(deliveries)).ack())
        return stop(count).rate


@contextmanager
def _queue(port: int, *, expected: int) -> Iterator[str]:
    """Yield the topic of a new queue, which must hold `expected` messages afterwards."""
    topic = f"bench-{uuid4().hex[:8]}"
    counts = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    with closing(_sdk(port)) as client:
        queue = client.create_queue(QueueName=f"{topic}.fifo", Attributes={"FifoQueue": "true"})
        yield topic
        reply = client.get_queue_attributes(QueueUrl=queue["QueueUrl"], AttributeNames=counts)
        assert sum(int(reply["Attributes"][name]) for name in counts) == expected
        client.delete_queue(QueueUrl=queue["QueueUrl"])


def _sdk(port: int) -> Any:
    # The driver turns validation off too; with it, the baseline would be slower.
    return boto3.Session("test", "dummy-secret", region_name="us-east-1").client(
        "sqs", endpoint_url=f"http://127.0.0.1:{port}", config=Config(parameter_validation=False)
    )


def _broker(port: int) -> Broker:
    return open_broker(f"{elasticmq.local_url(port)}&queues=*&max_requests={_REQUESTS}")


async def _publish(broker: Broker, backlog: Sequence[Message]) -> None:
    for window in _split(backlog, WINDOW):
        assert not any(await broker.publish(window, timeout=_TIMEOUT))


def _start_timer() -> Callable[[int], _Timing]:
    began, cpu = time.perf_counter(), time.process_time()
    return lambda count: _Timing(
        count / (time.perf_counter() - began), (time.process_time() - cpu) / count * 1e6
    )


def _addressed(backlog: Sequence[Message], topic: str) -> list[Message]:
    return [replace(message, topic=topic) for message in backlog]


def _split(items: Sequence[Any], size: int) -> Iterator[Sequence[Any]]:
    return (items[start : start + size] for start in range(0, len(items), size))


if __name__ == "__main__":
    asyncio.run(_publish_new_messages(int(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
    print(peak_megabytes())
