"""Publish in concurrent batches, with one result for each message and in order per key.

A successful request can contain failed entries, whose successors the service accepts. Each key
therefore has only one message in flight.

FIFO deduplication drops a resend within five minutes. The default deduplication id is unique to the
message, so it never drops a replay or another message with the same id, and it overrides
content-based deduplication.

Throttling for over a second and server errors are outages. Only the affected topic waits, with no
attempt counted, if its KMS key is unusable, if it alone fails three publishes in a row, or if
throttling hides whether it has a first subscriber.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress

from postroom._internal.tasks import task_group
from postroom.broker import Destination
from postroom.brokers.destinations import missing_destination
from postroom.brokers.results import BatchResults
from postroom.brokers.sqs import errors
from postroom.brokers.sqs.client import BATCH, Client, Fields, missing
from postroom.brokers.sqs.mapping import TOPIC_BYTES, Encoded
from postroom.brokers.sqs.names import Names
from postroom.brokers.sqs.topics import Topics
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import Message

_PROBE = "postroom-ping"
"""A name that need not exist: "not found" shows that the service accepts the credentials."""
_LASTING = 3
"""After so many calls in a row with only busy replies, a queue or topic may wait by itself."""
_BUSY = (errors.Throttled, errors.ServerError)

Batch = dict[int, Encoded]
"""Messages of one topic, by their positions in the call."""
Encode = Callable[[Message, str | None], Encoded]
"""Takes a message and, if its route names one, the queue. Raises RefusedForGood."""


class _Call:
    """The state of one call of `publish`: which messages may be sent next, and the results."""

    def __init__(
        self, messages: Sequence[Message], encode: Encode, destination: Destination | None
    ) -> None:
        self.is_named = destination is not None
        self._topics = [
            message.topic
            if destination is None
            else destination.name_for(message.type, message.topic)
            for message in messages
        ]
        """For each message, its topic or else its named queue."""
        self._messages, self._encode = messages, encode
        self._results = BatchResults([message.key for message in messages])
        self._ready: dict[str, deque[int]] = {}
        self.successors: dict[str | None, deque[int]] = {}
        """For each key, the messages that wait for an earlier one."""
        self.in_flight: set[int] = set()
        self.lookups: dict[str, asyncio.Task[str | BrokerError]] = {}
        self.busy: set[str] = set()
        """The topics that were throttled or had a server error."""
        self.confirmed: set[str] = set()
        self.isolated: set[str] = set()
        """The topics whose busy replies are no outage."""
        self.outage: BrokerError | None = None
        self.answered = False
        self.ended = asyncio.Event()
        for position, message in enumerate(messages):
            if message.key in self.successors:
                self.successors[message.key].append(position)
                continue
            if message.key is not None:
                self.successors[message.key] = deque()
            self._ready.setdefault(self._topics[position], deque()).append(position)

    def next_batch(self) -> tuple[str, Batch] | None:
        while self._ready and self.outage is None:
            topic = next(iter(self._ready))
            positions, batch, size = self._ready.pop(topic), Batch(), 0
            named_queue = topic if self.is_named else None
            while positions and len(batch) < BATCH:
                try:
                    encoded = self._encode(self._messages[positions[0]], named_queue)
                except RefusedForGood as refusal:
                    self._results.record(positions.popleft(), refusal)
                    continue
                size += encoded.size
                if batch and size > TOPIC_BYTES:  # older queues have that limit too
                    break
                batch[positions.popleft()] = encoded
            if positions:
                self._ready[topic] = positions
            if batch:
                return topic, batch
        return None

    def record(self, position: int, result: BrokerError | None) -> None:
        self.answered = True
        self._results.record(position, result)
        if result is None:
            self.confirmed.add(self._topics[position])
        if isinstance(result, BrokerUnavailable | OutcomeUnknown):
            self.outage = result
        elif result is None and (waiting := self.successors.get(self._messages[position].key)):
            following = waiting.popleft()
            self._ready.setdefault(self._topics[following], deque()).append(following)

    def results(self, timeout_reason: str) -> list[BrokerError | None]:
        for position in self.in_flight:
            self.record(position, OutcomeUnknown(timeout_reason, timed_out=True))
        for waiting in self.successors.values():
            for position in waiting:
                self._results.skip_if_stopped(position)
        if self.answered and self.outage is None:
            return self._results.as_list(NotAttempted("earlier batches used up the time"))
        reason = self.outage.reason if self.outage else timeout_reason
        return self._results.as_list(BrokerUnavailable(reason))


class Publisher:
    """Sends to queues and topics."""

    def __init__(self, client: Client, names: Names, encode: Encode, max_requests: int) -> None:
        self._client, self._names, self._encode = client, names, encode
        self._max_requests = max_requests
        self._requests = asyncio.Semaphore(max_requests)
        self._calls: set[_Call] = set()
        self._busy_calls = Counter[str]()
        self.topics = Topics(client)
        self._uses_sns = False

    async def ping(self) -> None:
        """Raise BrokerUnavailable unless the service last published to accepts the credentials."""
        # A paused relay only pings, so one queue's state must not fail the ping for good.
        with suppress(errors.NotFound, errors.AccessDenied):
            name = self._names.prefix + _PROBE
            if self._uses_sns:
                with suppress(errors.Throttled):  # listings have a quota of their own
                    await self._client.subscriptions(name)
            else:
                await self._client.queue_url(name, cached=False)

    async def publish(
        self, messages: Sequence[Message], until: float, destination: Destination | None = None
    ) -> list[BrokerError | None]:
        """Return one result per message by this event loop time."""
        call = _Call(messages, self._encode, destination)
        earlier = [other for other in self._calls if other.successors.keys() & call.successors]
        self._calls.add(call)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    for other in earlier:
                        await other.ended.wait()
                    # A request that starts late would time out, which looks like an outage.
                    await self._send_all(call, last_start=(_now() + until) / 2)
        finally:
            self._calls.remove(call)
            call.ended.set()
        self._busy_calls.update(call.busy)
        for topic in call.confirmed | (call.lookups.keys() - call.busy):
            del self._busy_calls[topic]
        return call.results(f"{self._client.options.address.place} did not answer in time")

    async def _send_all(self, call: _Call, *, last_start: float) -> None:
        running: set[asyncio.Task[None]] = set()
        async with task_group() as group:
            while True:
                may_start = len(running) < self._max_requests and _now() < last_start
                if may_start and (ready := call.next_batch()):
                    topic, batch = ready
                    if topic not in call.lookups:
                        call.lookups[topic] = group.create_task(self._look_up(call, topic))
                    running.add(group.create_task(self._send(call, topic, batch)))
                elif running:
                    _, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                else:
                    return

    async def _send(self, call: _Call, topic: str, batch: Batch) -> None:
        target = await call.lookups[topic]
        if isinstance(target, str) and len(batch) == 1:  # a large message is always alone
            target = await self._check_size(call, topic, *batch.values()) or target
        if isinstance(target, BrokerError):
            for position in batch:
                call.record(position, target)
            return
        async with self._requests:
            call.in_flight.update(batch)
            entries = [item.fields for item in batch.values()]
            results = await self._request(call, topic, target, entries)
            call.in_flight.difference_update(batch)
        refused = []
        for position, error in zip(batch, results, strict=True):
            if isinstance(error, errors.InvalidRequest) and len(batch) > 1:
                refused.append(position)
            else:
                call.record(position, error and self._result(call, error, topic))
        # The service may refuse a whole batch for one entry, or for its total size.
        for position in refused:
            await self._send(call, topic, {position: batch[position]})

    async def _request(
        self, call: _Call, topic: str, target: str, entries: Sequence[Fields]
    ) -> list[BrokerUnavailable | None]:
        send = self._client.call_batch
        # Only throttling proves that nothing was sent, which an at-most-once route depends on.
        # Retries for an isolated topic would delay the others.
        retry = () if topic in call.isolated else (errors.Throttled,)
        if self._is_queue(call, topic):
            return await send("sqs:SendMessageBatch", entries, retry=retry, QueueUrl=target)
        entries = [
            {"Message" if name == "MessageBody" else name: value for name, value in entry.items()}
            for entry in entries
        ]
        return await send("sns:PublishBatch", entries, retry=retry, TopicArn=target)

    async def _look_up(self, call: _Call, topic: str) -> str | BrokerError:
        """Return the queue's URL, the topic's ARN, or the result of all of its messages."""
        try:
            if self._busy_calls[topic] >= _LASTING:
                await self.ping()  # if this fails too, it is an outage
                call.isolated.add(topic)
            if self._is_queue(call, topic):
                self._uses_sns = False
                queue = topic if call.is_named else self._names.queue(topic)
                return await self._client.queue_url(queue)
            name = self._names.sns_topic(topic)
            arn = await self._client.topic_arn(name)
            self._uses_sns = True
            return await self.topics.check_subscribers(name) or arn
        except (errors.NotFound, errors.AccessDenied, *_BUSY) as error:
            return self._result(call, error, topic)
        except BrokerUnavailable as error:
            return BrokerUnavailable(error.reason)

    def _is_queue(self, call: _Call, topic: str) -> bool:
        return call.is_named or self._names.is_queue(topic)

    def _not_found(self, call: _Call, topic: str) -> RefusedForNow:
        if call.is_named:
            return missing_destination(f"there is no queue {topic}, or no access to it")
        if self._names.is_queue(topic):
            # Never `no_subscribers`: SQS says the same of a queue that may not be accessed.
            return RefusedForNow(missing("queue", self._names.queue(topic)).reason)
        reason = missing("topic", self._names.sns_topic(topic)).reason
        return RefusedForNow(reason, no_subscribers=True)

    async def _check_size(self, call: _Call, topic: str, message: Encoded) -> BrokerError | None:
        if self._is_queue(call, topic):
            return None
        try:
            return await self.topics.check_size(self._names.sns_topic(topic), message)
        except BrokerUnavailable as error:
            return RefusedForNow(error.reason, count_attempt=False)

    def _result(self, call: _Call, error: BrokerUnavailable, topic: str) -> BrokerError:
        if isinstance(error, _BUSY):
            call.busy.add(topic)
            if topic in call.isolated:
                error = errors.DestinationUnusable(error.reason)
        match error:
            case errors.NotFound():
                return self._not_found(call, topic)
            case errors.InvalidMessage():
                return RefusedForGood(error.reason)
            case errors.InvalidRequest() | errors.AccessDenied() | errors.DestinationUnusable():
                count_attempt = not isinstance(error, errors.DestinationUnusable)
                return RefusedForNow(error.reason, count_attempt=count_attempt)
            case errors.ConnectionLost() | errors.TimedOut():
                return OutcomeUnknown(error.reason, timed_out=isinstance(error, errors.TimedOut))
            case _:
                return BrokerUnavailable(error.reason)


def _now() -> float:
    return asyncio.get_running_loop().time()
