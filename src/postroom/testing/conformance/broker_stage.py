"""Hooks, fixtures and helpers for the broker tests."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import pytest
import pytest_asyncio

from postroom.broker import Broker, BrokerFeatures, Delivery, HasDeadLetters
from postroom.errors import BrokerError, RefusedForGood
from postroom.message import Message

RECEIVE_TIMEOUT = 15.0
"""The timeout for an expected delivery, in seconds."""
TIMEOUT = timedelta(seconds=10)
SOON = timedelta(milliseconds=50)
QUIET = 0.2
"""How long a test waits for a delivery that must not come, in seconds."""

Deliveries = AsyncIterator[Delivery]
ANSWERS: dict[str, Callable[[Delivery], Awaitable[None]]] = {
    "ack": lambda delivery: delivery.ack(),
    "retry": lambda delivery: delivery.retry(SOON, "not yet"),
    "release": lambda delivery: delivery.release(),
    "reject": lambda delivery: delivery.reject("poison"),
}
"""The four ways to settle a delivery."""


class BrokerHooks:
    """The hooks that connect the suite to the broker under test."""

    pytestmark = pytest.mark.asyncio
    reorders_keys = False
    """Whether one consumer receives different keys on separate connections, so in any order."""
    reorders_unkeyed = False
    """Whether one consumer receives messages without a key in any order.

    Without `features.ordered_by_key`, it applies to all messages.
    """
    reports_redelivery = True
    """False if the broker cannot tell a first delivery, so that `redelivered` is always True."""
    delivery_lease: timedelta | None = None
    """How long the server keeps a delivery for a consumer that does not extend its lease.

    Zero if a delivery lasts as long as its connection.
    """

    def make_broker(self, directory: Path) -> Broker:
        """Return an unopened client of the server under test.

        `directory` is empty at the start of every test. A second call in the same test must return
        another client of the same server; an in-memory broker may return the same object.
        """
        raise NotImplementedError

    async def sever(self, broker: Broker) -> None:
        """Make the consumers of this client look dead, as if their process were frozen.

        Their unacknowledged messages must be redelivered to other consumers within a few seconds.
        When the tests call this, the prefetch window is full.
        """
        raise NotImplementedError

    async def dead_letters(self, broker: Broker, group: str) -> Sequence[tuple[Message, str]]:
        """Return the dead letters of a group with their reasons, the oldest first."""
        assert isinstance(broker, HasDeadLetters), "override the dead_letters hook"
        letters = await broker.dead_letters(group)
        return [(letter.message, letter.reason) for letter in letters]

    def simulate_outage(self, broker: Broker, *, silent: bool) -> AbstractAsyncContextManager[None]:
        """Keep this open client from reaching the server during the block (optional).

        Its requests fail at once or, if `silent`, get no answer. Other clients may be affected too.
        Inject the fault below the driver, as a proxy does, so that its error handling runs.
        """
        raise NotImplementedError

    def refuse_topic(self, broker: Broker, topic: str) -> AbstractAsyncContextManager[None]:
        """Make the server refuse messages for this empty topic during the block (optional).

        The cause must be temporary: the topic is missing, full or forbidden.
        """
        raise NotImplementedError

    @pytest_asyncio.fixture
    async def stage(self, tmp_path: Path) -> AsyncIterator[Stage]:
        """An open broker, with more clients on request; all are closed after the test."""
        stage = Stage(self, tmp_path)
        await stage.start()
        yield stage
        await stage.stop()


class Stage:
    """A broker, with helpers for common test steps."""

    def __init__(self, hooks: BrokerHooks, directory: Path) -> None:
        """Create the first client."""
        self.hooks = hooks
        self.directory = directory
        self.broker = hooks.make_broker(directory)
        self.topic = f"orders-{uuid4().hex}"
        """A topic that is unique to this test."""
        self.found_topics: set[str] = set()
        """The other topics that `found` has created, for a fixture that deletes them."""
        self._clients = [self.broker]

    @property
    def features(self) -> BrokerFeatures:
        """What the broker can do."""
        return self.broker.features

    @property
    def keeps_order(self) -> bool:
        """Whether a single consumer receives the messages of a key in order."""
        return self.features.ordered_by_key or not self.hooks.reorders_unkeyed

    def order_of(self, names: Sequence[str]) -> list[str]:
        """Return the ids of one key for a comparison; sorted if the broker keeps no order."""
        return list(names) if self.keeps_order else sorted(names)

    def followers(self, *names: str) -> list[str]:
        """Return the ids to publish behind a message; none if they could overtake it."""
        return list(names) if self.keeps_order else []

    async def start(self) -> None:
        """Connect."""
        await self.broker.open()

    async def stop(self) -> None:
        """Disconnect all clients."""
        for client in self._clients:
            await client.close()

    async def another(self) -> Broker:
        """Open and return another client of the same server."""
        client = self.hooks.make_broker(self.directory)
        self._clients.append(client)
        await client.open()
        return client

    async def restart(self) -> None:
        """Close every client and continue with a new one."""
        await self.stop()
        self.broker = await self.another()

    def message(self, name: str, *, key: str | None = None, topic: str | None = None) -> Message:
        """Return a test message with `name` as its id."""
        return Message(
            id=name, type="shop.order-placed", payload=b"{}", key=key, topic=topic or self.topic
        )

    async def publish(self, *messages: Message, by: Broker | None = None) -> None:
        """Publish, and assert that every message is confirmed."""
        results = await (by or self.broker).publish(messages, timeout=TIMEOUT)
        assert list(results) == [None] * len(messages)

    async def publish_until_confirmed(self, *messages: Message) -> None:
        """Resend what is not confirmed, as a relay does; fail if that does not end."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + 4 * RECEIVE_TIMEOUT
        while messages:
            results = await self.broker.publish(messages, timeout=TIMEOUT)
            messages = unconfirmed(messages, results)
            if messages:
                assert clock() < deadline, f"publishing did not recover: {results}"
                await asyncio.sleep(0.1)

    async def attempt(self, *messages: Message) -> list[type[BrokerError] | None]:
        """Publish; return each message's error class, or None if it was confirmed."""
        results = await self.broker.publish(messages, timeout=TIMEOUT)
        return [None if result is None else type(result) for result in results]

    def subscribe(
        self,
        group: str = "billing",
        *,
        topics: Sequence[str] | None = None,
        prefetch: int = 10,
        by: Broker | None = None,
    ) -> AbstractAsyncContextManager[Deliveries]:
        """Subscribe to the topic of this test."""
        client = by or self.broker
        return client.subscribe(topics or [self.topic], group=group, prefetch=prefetch)

    async def found(self, *groups: str, topics: Sequence[str] | None = None) -> None:
        """Create the groups in the broker, so that they receive every message from now on."""
        for group in groups or ("billing",):
            async with self.subscribe(group, topics=topics):
                self.found_topics.update(topics or ())


async def receive(deliveries: Deliveries) -> Delivery:
    """Return the next delivery; fail if none arrives in time."""
    async with asyncio.timeout(RECEIVE_TIMEOUT):
        return await anext(deliveries)


async def drain(deliveries: Deliveries, count: int) -> list[str]:
    """Receive and acknowledge `count` deliveries; return their ids."""
    names: list[str] = []
    for _ in range(count):
        delivery = await receive(deliveries)
        names.append(delivery.message.id)
        await delivery.ack()
    return names


async def receive_all(deliveries: Deliveries, names: Collection[str]) -> list[Message]:
    """Acknowledge deliveries until these ids have come; return the first copy of each message."""
    arrived: dict[str, Message] = {}
    while missing := set(names) - arrived.keys():
        try:
            delivery = await receive(deliveries)
        except TimeoutError:
            raise AssertionError(f"these messages were lost: {sorted(missing)[:10]}") from None
        arrived.setdefault(delivery.message.id, delivery.message)
        await delivery.ack()
    return list(arrived.values())


async def receive_any(
    *subscriptions: Deliveries, within: float
) -> list[tuple[Deliveries, Delivery]]:
    """Return the next delivery with its subscription, or several if they come together.

    The list is empty if none comes in time.
    """
    waits = {asyncio.ensure_future(anext(deliveries)): deliveries for deliveries in subscriptions}
    try:
        await asyncio.wait(waits, timeout=within, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
        await asyncio.gather(*waits, return_exceptions=True)
    return [(waits[wait], wait.result()) for wait in waits if not wait.cancelled()]


def unconfirmed(
    messages: Sequence[Message], results: Sequence[BrokerError | None]
) -> tuple[Message, ...]:
    """Return the messages to resend; fail if one of these valid messages was refused for good."""
    assert len(results) == len(messages), "publish must return one result for each message"
    permanent = [result for result in results if isinstance(result, RefusedForGood)]
    assert not permanent, "a valid message was refused for good, so the relay gives it up"
    return tuple(
        message for message, result in zip(messages, results, strict=True) if result is not None
    )


def ids_of(messages: Sequence[Message]) -> list[str]:
    """Return the ids, in order."""
    return [message.id for message in messages]


def needs_order(stage: Stage) -> None:
    """Skip the test unless the broker keeps the order of a key."""
    if not stage.features.ordered_by_key:
        pytest.skip("features.ordered_by_key is False")
