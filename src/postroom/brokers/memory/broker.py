"""The memory broker: keeps published messages and delivers them to consumer groups."""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import count

from postroom._internal.clock import Clock, SystemClock
from postroom.broker import (
    BrokerFeatures,
    DeadLetter,
    Delivery,
    Destination,
    HasDeadLetters,
    QueueStatus,
)
from postroom.brokers.client import check_positive, oldest_first, selection
from postroom.brokers.mapping import too_large
from postroom.brokers.memory.group import Group, Pending
from postroom.brokers.memory.subscription import Subscription
from postroom.brokers.results import attempt_in_order
from postroom.errors import BrokerError, BrokerUnavailable
from postroom.message import Message


class MemoryBroker(HasDeadLetters):
    """An in-memory implementation of the broker contract, for application tests.

    Every confirmed message stays in `published` and also reaches groups that subscribe later.
    Nothing survives the process. Only one event loop may use it at a time. Delays follow the clock,
    so a test with a `ManualClock` controls when a retry is due.

    Example:
        broker = MemoryBroker()
        await Relay(store, broker).step()
        assert [message.type for message in broker.published] == ["shop.order-placed"]
    """

    name = "memory"

    def __init__(self, *, clock: Clock | None = None, max_message_bytes: int | None = None) -> None:
        """Start empty; payloads over `max_message_bytes` are refused permanently."""
        self.published: list[Message] = []
        """All confirmed messages, in order, including duplicates."""
        self._clock = clock or SystemClock()
        self._limit = max_message_bytes
        self._positions = count(1)
        self._log: list[tuple[int, Message, datetime]] = []
        self._groups: dict[str, Group] = {}
        self._subscriptions: set[Subscription] = set()
        self._closed = False

    @property
    def features(self) -> BrokerFeatures:
        """What this broker can do."""
        return BrokerFeatures(
            durable=False,
            refusal_stops_key=True,
            ordered_by_key=True,
            spreads_keys=True,
            retry_holds_key=True,
            counts_attempts=True,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=False,
            max_message_bytes=self._limit,
            read_only_ping=True,
            browses_dead_letters=True,
            external_routes=True,
        )

    async def open(self) -> None:
        """Reopen after `close`; a new broker is already open."""
        self._closed = False

    async def close(self) -> None:
        """End all subscriptions and requeue their deliveries; messages remain for `open`."""
        self._closed = True
        for subscription in list(self._subscriptions):
            subscription.fail(BrokerUnavailable("the memory broker was closed"))

    async def ping(self) -> None:
        """Raise BrokerUnavailable after a `close`."""
        if self._closed:
            raise BrokerUnavailable("the memory broker is closed")

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Accept all broker fields, which stay in their header."""

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Store the messages; only those over the size limit are refused, permanently."""
        del timeout  # nothing here blocks
        if self._closed:
            return [BrokerUnavailable("the memory broker is closed") for _ in messages]
        results = attempt_in_order(messages, self._publish)
        self._wake()
        return results

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Receive past and future messages of these topics, shared within the group."""
        check_positive(prefetch=prefetch)
        return self._subscribe(frozenset(topics), group, prefetch)

    def lose_consumers(self) -> None:
        """Simulate that every consumer lost its connection with deliveries in flight.

        The messages are redelivered to the next consumer that asks. Ending one of the old
        deliveries raises DeliveryLost.
        """
        for subscription in list(self._subscriptions):
            subscription.requeue()

    def lose_messages(self, *, before: datetime) -> dict[str, list[Message]]:
        """Simulate a retention that deletes what was published before then, read or not.

        Deliveries in flight stay. Returns the messages that each group has lost; `queues` shows
        them as gaps from now on.
        """
        self._log = [(position, message, at) for position, message, at in self._log if at >= before]
        lost = {name: group.lose(before) for name, group in self._groups.items()}
        self._wake()
        return lost

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the status of topics without a group, then that of each group by topic."""
        groups = sorted(self._groups.items())
        alive = Counter(subscription.group.name for subscription in self._subscriptions)
        return [
            *self._unclaimed(),
            *(
                replace(group.status(topic), consumers=alive[name])
                for name, group in groups
                for topic in sorted(group.topics)
            ),
        ]

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Return the dead letters, oldest first."""
        groups = [one for one in self._groups.values() if group in {None, one.name}]
        letters = [letter for one in groups for letter in one.dead]
        return oldest_first(letters, limit)

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Append dead letters to their group's queue with zero attempts; return how many."""
        letters = self._take_dead(group, positions, limit)
        for letter in letters:
            pending = Pending(next(self._positions), letter.message, self._clock.now())
            self._groups[group].add(pending)
        self._wake()
        return len(letters)

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters permanently; return how many."""
        return len(self._take_dead(group, positions, limit))

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Unsubscribe a group from all or these topics; return the number of deleted messages."""
        if (mine := self._groups.get(group)) is None:
            return 0
        dropped = mine.drop(set(mine.topics) if topics is None else set(topics))
        if not mine.topics:
            del self._groups[group]
        self._wake()
        return dropped

    def _unclaimed(self) -> Sequence[QueueStatus]:
        claimed = {topic for group in self._groups.values() for topic in group.topics}
        found: dict[str, list[datetime]] = {}
        for _, message, at in self._log:
            if message.topic not in claimed:
                found.setdefault(str(message.topic), []).append(at)
        return [
            QueueStatus(
                group="",
                topic=topic,
                ready=len(times),
                out=0,
                delayed=0,
                dead=0,
                oldest_at=min(times),
                consumers=0,
            )
            for topic, times in sorted(found.items())
        ]

    def _publish(self, message: Message) -> BrokerError | None:
        size = len(message.payload)
        if self._limit is not None and size > self._limit:
            return too_large(size, self._limit)
        now = self._clock.now()
        position = next(self._positions)
        self.published.append(message)
        self._log.append((position, message, now))
        for group in self._groups.values():
            if message.topic in group.topics:
                group.add(Pending(position, message, now))
        return None

    @asynccontextmanager
    async def _subscribe(
        self, topics: frozenset[str], name: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        await self.ping()
        group = self._groups.setdefault(name, Group(name))
        fresh = topics - group.topics
        group.topics |= fresh
        for position, message, at in self._log:
            if message.topic in fresh:
                group.add(Pending(position, message, at))
        subscription = Subscription(
            group, topics, prefetch=prefetch, clock=self._clock, changed=self._wake
        )
        self._subscriptions.add(subscription)
        try:
            yield subscription
        finally:
            self._subscriptions.discard(subscription)
            subscription.leave()

    def _take_dead(
        self, name: str, positions: Sequence[int] | None, limit: int
    ) -> list[DeadLetter]:
        if (group := self._groups.get(name)) is None:
            return []
        wanted = selection(positions)
        letters = [one for one in group.dead if wanted(one.position)][:limit]
        gone = {letter.position for letter in letters}
        group.dead = [one for one in group.dead if one.position not in gone]
        return letters

    def _wake(self) -> None:
        for subscription in self._subscriptions:
            subscription.wake()
