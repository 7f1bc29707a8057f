"""Pull a group's messages, and deliver one message of each key at a time.

Pub/Sub sends a key's next batch only after the previous one is acknowledged. Order therefore holds
if each batch is handled in sequence, and given up as a whole when one of its messages is lost.
"""

import asyncio
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Self

from google import pubsub_v1
from grpc import StatusCode

from postroom import Message
from postroom.errors import BrokerError, BrokerUnavailable, DeliveryLost
from postroom_pubsub import mapping, names
from postroom_pubsub.client import RETRY_DELAY, Client, RequestFailed
from postroom_pubsub.dead_letters import send_dead_letter
from postroom_pubsub.leases import Lease, Leases
from postroom_pubsub.options import MIN_LEASE

_PULL_TIMEOUT = MIN_LEASE / 2
"""A lease may start at any time during a pull, so this leaves half of it for the extension."""
_PULL_GRACE = 0.25
_PULL_MESSAGES = 100
_EMPTY_PULL_DELAY = 0.05
_MAX_DELAYED_KEYS = 1000
"""Keys that may wait for a retry without counting toward `prefetch`."""
_LOST = "its lease has expired or was released, so Pub/Sub delivers it again"


@dataclass(slots=True)
class _Pulled:
    message: Message
    native_id: str
    lease: Lease
    delivery_count: int | None
    delivery_limit: int | None


@dataclass(slots=True, eq=False)
class _KeyQueue:
    """The pulled messages of one ordering key, or a single message without one."""

    id: tuple[str, str]
    leases: Leases
    messages: deque[_Pulled] = field(default_factory=deque)

    @property
    def is_held(self) -> bool:
        return bool(self.messages) and self.leases.holds(self.messages[0].lease)


class Subscription:
    """The iterator of `Broker.subscribe`. It holds about `prefetch` keys at a time."""

    def __init__(
        self,
        client: Client,
        sources: Sequence[pubsub_v1.Subscription],
        *,
        group: str,
        topics: Sequence[str],
        prefetch: int,
    ) -> None:
        self.client = client
        self.group = group
        self.is_counted = any(source.dead_letter_policy.dead_letter_topic for source in sources)
        self._sources = [
            (source, Leases(client, source.name, self._drop_expired)) for source in sources
        ]
        self._topics = topics
        self._prefetch = prefetch
        self._queues: dict[tuple[str, str], _KeyQueue] = {}
        self._ready: deque[_KeyQueue] = deque()
        self._delayed: dict[_KeyQueue, asyncio.TimerHandle] = {}
        self._unsettled = 0
        self._pullers: list[asyncio.Task[None]] = []
        self._failure: str | None = None
        self._changed = asyncio.Event()

    def __aiter__(self) -> Self:
        """Return itself."""
        return self

    async def __anext__(self) -> PubsubDelivery:
        """Wait for a delivery. Pulls run in their own tasks, so cancelling this loses nothing."""
        if not self._pullers and self._failure is None:
            self._pullers = [asyncio.create_task(self._pull(*source)) for source in self._sources]
        while self._failure is None:
            if not self._ready or self._unsettled >= self._prefetch:
                await self._wait_for_change()
            elif (queue := self._ready.popleft()).is_held:
                self._unsettled += 1
                return PubsubDelivery(self, queue)
            else:
                self.drop(queue)
        raise BrokerUnavailable(self._failure)

    async def resize(self, prefetch: int) -> bool:
        """Change the prefetch, and keep what was pulled."""
        self._prefetch = prefetch
        self._changed.set()
        return True

    async def close(self) -> None:
        """Stop pulling, and release all unacknowledged messages; idempotent."""
        self._fail("the subscription is closed")
        try:
            if self._pullers:
                # Messages on their way to a cancelled pull return only after their ack deadline.
                await asyncio.wait(self._pullers, timeout=_PULL_GRACE)
        finally:
            for puller in self._pullers:
                puller.cancel()
            for queue in tuple(self._queues.values()):
                self.drop(queue)
            await asyncio.gather(*(leases.close() for _, leases in self._sources))

    def free_slot(self) -> None:
        """Note that a delivery was settled."""
        self._unsettled -= 1
        self._changed.set()

    def advance(self, queue: _KeyQueue) -> None:
        """Continue a key whose first message was acknowledged."""
        if queue.messages:
            queue.leases.remove(queue.messages.popleft().lease)
        if queue.is_held:
            self._ready.append(queue)
        else:
            self.drop(queue)

    def redeliver(self, queue: _KeyQueue, delay: float) -> None:
        """Deliver a key's first message again. It stays leased, so nothing can overtake it."""
        if delay > 0:
            loop = asyncio.get_running_loop()
            self._delayed[queue] = loop.call_later(delay, self.redeliver, queue, 0)
        else:
            self._delayed.pop(queue, None)
            self._ready.appendleft(queue)
        self._changed.set()

    def drop(self, queue: _KeyQueue) -> None:
        """Return all messages of a key to the service."""
        queue.leases.release(pulled.lease for pulled in queue.messages)
        queue.messages.clear()
        if timer := self._delayed.pop(queue, None):
            timer.cancel()
        if self._queues.get(queue.id) is queue:
            del self._queues[queue.id]
        self._changed.set()

    def _drop_expired(self) -> None:
        for queue in [queue for queue in self._queues.values() if not queue.is_held]:
            self.drop(queue)

    def _fail(self, reason: str) -> None:
        self._failure = self._failure or reason
        self._changed.set()

    async def _wait_for_change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    async def _pull(self, source: pubsub_v1.Subscription, leases: Leases) -> None:
        try:
            while self._failure is None:
                active_keys = len(self._queues) - min(len(self._delayed), _MAX_DELAYED_KEYS)
                if active_keys >= self._prefetch:
                    await self._wait_for_change()
                elif not await self._pull_once(source, leases, self._prefetch - active_keys):
                    await asyncio.sleep(_EMPTY_PULL_DELAY)
        except Exception as error:  # noqa: BLE001 - otherwise the consumer would wait forever
            cause = error.reason if isinstance(error, BrokerError) else repr(error)
            self._fail(f"{source.name}: {cause}")

    async def _pull_once(
        self, source: pubsub_v1.Subscription, leases: Leases, limit: int, tries: int = 3
    ) -> bool:
        # The subscription's own deadline may be longer, but its owner can change that.
        expires_at = time.monotonic() + MIN_LEASE
        try:
            reply = await self.client.call(
                "pull",
                subscription=source.name,
                max_messages=min(limit, _PULL_MESSAGES),
                timeout=_PULL_TIMEOUT,
                tries=1,  # each try needs its own `expires_at`
            )
        except RequestFailed as error:
            if error.is_transient and tries > 1:
                await asyncio.sleep(RETRY_DELAY)
                return await self._pull_once(source, leases, limit, tries - 1)
            if error.code is not StatusCode.DEADLINE_EXCEEDED:  # which means no messages
                raise
            return False
        topic = names.topic_of(self.client.options, source.topic, self._topics)
        delivery_limit = source.dead_letter_policy.max_delivery_attempts or None
        self._drop_expired()  # so that a redelivery does not queue behind its expired copy
        for item in reply.received_messages:
            native_id = mapping.native_id(item.message, source.topic)
            message = mapping.decode(item.message, topic, native_id)
            lease = Lease(item.ack_id, expires_at)
            leases.add(lease)
            queue_id = (source.name, item.message.ordering_key or native_id)
            if queue_id not in self._queues:
                self._queues[queue_id] = _KeyQueue(queue_id, leases)
                self._ready.append(self._queues[queue_id])
            # A repeated message is appended too: the service repeats all that followed it.
            delivery_count = item.delivery_attempt or None
            pulled = _Pulled(message, native_id, lease, delivery_count, delivery_limit)
            self._queues[queue_id].messages.append(pulled)
        self._changed.set()
        return bool(reply.received_messages)


class PubsubDelivery:
    """Implements `Delivery`, with some `DeliveryFacts`, for the first message of a key."""

    attempt = None
    redelivered = True
    """Pub/Sub does not tell. False would hide a message that crashes its consumer."""
    is_partitioned = True

    def __init__(self, subscription: Subscription, queue: _KeyQueue) -> None:
        self._subscription = subscription
        self._queue = queue
        self._is_settled = False
        pulled = queue.messages[0]
        self._lease = pulled.lease
        self.message = pulled.message
        self.native_id = pulled.native_id
        self.delivery_count = pulled.delivery_count
        self.delivery_limit = pulled.delivery_limit

    @property
    def is_revoked(self) -> bool:
        """Whether another consumer may have the message."""
        return not self._queue.leases.holds(self._lease)

    async def ack(self) -> None:
        """Acknowledge the message, and only then continue its key."""
        with self._settling():
            self._lease.is_acking = True
            try:
                await self._subscription.client.call(
                    "acknowledge",
                    subscription=self._queue.leases.path,
                    ack_ids=[self._lease.ack_id],
                )
            except RequestFailed as error:
                # Only a subscription with exactly-once delivery refuses an expired ack id.
                if error.code is StatusCode.INVALID_ARGUMENT:
                    raise DeliveryLost(_LOST) from error
                raise
            self._subscription.advance(self._queue)

    async def retry(self, delay: timedelta, reason: str) -> None:  # noqa: ARG002 - not stored
        """Deliver the message again after the delay."""
        with self._settling():
            self._subscription.redeliver(self._queue, delay.total_seconds())

    async def release(self) -> None:
        """Deliver the message again now."""
        with self._settling():
            self._subscription.redeliver(self._queue, 0)

    async def reject(self, reason: str) -> None:
        """Publish a dead letter, and then acknowledge. If the publish fails, nothing is settled."""
        if not (self._is_settled or self.is_revoked):
            subscription = self._subscription
            await send_dead_letter(subscription.client, subscription.group, self.message, reason)
        await self.ack()

    @contextmanager
    def _settling(self) -> Iterator[None]:
        if self._is_settled:
            raise DeliveryLost("it was settled already")
        self._is_settled = True
        try:
            if self.is_revoked:
                raise DeliveryLost(_LOST)  # noqa: TRY301 - its key must be dropped too
            yield
        except BaseException:
            self._subscription.drop(self._queue)
            raise
        finally:
            self._subscription.free_slot()
