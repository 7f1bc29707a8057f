"""The brokers of the matrix: names of one test's own on each of them, and what is left there."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

from postroom.broker import Broker, HasDeadLetters, HasTopology
from postroom.drivers import open_broker
from postroom.message import Message
from tests.brokers.kafka.fixtures import offsets
from tests.brokers.redis.fixtures import forget
from tests.support import kafka, nats, rabbitmq
from tests.support.servers import Server
from tests.system.matrix.worker import CONSUMER

GROUPS = (CONSUMER, f"{CONSUMER}-again")
"""Each gets every message."""
PARTITIONS = 3
LEASE = "2s"
"""After so long a process that was killed has nothing in its hands any more."""


@dataclass(frozen=True, slots=True)
class Place:
    """A broker, as its users see it."""

    url: str
    topic: str

    def prepare(self) -> None:
        """Make what the groups need."""
        groups = GROUPS[:1] if "queues=*" in self.url else GROUPS  # an SQS queue has one group

        async def make(broker: Broker) -> None:
            if isinstance(broker, HasTopology):
                await broker.apply_topology({group: [self.topic] for group in groups})

        self.do(make)

    def publish(self, *messages: Message) -> None:
        """Send them, in their order."""

        async def send(broker: Broker) -> None:
            results = await broker.publish(messages, timeout=timedelta(seconds=20))
            assert list(results) == [None] * len(messages)

        self.do(send)

    def left(self, group: str) -> int:
        """Return how many deliveries the group has to do."""

        async def count(broker: Broker) -> int:
            assert isinstance(broker, HasDeadLetters)
            queues = [queue for queue in await broker.queues() if queue.group == group]
            if broker.name == "servicebus":  # tests share its namespace and the group names
                queues = [queue for queue in queues if queue.topic == self.topic]
            return sum(queue.ready + queue.out + (queue.delayed or 0) for queue in queues)

        return self.do(count)

    def do[T](self, work: Callable[[Broker], Coroutine[Any, Any, T]]) -> T:
        """Do something with a client of its own."""

        async def connected() -> T:
            broker = open_broker(self.url)
            await broker.open()
            try:
                return await work(broker)
            finally:
                await broker.close()

        return asyncio.run(connected())


@dataclass(frozen=True, slots=True)
class Log(Place):
    """A topic in Kafka, which counts by offsets."""

    sandbox: kafka.Sandbox
    sent: list[Message]

    def publish(self, *messages: Message) -> None:
        """Send them, and remember how many there are."""
        super(Log, self).publish(*messages)
        self.sent.extend(messages)

    def left(self, group: str) -> int:
        """Return how many records follow the offset of the group."""
        done = offsets(
            self.sandbox.servers, f"{self.sandbox.prefix}{group}", self.topic, partitions=PARTITIONS
        )
        return len(self.sent) - sum(offset or 0 for offset in done)


def _topic() -> str:
    return f"orders-{uuid4().hex[:10]}"


@contextmanager
def _embedded(_server: Server, folder: Path) -> Iterator[Place]:
    yield Place(f"sqlite:///{folder / 'broker.db'}?lease=500ms", _topic())


@contextmanager
def _rabbitmq(server: Server, _folder: Path) -> Iterator[Place]:
    with rabbitmq.sandbox(server.url) as made:
        yield Place(f"{made.url}?groups={','.join(GROUPS)}", _topic())


@contextmanager
def _kafka(server: Server, _folder: Path) -> Iterator[Place]:
    kafka.wait(server.url)
    made = kafka.sandbox(server.url)
    options = f"group_prefix={made.prefix}&partitions={PARTITIONS}&session_timeout={LEASE}"
    yield Log(f"{made.url}?{options}", _topic(), made, [])


@contextmanager
def _nats(server: Server, _folder: Path) -> Iterator[Place]:
    made = nats.sandbox(server.url)
    yield Place(f"{made.url}?stream={made.stream}&ack_wait={LEASE}", made.topic)
    asyncio.run(made.remove())


@contextmanager
def _redis(server: Server, _folder: Path) -> Iterator[Place]:
    prefix = _topic()
    yield Place(f"{server.url}?prefix={prefix}&lease={LEASE}", "shop.order-placed")
    forget(server.url, prefix)


@contextmanager
def _servicebus(server: Server, _folder: Path) -> Iterator[Place]:
    yield Place(f"{server.url}&lock_duration={LEASE}", _topic())


@contextmanager
def _sqs(server: Server, _folder: Path, options: str = "&queues=*") -> Iterator[Place]:
    url = f"{server.url}&prefix={_topic()}-&visibility_timeout={LEASE}&wait_time=1s{options}"
    yield Place(url, "shop.order-placed")


_KINDS: dict[str, Callable[[Server, Path], AbstractContextManager[Place]]] = {
    "embedded": _embedded,
    "rabbitmq": _rabbitmq,
    "kafka": _kafka,
    "nats": _nats,
    "redis": _redis,
    "servicebus": _servicebus,
    "sqs": _sqs,
    "sns": partial(_sqs, options=""),
}


@contextmanager
def place(kind: str, server: Server, folder: Path) -> Iterator[Place]:
    """Give a broker of that kind, ready for the groups."""
    with _KINDS[kind](server, folder) as made:
        made.prepare()
        yield made
