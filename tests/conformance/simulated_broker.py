"""A simulated server with leases and faults, and a correct driver to plant defects in.

It delivers several messages of a key at once to one consumer, as Kafka and Pub/Sub do.
"""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from itertools import count

from postroom.broker import BrokerFeatures
from postroom.errors import (
    BrokerUnavailable,
    DeliveryLost,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import Message

LEASE = 2.0
LATENCY = 0.0005
POLL = 0.02
MAX_BYTES = 20_000
MAX_HEADERS = 100


def now():
    return asyncio.get_running_loop().time()


@dataclass(eq=False)
class Record:
    """One group's copy of a message."""

    position: int
    message: Message
    failures: int = 0
    deliveries: int = 0
    due_at: float = 0.0
    holder: Subscription | None = None
    expires_at: float = 0.0

    @property
    def owner(self):
        return self.holder if self.expires_at > now() else None


@dataclass
class Group:
    topics: set[str] = field(default_factory=set)
    records: list[Record] = field(default_factory=list)
    dead: list[tuple[Message, str]] = field(default_factory=list)


class Server:
    def __init__(self):
        self.groups = {}
        self.refusing = set()
        self._positions = count()

    def append(self, message):
        if len(message.payload) > MAX_BYTES or len(message.headers) > MAX_HEADERS:
            raise RefusedForGood("too large")
        groups = [group for group in self.groups.values() if message.topic in group.topics]
        if not groups or message.topic in self.refusing:
            raise RefusedForNow("no group takes it")
        position = next(self._positions)
        for group in groups:
            group.records.append(Record(position, message))


class Delivery:
    def __init__(self, subscription, record):
        self.subscription = subscription
        self.group = subscription.group
        self.record = record
        self.number = record.deliveries
        self.message = record.message
        self.attempt = record.failures + 1
        self.redelivered = record.deliveries > 1
        self.native_id = str(record.position)

    def end(self):
        self.subscription.held.pop(self, None)
        is_current = self.record.deliveries == self.number
        if not is_current or self.record.holder is not self.subscription:
            raise DeliveryLost("another consumer has it")
        self.subscription.client.require_connection()
        self.record.holder = None

    def remove(self):
        with suppress(ValueError):
            self.group.records.remove(self.record)

    async def ack(self):
        self.end()
        self.remove()

    async def retry(self, delay, _reason):
        self.end()
        self.record.failures += 1
        self.record.due_at = now() + delay.total_seconds()

    async def release(self):
        self.end()

    async def reject(self, reason):
        self.end()
        self.group.dead.append((self.message, reason))
        self.remove()


class Subscription:
    def __init__(self, client, group, prefetch):
        self.client = client
        self.group = group
        self.prefetch = prefetch
        self.held = {}
        self.extending = asyncio.create_task(self.keep_leases())

    def __aiter__(self):
        return self

    async def __anext__(self):
        while True:
            self.client.require_connection()
            if len(self.held) < self.prefetch and (record := self.next_record()):
                return self.take(record)
            await asyncio.sleep(POLL)

    def next_record(self):
        blocked_keys = set()
        for record in self.group.records:
            key = record.message.key
            if record.owner is None and record.due_at <= now() and key not in blocked_keys:
                return record
            if key is not None and self.blocks_key(record):
                blocked_keys.add(key)
        return None

    def blocks_key(self, record):
        return record.owner is not self

    def take(self, record):
        record.holder = self
        record.expires_at = now() + LEASE
        record.deliveries += 1
        delivery = self.client.delivery_class(self, record)
        self.held[delivery] = record
        return delivery

    async def keep_leases(self):
        while True:
            await asyncio.sleep(LEASE / 4)
            self.extend(self.held.values())

    def extend(self, records):
        for record in records:
            if record.owner is self and self.client.outage is None:
                record.expires_at = now() + LEASE

    def leave(self):
        for record in self.held.values():
            if record.holder is self:
                record.holder = None


class Driver:
    name = "simulated"
    features = BrokerFeatures(
        durable=True,
        refusal_stops_key=True,
        ordered_by_key=True,
        spreads_keys=True,
        retry_holds_key=True,
        counts_attempts=True,
        delays_retry=True,
        dead_letters=True,
        reports_unroutable=True,
        max_message_bytes=MAX_BYTES,
    )
    subscription_class = Subscription
    delivery_class = Delivery

    def __init__(self, server):
        self.server = server
        self.is_open = False
        self.outage = None
        self.subscriptions = []
        self.turn = asyncio.Lock()

    async def open(self):
        self.is_open = True

    async def close(self):
        self.is_open = False

    async def ping(self):
        self.require_connection()

    def require_connection(self):
        if not self.is_open or self.outage == "reset":
            raise BrokerUnavailable("not connected")

    async def publish(self, messages, *, timeout):
        if not self.is_open:
            return [BrokerUnavailable("closed") for _ in messages]
        deadline = now() + timeout.total_seconds()
        async with self.turn:
            return await self.send_all(messages, deadline)

    async def send_all(self, messages, deadline):
        results, stopped_keys = [], set()
        for message in messages:
            if message.key in stopped_keys:
                results.append(await self.skip(message))
                continue
            results.append(await self.send(message, deadline))
            if results[-1] is not None and message.key is not None:
                stopped_keys.add(message.key)
        return results

    async def skip(self, _message):
        return NotAttempted("an earlier message of its key failed")

    async def send(self, message, deadline):
        try:
            async with asyncio.timeout_at(deadline):
                await asyncio.sleep(3600 if self.outage == "silence" else LATENCY)
            self.require_connection()
            self.server.append(self.encode(message))
        except TimeoutError:
            return self.classify(OutcomeUnknown("no answer", timed_out=True))
        except (BrokerUnavailable, RefusedForNow, RefusedForGood) as error:
            return self.classify(error)
        return None

    def encode(self, message):
        return message

    def classify(self, error):
        return error

    @asynccontextmanager
    async def subscribe(self, topics, *, group, prefetch):
        if prefetch < 1:
            raise ValueError("prefetch must be positive")
        queue = self.server.groups.setdefault(group, Group())
        queue.topics.update(topics)
        subscription = self.subscription_class(self, queue, prefetch)
        self.subscriptions.append(subscription)
        try:
            yield subscription
        finally:
            subscription.extending.cancel()
            subscription.leave()


class NewestFirst(Subscription):
    def next_record(self):
        free = (record for record in reversed(self.group.records) if record.owner is None)
        return next((record for record in free if record.due_at <= now()), None)


class UnorderedDriver(Driver):
    """Correct too: like a standard queue of SQS, it promises no order and keeps none."""

    features = replace(Driver.features, ordered_by_key=False, retry_holds_key=False)
    subscription_class = NewestFirst


class RequiredHooks:
    """What a subclass of `BrokerSuite` had to define in every release."""

    def __init__(self, driver_class=Driver):
        self.driver_class = driver_class
        self.server = Server()

    def make_broker(self, _directory):
        return self.driver_class(self.server)

    async def sever(self, broker):
        for subscription in broker.subscriptions:
            subscription.extending.cancel()

    async def dead_letters(self, _broker, group):
        return self.server.groups[group].dead


class AllHooks(RequiredHooks):
    delivery_lease = timedelta(seconds=LEASE)

    @asynccontextmanager
    async def simulate_outage(self, broker, *, silent):
        broker.outage = "silence" if silent else "reset"
        yield
        broker.outage = None

    @asynccontextmanager
    async def refuse_topic(self, _broker, topic):
        self.server.refusing.add(topic)
        yield
        self.server.refusing.remove(topic)
