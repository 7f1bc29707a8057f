"""Poll a group's queues, and deliver one message of each message group at a time.

A retried or released message stays invisible in this process. Returning it to the queue would count
toward a redrive policy, and would move it away from the process that counts its attempts.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta

from postroom._internal.tasks import for_each, to_its_end
from postroom.broker import Sample
from postroom.brokers.sqs import mapping
from postroom.brokers.sqs.client import BATCH, Client, Fields
from postroom.brokers.sqs.dead_letters import send_dead_letter
from postroom.brokers.sqs.names import Source
from postroom.brokers.sqs.receiver import Receipt, Receiver, lost
from postroom.brokers.subscription import BufferedSubscription
from postroom.errors import BrokerUnavailable
from postroom.message import Message

_MAX_DELAYED = 1000
"""Message groups that may wait for a retry without counting toward `prefetch`."""
_MAX_POLLS = 4
_POLL_PAUSE = 0.05
_LEAVE_TIMEOUT = 3.0


@dataclass(slots=True, eq=False)
class _Received:
    receipt: Receipt
    native_id: str
    message: Message
    receive_count: int
    redelivered: bool
    failures: int = 0


@dataclass(slots=True, eq=False)
class _MessageGroup:
    """The received messages of one message group, in order; on a standard queue, one message."""

    source: Source
    id: str
    receiver: Receiver
    messages: deque[_Received] = field(default_factory=deque)

    @property
    def is_held(self) -> bool:
        return bool(self.messages) and self.receiver.holds(self.messages[0].receipt)


class Subscription(BufferedSubscription["SqsDelivery"]):
    """Holds up to `prefetch` message groups; counting messages would let a slow key fill it."""

    def __init__(self, client: Client, prefetch: int) -> None:
        super().__init__()
        self.client = client
        self.receivers: dict[Source, Receiver] = {}
        self._prefetch = prefetch
        self._groups: dict[tuple[Source, str], _MessageGroup] = {}
        self._deliverable: deque[_MessageGroup] = deque()
        self._delayed: dict[_MessageGroup, asyncio.TimerHandle] = {}
        self._pollers: set[asyncio.Task[None]] = set()
        self._room_changed = asyncio.Event()

    async def join(self, sources: Sequence[Source]) -> None:
        """Check that the queues exist. Polling starts with the iteration."""
        client = self.client
        urls = await for_each(sources, client.require_queue)
        for source, url in zip(sources, urls, strict=True):
            visibility = client.options.visibility_timeout
            self.receivers[source] = Receiver(client, url, visibility, self._drop_lost)
            self.is_counted |= client.has_receive_limit(source.address)

    async def leave(self) -> None:
        """Release all unsettled messages; idempotent."""
        self.closed = True
        self._changed.set()
        self._room_changed.set()
        for timer in self._delayed.values():
            timer.cancel()
        try:
            if self._pollers:
                # An abandoned long poll would hide its messages for a whole visibility timeout.
                timeout = self.client.options.wait_time + _LEAVE_TIMEOUT
                await asyncio.wait(self._pollers, timeout=timeout)
        finally:
            for poller in self._pollers:
                poller.cancel()
            await asyncio.gather(*(item.close(_LEAVE_TIMEOUT) for item in self.receivers.values()))

    async def resize(self, prefetch: int) -> bool:
        """Change the prefetch, and keep what was received."""
        self._prefetch = prefetch
        self._changed.set()
        self._room_changed.set()
        return True

    def advance(self, group: _MessageGroup) -> None:
        """Continue a message group whose first message was deleted."""
        if group.messages:
            group.messages.popleft()
        if group.is_held:
            self._deliverable.append(group)
        else:
            self.drop(group)

    def redeliver(self, group: _MessageGroup) -> None:
        """Deliver the first message again, ahead of other message groups."""
        self._delayed.pop(group, None)
        self._deliverable.appendleft(group)
        self._changed.set()

    def delay(self, group: _MessageGroup, seconds: float) -> None:
        """Deliver the first message again later."""
        self._delayed[group] = asyncio.get_running_loop().call_later(seconds, self.redeliver, group)
        self._room_changed.set()

    def drop(self, group: _MessageGroup) -> None:
        """Release a whole message group, so that no message overtakes one that was lost."""
        group.receiver.release(item.receipt for item in group.messages)
        group.messages.clear()
        if timer := self._delayed.pop(group, None):
            timer.cancel()
        if self._groups.get((group.source, group.id)) is group:
            del self._groups[group.source, group.id]
        self._room_changed.set()

    def untrack(self, delivery: SqsDelivery) -> None:
        """Make room for another delivery."""
        super().untrack(delivery)
        self._changed.set()
        self._room_changed.set()

    def _next(self) -> SqsDelivery | None:
        if not self._pollers:
            for source in self.receivers:
                self._spawn(self._pollers, self._poll(source))
        while self._deliverable and len(self._in_flight) < self._prefetch:
            group = self._deliverable.popleft()
            if group.is_held:
                delivery = SqsDelivery(group, self)
                self.track(delivery)
                return delivery
            self.drop(group)
        return None

    @property
    def _room(self) -> int:
        groups = len(self._groups) - min(len(self._delayed), _MAX_DELAYED)
        return self._prefetch - max(groups, len(self._in_flight))

    async def _poll(self, source: Source) -> None:
        wait, count = self.client.options.wait_time, 0
        while await self._wait_for_room():
            # Only a backlog is worth concurrent requests, and none of them may delay the others.
            requests = min(self._room // BATCH, count // BATCH + 1, _MAX_POLLS)
            waits = [0] * requests if requests > 1 else [wait]
            count = sum(await for_each(waits, lambda seconds: self._receive(source, seconds)))
            if not (count or wait):
                await asyncio.sleep(_POLL_PAUSE)

    async def _wait_for_room(self) -> bool:
        """Wait until messages fit, and briefly for a fuller batch; False if polling must end."""
        wanted = min(BATCH, (self._prefetch + 1) // 2)
        deadline = asyncio.get_running_loop().time() + _POLL_PAUSE
        while not self.closed and self._room < wanted:
            self._room_changed.clear()
            try:
                async with asyncio.timeout_at(deadline if wanted > 1 else None):
                    await self._room_changed.wait()
            except TimeoutError:
                wanted = 1
        return not self.closed and self._failure is None

    async def _receive(self, source: Source, wait: int) -> int:
        try:
            batch = await self.receivers[source].receive(max(1, min(self._room, BATCH)), wait)
            for receipt, raw in batch:
                self._add(source, receipt, raw)
        except Exception as error:  # noqa: BLE001 - else its messages would be held for ever
            self.fail(error.reason if isinstance(error, BrokerUnavailable) else repr(error))
            return 0
        self._changed.set()
        return len(batch)

    def _add(self, source: Source, receipt: Receipt, raw: Fields) -> None:
        system, native_id = raw["Attributes"], raw["MessageId"]
        group_id = system["MessageGroupId"] if source.fifo else native_id
        group = self._groups.get((source, group_id))
        if group is not None and any(item.native_id == native_id for item in group.messages):
            for item in group.messages:
                group.receiver.forget(item.receipt)
            self.drop(group)
            group = None
        if group is None:
            group = _MessageGroup(source, group_id, self.receivers[source])
            self._groups[source, group_id] = group
            self._deliverable.append(group)
        message, _ = mapping.decode(raw, source)
        count = int(system.get("ApproximateReceiveCount") or 0)
        group.messages.append(_Received(receipt, native_id, message, count or 1, count != 1))

    def _drop_lost(self) -> None:
        for group in [group for group in self._groups.values() if not group.is_held]:
            self.drop(group)


async def sample(client: Client, source: Source, limit: int) -> list[Sample]:
    """Receive the first messages of a queue, and make them visible again."""
    url = await client.require_queue(source)
    receiver = Receiver(client, url, client.options.visibility_timeout)
    samples: dict[str, Sample] = {}
    try:
        while (count := min(limit - len(samples), BATCH)) > 0:
            if not (batch := await receiver.receive(count, min(client.options.wait_time, 1))):
                break
            for _, raw in batch:
                message = mapping.decode(raw, source)[0]
                samples[raw["MessageId"]] = Sample(
                    message=message, native_id=raw["MessageId"], is_partitioned=source.fifo
                )
    finally:
        await to_its_end(receiver.close())
    return list(samples.values())


class SqsDelivery:
    """Implements `Delivery`. SQS counts every receive, so attempts are not reported."""

    attempt = None

    def __init__(self, group: _MessageGroup, subscription: Subscription) -> None:
        """Take the first message of a message group."""
        self._group, self._subscription = group, subscription
        self._received = received = group.messages[0]
        self._settled = False
        self.message, self.native_id = received.message, received.native_id
        self.redelivered, received.redelivered = received.redelivered, True

    @property
    def broker_position(self) -> str:
        """Where operators find the message."""
        return f"queue {self._group.source.queue}, message {self.native_id}"

    @property
    def delivery_count(self) -> int | None:
        """How often it was received; None if its queue is known to have no redrive policy."""
        is_counted = self._subscription.client.has_receive_limit(self._group.source.address)
        return self._received.receive_count if is_counted else None

    @property
    def delivery_limit(self) -> int | None:
        """The `maxReceiveCount` of its queue."""
        return self._subscription.client.receive_limits.get(self._group.source.address)

    @property
    def is_partitioned(self) -> bool:
        """Whether the queue has message groups."""
        return self._group.source.fifo

    @property
    def is_revoked(self) -> bool:
        """Whether another consumer may have its message group."""
        return not self._group.is_held

    async def ack(self) -> None:
        """Delete the message."""
        with self._settling():
            await self._group.receiver.delete(self._received.receipt)
            self._subscription.advance(self._group)

    async def reject(self, reason: str) -> None:
        """Copy the message to the dead-letter queue and delete it; if no copy is made, keep it."""
        if self._group.is_held and not self._settled:
            client, source = self._subscription.client, self._group.source
            attempts = self._received.failures + 1
            await send_dead_letter(client, source, self.message, self.native_id, reason, attempts)
        await self.ack()

    async def retry(self, delay: timedelta, reason: str) -> None:  # noqa: ARG002 - not stored
        """Deliver the message again after the delay."""
        with self._settling():
            self._received.failures += 1
            self._subscription.delay(self._group, delay.total_seconds())

    async def release(self) -> None:
        """Deliver the message again."""
        with self._settling():
            self._subscription.redeliver(self._group)

    @contextmanager
    def _settling(self) -> Iterator[None]:
        if self._settled:
            raise lost()
        self._settled, succeeded = True, False
        try:
            if not self._group.is_held:
                raise lost()
            yield
            succeeded = True
        finally:
            if not succeeded:
                self._subscription.drop(self._group)
            self._subscription.untrack(self)
