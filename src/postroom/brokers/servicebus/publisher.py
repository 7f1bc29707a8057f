"""Publish messages in batches, with one result for each and in order per key.

An entity with Azure's own partitioning takes one session per batch, or one message per batch if it
also detects duplicates. A throttled batch is halved and retried after 2 s, and throttling counts as
an outage once the timeout leaves no time for another retry. An entity that is disabled or full, or
refuses credentials that another entity accepts, delays only its topic, without an attempt.
"""

import asyncio
import math
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

from azure.servicebus import ServiceBusMessage, ServiceBusMessageBatch
from azure.servicebus.aio import ServiceBusSender
from azure.servicebus.exceptions import (
    MessageSizeExceededError,
    MessagingEntityDisabledError,
    OperationTimeoutError,
    ServiceBusAuthenticationError,
    ServiceBusAuthorizationError,
    ServiceBusQuotaExceededError,
)

from postroom._internal.tasks import discard_error, task_group
from postroom.broker import APPLY
from postroom.brokers.results import BatchResults
from postroom.brokers.servicebus import errors
from postroom.brokers.servicebus.client import Link, Namespace
from postroom.brokers.servicebus.layouts import Layouts
from postroom.brokers.servicebus.mapping import set_session
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)

_MAX_BATCH = 500
"""Tier Standard grants 1,000 credits a second, and each message costs at least one."""
_MAX_SENDERS = 100
_REFUSED_FOR = 3.0
_REACHABLE_FOR, _OUTAGE_FOR = 15.0, 2.0
"""Seconds for which a result answers pings. A probe needs a connection, and shows no throttling."""
_PROBE = "postroom-ping"
"""An entity that need not exist: "not found" shows that the service accepts the credentials."""
_ENTITY_ERRORS = (
    MessagingEntityDisabledError,
    ServiceBusAuthorizationError,
    ServiceBusQuotaExceededError,
)
_TIMEOUTS = (TimeoutError, OperationTimeoutError)


@dataclass(slots=True, eq=False)
class Outgoing:
    """An encoded message, or its refusal."""

    topic: str
    key: str | None
    encoded: ServiceBusMessage | RefusedForGood
    keeps_session: bool = False
    """Whether partitions do not apply, as for a named queue or another producer's session."""
    is_named: bool = False
    """Whether it goes to an entity that others own, whose layout is not read."""


class _Batching(IntEnum):
    """Which messages may share a batch."""

    ANY = 0
    ONE_SESSION = 1
    NONE = 2


class _Call:
    """The state of one call of `publish`."""

    def __init__(self, messages: Sequence[Outgoing], until: float) -> None:
        self.began, self.until = _now(), until
        self.results = BatchResults([message.key for message in messages])
        self._positions = {message: position for position, message in enumerate(messages)}

    @property
    def remaining(self) -> float:
        return self.until - _now()

    def finish(self, messages: Sequence[Outgoing], result: BrokerError | None) -> None:
        for message in messages:
            if (position := self._positions[message]) not in self.results.known:
                self.results.record(position, result)

    def sendable(self, message: Outgoing) -> ServiceBusMessage | None:
        """Return the message to send; otherwise finish it with the reason, unless it has one."""
        position = self._positions[message]
        if position in self.results.known or self.results.skip_if_stopped(position):
            return None
        if isinstance(message.encoded, RefusedForGood):
            self.results.record(position, message.encoded)
            return None
        return message.encoded


class Publisher:
    """Keeps a sender open for each recently used entity."""

    def __init__(self, namespace: Namespace, layouts: Layouts) -> None:
        self.layouts = layouts
        self._namespace = namespace
        self._lock = asyncio.Lock()
        """Keeps the calls in order, and each sender to one task."""
        self._senders: dict[str, tuple[Link[ServiceBusSender], asyncio.Future[None]]] = {}
        self._batching: dict[str, _Batching] = {}
        """What partitioned entities accept."""
        self._batch_limits: dict[str, int] = {}
        """Lowered by throttling: with subscriptions, a batch can exceed a second's credits."""
        self._refused: dict[str, tuple[float, RefusedForNow]] = {}
        """Entities that were missing, forbidden, disabled or full. Asking again delays others."""
        self._confirmed_at = -math.inf
        self._round_trip = 0.0
        self._probe = namespace.options.address.entity or _PROBE
        self._probing: asyncio.Future[BrokerUnavailable | None] | None = None
        self._ping_result: tuple[float, BrokerUnavailable | None] = (-math.inf, None)
        """When the service was last found reachable (None) or not."""

    async def publish(self, messages: Sequence[Outgoing], until: float) -> list[BrokerError | None]:
        """Return one result per message by this event loop time."""
        call = _Call(messages, until)
        try:
            async with asyncio.timeout_at(until):
                await self._lock.acquire()
        except TimeoutError:
            return [self._out_of_time(call)] * len(messages)
        try:
            for round_ in _rounds(messages):
                async with task_group() as group:
                    for topic, some in round_.items():
                        group.create_task(self._publish_to(topic, some, call))
                self._close_unused()
        finally:
            self._lock.release()
        return call.results.as_list()

    async def ping(self) -> None:
        """Raise BrokerUnavailable unless a new sender can be attached."""
        at, outage = self._ping_result
        if _now() - at > (_OUTAGE_FOR if outage else _REACHABLE_FOR):
            if self._probing is None or self._probing.done():
                self._probing = asyncio.ensure_future(self._attach(self._probe))
            # If it outlasts the caller's timeout, the next ping gets its result.
            outage = await asyncio.shield(self._probing)
        if outage is not None:
            raise BrokerUnavailable(outage.reason)

    async def _attach(self, topic: str) -> BrokerUnavailable | None:
        outage = None
        try:
            link = self._namespace.sender(topic)
            await link.open()
            link.close()
        except Exception as error:  # noqa: BLE001 - the SDK does not wrap all of its errors
            # A paused relay only pings, so one entity's state must not fail the ping for good.
            of_entity = errors.is_missing(error) or isinstance(error, _ENTITY_ERRORS)
            if not (of_entity or errors.may_be_missing(error)):
                outage = self._unavailable(error, topic)
        self._ping_result = (_now(), outage)
        return outage

    async def _publish_to(self, topic: str, messages: Sequence[Outgoing], call: _Call) -> None:
        try:
            await self._apply_layout(topic, messages, call)
            await self._send_all(topic, messages, call, _Batching.ANY)
        except BrokerError as failure:
            error = await self._refusal_of_entity(failure, topic, call) or failure
            if isinstance(error, RefusedForNow):
                for one in messages:
                    if call.sendable(one) is not None:
                        call.finish([one], error)
            else:
                # Only the batch in flight has an unknown outcome, and it is already finished.
                unknown = isinstance(error, OutcomeUnknown)
                call.finish(messages, BrokerUnavailable(error.reason) if unknown else error)

    async def _refusal_of_entity(
        self, failure: BrokerError, topic: str, call: _Call
    ) -> RefusedForNow | None:
        """Return a refusal if this entity refuses credentials that another one accepts."""
        cause = failure.__cause__
        if not isinstance(failure, BrokerUnavailable):
            return None
        if not isinstance(cause, ServiceBusAuthenticationError):
            return None
        candidates = [name for name, (sender, _) in self._senders.items() if not sender.closed]
        other = next((name for name in (*candidates, self._probe) if name != topic), _PROBE)
        link = self._namespace.sender(other)
        try:
            async with asyncio.timeout(call.remaining / 2):
                await link.open()
        except Exception as error:  # noqa: BLE001 - the SDK does not wrap all of its errors
            if not errors.is_missing(error):
                return None
        finally:
            link.close()
        refusal = RefusedForNow(failure.reason, count_attempt=False)
        self._refused[topic] = _now(), refusal
        self._probe, self._ping_result = other, (_now(), None)
        return refusal

    async def _apply_layout(self, topic: str, messages: Sequence[Outgoing], call: _Call) -> None:
        """Give keys their partitions. Raises RefusedForNow if the topic would drop messages."""
        keyed = [
            (message.encoded, message.key)
            for message in messages
            if message.key is not None
            and not (message.keeps_session or isinstance(message.encoded, RefusedForGood))
        ]
        if all(one.is_named or isinstance(one.encoded, RefusedForGood) for one in messages):
            return
        # First, so that an outage or a missing entity is not taken for an unreadable number.
        sender = await self._sender(topic, call)
        try:
            layout = await self.layouts.layout(topic, call.remaining / 2, has_keys=bool(keyed))
        except BrokerUnavailable as error:
            sender.close()  # if the entity was deleted, the next call reports that
            self._record_outage(error)
            raise
        if not layout.has_subscribers:
            reason = f"the topic {topic} has no subscription, and would drop it: {APPLY}"
            raise RefusedForNow(reason, no_subscribers=True)
        if layout.partitions is not None:
            for encoded, key in keyed:
                set_session(encoded, key, layout.partitions)

    async def _send_all(
        self, topic: str, messages: Sequence[Outgoing], call: _Call, least: _Batching
    ) -> None:
        """Send the messages in as few batches as the entity and `least` allow."""

        def batching() -> _Batching:
            return max(least, self._batching.get(topic, least))

        for part in _by_session(messages) if batching() else [messages]:
            position = 0
            while position < len(part):
                if call.sendable(part[position]) is None:
                    position += 1
                    continue
                batch = await (await self._sender(topic, call)).sdk.create_message_batch()
                limit = self._batch_limits.get(topic, _MAX_BATCH)
                most = 1 if batching() is _Batching.NONE else limit
                members, taken = _fill(batch, part[position : position + most], call)
                position += taken
                if members:
                    # Alone, a message may exceed a batch's limit and suits any partitioned entity.
                    content = batch if len(members) > 1 else members[0].encoded
                    await self._send(topic, content, members, call)

    async def _send(self, topic: str, batch: Any, members: Sequence[Outgoing], call: _Call) -> None:
        """Finish these messages. Raises BrokerError if the topic's other ones cannot be sent."""
        error = await self._transfer(topic, batch, members, call)
        if error is None:
            call.finish(members, None)
            if (size := len(members)) == self._batch_limits.get(topic):
                self._batch_limits[topic] = min(size + size // 8 + 1, _MAX_BATCH)
        elif errors.is_throttled(error):
            await self._send_all(topic, members, call, _Batching.ANY)
        elif len(members) > 1:
            # The service refuses a batch as a whole.
            smaller = _Batching.ONE_SESSION if len(_by_session(members)) > 1 else _Batching.NONE
            if "partition" in errors.text_of(error).lower():
                self._batching[topic] = smaller
            await self._send_all(topic, members, call, smaller)
        elif isinstance(error, MessageSizeExceededError):
            reason = f"it is too large for {topic} ({errors.text_of(error)})"
            call.finish(members, RefusedForGood(f"{reason}: tier Standard allows 256 KB"))
        else:
            call.finish(members, RefusedForNow(f"{topic} refused it: {errors.text_of(error)}"))

    async def _transfer(
        self, topic: str, batch: Any, members: Sequence[Outgoing], call: _Call
    ) -> Exception | None:
        """Send one batch; return the error if the service refused its content or size."""
        unknown: OutcomeUnknown | None = None
        reopened = False
        try:
            while (error := await self._send_once(topic, batch, call)) is not None:
                if isinstance(error, MessageSizeExceededError) or errors.is_refusal(error):
                    return error
                if errors.is_throttled(error) and await self._back_off(topic, len(members), call):
                    if len(members) > 1 and unknown is None:
                        return error
                    continue
                self._senders[topic][0].close()
                failure = self._failure(error, topic)
                if isinstance(failure, OutcomeUnknown):
                    unknown = failure
                # An idle sender loses its connection or its token, which only a send reveals.
                lost = failure is unknown and not isinstance(error, _TIMEOUTS)
                if reopened or not (lost or isinstance(error, ServiceBusAuthenticationError)):
                    raise self._record_outage(failure) from error
                reopened = True
        except BrokerError:
            if unknown is not None:
                self._ping_result = (-math.inf, None)
                call.finish(members, unknown)
            raise
        return None

    async def _back_off(self, topic: str, size: int, call: _Call) -> bool:
        """Halve the batches after one was throttled, and wait; False if there is no time."""
        if size > 1:
            self._batch_limits[topic] = (size + 1) // 2
        if call.remaining < 1.5 * errors.THROTTLE_PAUSE:
            return False
        await asyncio.sleep(errors.THROTTLE_PAUSE)
        return True

    async def _send_once(self, topic: str, batch: Any, call: _Call) -> Exception | None:
        link, began = await self._sender(topic, call), _now()
        # A send that times out would look like an outage.
        if call.remaining < 2 * self._round_trip and self._confirmed_at > call.began:
            raise self._out_of_time(call)
        try:
            await link.call(link.sdk.send_messages(batch), call.remaining)
        except Exception as error:  # noqa: BLE001 - the SDK does not wrap all of its errors
            return error
        self._confirmed_at = _now()
        self._round_trip = self._confirmed_at - began
        self._ping_result = (self._confirmed_at, None)
        return None

    def _failure(self, error: BaseException, topic: str, *, sent: bool = True) -> BrokerError:
        if errors.is_missing(error):
            reason = f"there is no queue or topic {topic}: {APPLY}"
            return RefusedForNow(reason, no_subscribers=True)
        outage = self._unavailable(error, topic)
        if isinstance(error, ServiceBusAuthorizationError):
            return RefusedForNow(outage.reason)
        if isinstance(error, _ENTITY_ERRORS):
            refusal = RefusedForNow(outage.reason, count_attempt=False)
            self._refused[topic] = _now(), refusal
            return refusal
        refused = isinstance(error, ServiceBusAuthenticationError)
        if not sent or refused or errors.is_throttled(error):
            return outage
        return OutcomeUnknown(outage.reason, timed_out=isinstance(error, _TIMEOUTS))

    async def _sender(self, topic: str, call: _Call) -> Link[ServiceBusSender]:
        """Return an open sender. One that is slow to open is kept for the next call."""
        if (refused := self._refused.get(topic)) and _now() - refused[0] < _REFUSED_FOR:
            raise refused[1].with_traceback(None)
        link, opening = self._senders.pop(topic, (None, None))
        if link is None or opening is None or link.closed:
            self.layouts.forget(topic)  # the entity may have been created again
            link = self._namespace.sender(topic)
            opening = asyncio.ensure_future(link.open())
            opening.add_done_callback(discard_error)
        self._senders[topic] = link, opening
        if not opening.done():
            await asyncio.wait((opening,), timeout=call.remaining)
        if not opening.done() or call.remaining <= 0:
            raise self._out_of_time(call)
        if (error := opening.exception()) is None:
            self._probe = topic
            return link
        failure = self._failure(error, topic, sent=False)
        if isinstance(failure, RefusedForNow):
            self._refused[topic] = _now(), failure
        raise self._record_outage(failure) from error

    def _close_unused(self) -> None:
        while len(self._senders) > _MAX_SENDERS:
            topic = next(iter(self._senders))
            self._senders.pop(topic)[0].close()
            self._refused.pop(topic, None)
            self._batch_limits.pop(topic, None)

    def _record_outage(self, failure: BrokerError) -> BrokerError:
        """Let pings report an outage for a while."""
        if isinstance(failure, BrokerUnavailable):
            self._ping_result = (_now(), failure)
        return failure

    def _out_of_time(self, call: _Call) -> BrokerError:
        if self._confirmed_at > call.began:
            return NotAttempted("earlier batches used up the time")
        self._ping_result = (-math.inf, None)
        return BrokerUnavailable(f"{self._namespace.place} did not answer in time")

    def _unavailable(self, error: BaseException, topic: str) -> BrokerUnavailable:
        entity = "the namespace" if topic == _PROBE else f"queue or topic {topic}"
        return errors.unavailable(error, self._namespace.place, entity, "Send")


def _now() -> float:
    return asyncio.get_running_loop().time()


def _rounds(messages: Sequence[Outgoing]) -> list[dict[str, list[Outgoing]]]:
    """Group messages by topic. A key that changes its topic continues in the next round."""
    rounds: list[dict[str, list[Outgoing]]] = [{}]
    latest: dict[str, tuple[str, int]] = {}
    for one in messages:
        number = 0
        if one.key is not None:
            topic, number = latest.get(one.key, (one.topic, 0))
            number += topic != one.topic
            latest[one.key] = one.topic, number
            if number == len(rounds):
                rounds.append({})
        rounds[number].setdefault(one.topic, []).append(one)
    return rounds


def _by_session(messages: Sequence[Outgoing]) -> list[Sequence[Outgoing]]:
    """Group messages by key, and those without a key by their session."""
    parts: dict[tuple[str | None, str | None], list[Outgoing]] = {}
    for one in messages:
        session = getattr(one.encoded, "session_id", None) if one.key is None else None
        parts.setdefault((one.key, session), []).append(one)
    return list(parts.values())


def _fill(
    batch: ServiceBusMessageBatch, messages: Sequence[Outgoing], call: _Call
) -> tuple[list[Outgoing], int]:
    """Add messages while they fit; return them, and how many were added or finished.

    If the first does not fit, it is returned alone and the batch stays empty.
    """
    members: list[Outgoing] = []
    for position, one in enumerate(messages):
        # A refusal stops its key, so the earlier messages of that key must have been sent.
        if isinstance(one.encoded, RefusedForGood):
            return members, position
        if (encoded := call.sendable(one)) is not None:
            try:
                batch.add_message(encoded)
            except MessageSizeExceededError:
                return (members, position) if members else ([one], position + 1)
            except (TypeError, ValueError) as error:
                one.encoded = RefusedForGood(f"the SDK cannot encode it: {errors.text_of(error)}")
                return members, position
            members.append(one)
    return members, len(messages)
