"""The definition of a broker's benchmark: its server, driver and bare clients."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Any

from bench import fixtures
from postroom.broker import Broker, Builder
from postroom.message import Message, new_id

TOPIC = fixtures.topic()
GROUP = fixtures.GROUP
WINDOW = 500
"""Messages in flight, and those of one batch."""
PAYLOAD = b'{"order_id": "0193a1b2-7c3d", "note": "' + b"x" * 259 + b'"}'
"""300 bytes."""


@dataclass(frozen=True, slots=True)
class Workload:
    """The messages of one run, and their destination."""

    url: str
    name: str
    """Of the exchange, stream or prefix that was made for them."""
    batch: Sequence[Message]

    def parts(self, size: int = WINDOW) -> Iterator[Sequence[Message]]:
        """Return them in batches."""
        for at in range(0, len(self.batch), size):
            yield self.batch[at : at + size]


Method = Callable[[Workload], Awaitable[float]]
"""Publishes or receives a workload; returns messages per second."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerBenchmark:
    """A broker, and what is measured there."""

    title: str
    serve: Callable[[str], AbstractContextManager[str]]
    """Gives the address of a server: the one given, or where there is none one that it starts."""
    version: Callable[[str], Coroutine[Any, Any, str]]
    """Says what answers there."""
    made: Callable[[str, str], AbstractAsyncContextManager[None]]
    """Makes a place of that name for the messages, and removes it afterwards."""
    forget: Callable[[str, str], Coroutine[Any, Any, None]]
    """Removes from there what the driver made for a group."""
    broker: Callable[..., Broker]
    """Returns our driver, not open, for an address, a name and further options."""
    has_partitions: bool = True
    """Whether the driver divides a group into partitions itself."""
    bare: Mapping[str, Method]
    """Without the driver; the first is the baseline."""
    received: Method | None = None
    """Takes them from there without the driver."""

    @property
    def base(self) -> str:
        """What the driver is compared with."""
        return next(iter(self.bare))


@contextmanager
def consumed(benchmark: BrokerBenchmark, url: str, name: str) -> Iterator[None]:
    """Have the driver make there what a group needs, as its users do, and remove it at the end."""
    asyncio.run(_apply(benchmark.broker(url, name)))
    try:
        yield
    finally:
        asyncio.run(benchmark.forget(url, name))


async def _apply(broker: Broker) -> None:
    assert isinstance(broker, Builder)
    await broker.open()
    try:
        await broker.apply_topology({GROUP: [TOPIC]})
    finally:
        await broker.close()


def messages(count: int) -> Sequence[Message]:
    """Return messages of a thousand keys, as a relay gives them to a broker."""
    return [
        Message(
            id=str(new_id()),
            type=TOPIC,
            topic=TOPIC,
            payload=PAYLOAD,
            key=fixtures.customer(number),
            version=number,
            headers={"postroom-seq": str(1_000_000 + number), "postroom-epoch": "1"},
        )
        for number in range(count)
    ]
