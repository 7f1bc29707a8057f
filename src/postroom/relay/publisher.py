"""Publish a batch so that each key stays in order even if a message is refused.

The destination is a `Carrier`, usually a broker.
"""

import asyncio
import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Protocol, runtime_checkable

from postroom._internal.clock import Clock
from postroom.broker import BrokerFeatures, Publisher, UsesExisting, with_defaults
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
    SettingsError,
)
from postroom.events import Published, Publishing
from postroom.events.observers import Observers
from postroom.message import FIELDS, REPLAY, Entry, Message
from postroom.message.chain import OUTBOX
from postroom.message.cloudevents import event_of
from postroom.policies.route import Route, introduce_route
from postroom.relay.leases import LaneLeases
from postroom.relay.options import RelayOptions
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry
from postroom.tracing import tracer

Answer = BrokerError | Retry | Dead | None
"""The result for one entry.

None means success. The relay maps a BrokerError to an outcome. Retry and Dead are outcomes that the
carrier has already decided.
"""


@runtime_checkable
class Carrier(Protocol):
    """Delivers the entries of a route to their destination."""

    @property
    def stops_key(self) -> bool:
        """Whether the carrier skips the later entries of a key after one fails."""
        ...

    async def carry(
        self, entries: Sequence[Entry], lanes: Mapping[int, Lane], *, timeout: timedelta
    ) -> Sequence[Answer]:
        """Deliver the entries in order; return one result for each, within the timeout."""
        ...

    async def ping(self) -> None:
        """Return if the next `carry` can succeed; raise BrokerUnavailable otherwise."""
        ...


@runtime_checkable
class RelayBroker(Publisher, Protocol):
    """What a relay needs of a broker: its publishing side."""

    @property
    def features(self) -> BrokerFeatures:
        """What this broker can do."""
        ...


class TopicGate(Protocol):
    """Tells which messages must not be published yet."""

    async def update(self) -> bool:
        """Return whether any must wait."""
        ...

    def reason(self, route: Route, message: Message) -> str | None:
        """Return why this message must wait."""
        ...


class BrokerCarrier:
    """A carrier that publishes to a broker."""

    def __init__(
        self,
        broker: RelayBroker,
        route: Route,
        outbox: str | None = None,
        gate: TopicGate | None = None,
    ) -> None:
        """Publish to `broker` with the settings of `route`, from the outbox of this name."""
        if route.per_outbox and outbox is None:
            raise SettingsError(
                f"route {route.name!r} has per_outbox, but this outbox has no name: list it under "
                "[outboxes], or set `outbox_name`"
            )
        self._route, self._gate = route, gate
        self._labels = {} if outbox is None else {OUTBOX: outbox}
        self._prefix = f"{outbox}." if route.per_outbox else ""
        self._broker = driver = with_defaults(broker)
        self.name: str = getattr(broker, "name", "")
        self._source = route.cloudevents
        pipelined = route.pipelined_keys or route.at_most_once
        self.is_pipelining = pipelined and driver.pipelines_keys
        self._publish = driver.publish_pipelined if self.is_pipelining else broker.publish
        introduce_route(route, broker)
        if route.destination and isinstance(broker, UsesExisting):
            self._publish = partial(broker.publish_to, route.destination, pipelined=pipelined)
        self._checks_fields = driver.checks_fields
        self._is_pipelined = pipelined
        self.expire_metadata = driver.expire_metadata

    @property
    def stops_key(self) -> bool:
        """Whether the broker itself skips the later messages of a key after a refusal."""
        return self._broker.features.refusal_stops_key

    async def carry(
        self, entries: Sequence[Entry], lanes: Mapping[int, Lane], *, timeout: timedelta
    ) -> Sequence[Answer]:
        """Publish the messages."""
        epochs = {number: str(lane.epoch) for number, lane in lanes.items()}
        messages = [_labelled(entry, epochs[entry.lane], self._labels) for entry in entries]
        if self._prefix:
            messages = [
                replace(message, topic=self._prefix + message.topic) for message in messages
            ]
        if self._source is not None:
            messages = [event_of(message, self._source) for message in messages]
        is_gated = self._gate is not None and await self._gate.update()
        if is_gated or (not self._checks_fields and any(FIELDS in one.headers for one in messages)):
            return await self._publish_some(messages, timeout)
        return await self._publish(messages, timeout=timeout)

    def _check(self, message: Message) -> None:
        """Refuse what must wait, and broker fields that this driver would send as a header."""
        if self._gate is not None and (reason := self._gate.reason(self._route, message)):
            raise RefusedForNow(reason, count_attempt=False)
        if not self._checks_fields:
            self._broker.check_fields(message)

    async def _publish_some(self, messages: Sequence[Message], timeout: timedelta) -> list[Answer]:
        refusals: dict[int, Answer] = {}
        stopped_keys = set()
        for index, message in enumerate(messages):
            if message.key in stopped_keys:
                refusals[index] = NotAttempted("an earlier message of its key was refused")
                continue
            try:
                self._check(message)
            except (RefusedForGood, RefusedForNow) as error:
                refusals[index] = error
                if message.key is not None and not self._is_pipelined:
                    stopped_keys.add(message.key)
        others = [message for index, message in enumerate(messages) if index not in refusals]
        answers = iter(await self._publish(others, timeout=timeout) if others else ())
        return [refusals.get(index) or next(answers) for index in range(len(messages))]

    async def ping(self) -> None:
        """Probe the broker."""
        await self._broker.ping()


def carrier_of(
    destination: RelayBroker | Carrier,
    route: Route,
    outbox: str | None = None,
    gate: TopicGate | None = None,
) -> Carrier:
    """Return `destination` if it is a carrier; otherwise wrap the broker in one."""
    if isinstance(destination, Carrier):
        return destination
    return BrokerCarrier(destination, route, outbox, gate)


def error_of(answer: BrokerError | Retry | Dead) -> str:
    """Return the error text of a failed result."""
    return answer.reason if isinstance(answer, BrokerError) else answer.error


def _labelled(entry: Entry, epoch: str, others: Mapping[str, str]) -> Message:
    """Add the relay's headers. No guarantee may depend on `postroom-seq` or `postroom-epoch`."""
    message = entry.message
    labels = {"postroom-seq": str(entry.seq), "postroom-epoch": epoch, **others}
    if entry.replayed:
        labels[REPLAY] = str(entry.seq)
    return message.with_headers({**message.headers, **labels} if message.headers else labels)


EntryResult = tuple[Entry, Answer]
"""An entry that was passed to the carrier, and its result."""


class BatchPublisher:
    """Publishes the batches of one route, only while the lease is known to be valid."""

    def __init__(
        self,
        carrier: Carrier,
        route: Route,
        leases: LaneLeases,
        *,
        options: RelayOptions,
        clock: Clock,
        observers: Observers,
    ) -> None:
        """Publish through `carrier` with the settings of `route`."""
        self._carrier = carrier
        self._route = route
        self._leases = leases
        self._options = options
        self._clock = clock
        self._observers = observers
        self._system = carrier.name if isinstance(carrier, BrokerCarrier) else ""

    async def send(self, entries: Sequence[Entry], lanes: Mapping[int, Lane]) -> list[EntryResult]:
        """Publish in order; return the results of the entries that were passed to the broker.

        Only one message per key is in flight at a time, because of two the first could be refused
        and the second accepted. This limit does not apply if the broker itself stops a key at a
        refusal, or the route has `pipelined_keys` or `at_most_once`.

        An entry without a result was not sent: its key had a refusal, the broker failed, time ran
        out, or it is in a small remainder that is left for the next round.
        """
        if self._route.pipelined_keys or self._route.at_most_once or self._carrier.stops_key:
            return await self._call(entries, lanes)
        answers: list[EntryResult] = []
        until = self._clock.elapsed() + self._options.renewal.total_seconds()
        queues = _by_key(entries)
        while queues and self._clock.elapsed() < until:
            heads = [queue.popleft() for queue in queues]
            wave = await self._call(heads, lanes)
            answers += wave
            if any(_is_broker_failure(error) for _, error in wave):
                break
            passed = {entry.seq for entry, error in wave if error is None}
            queues = [
                queue
                for queue, head in zip(queues, heads, strict=True)
                if queue and head.seq in passed
            ]
            if _only_few_remain(queues, len(heads)):
                break
        return answers

    @property
    def lease_expired(self) -> bool:
        """Whether the lease has expired, so that nothing may be sent."""
        return self._leases.remaining <= 0

    @property
    def may_overlap_keys(self) -> bool:
        """Whether concurrent calls may have the same key.

        A broker that takes a key's messages in one call anyway gains little from that, and may send
        concurrent calls on different connections.
        """
        if not self._route.pipelined_keys:
            return False
        is_pipelining = isinstance(self._carrier, BrokerCarrier) and self._carrier.is_pipelining
        return is_pipelining or not self._carrier.stops_key

    def expire_metadata(self) -> None:
        """Make a driver that caches partition counts read them again before its next publish."""
        if isinstance(self._carrier, BrokerCarrier):
            self._carrier.expire_metadata()

    async def ping(self) -> BrokerError | None:
        """Probe the broker; return None if a publish can succeed now, otherwise the error."""
        try:
            async with asyncio.timeout(self._options.publish_timeout.total_seconds()):
                await self._carrier.ping()
        except BrokerError as error:
            return error
        except TimeoutError:
            return BrokerUnavailable("the probe timed out")
        except Exception as error:
            return BrokerUnavailable(f"the probe failed: {error!r}")
        return None

    async def _call(self, entries: Iterable[Entry], lanes: Mapping[int, Lane]) -> list[EntryResult]:
        remaining = self._leases.remaining
        timeout = min(self._options.publish_timeout.total_seconds(), remaining)
        owned = {number for number, lane in lanes.items() if self._leases.owns(lane)}
        ours = tuple(entry for entry in entries if entry.lane in owned)
        if not ours or timeout <= 0:
            return []
        self._observers.emit(Publishing(route=self._route.name, entries=ours))
        began = self._clock.elapsed()
        began_ns = time.time_ns()
        answers = await self._carry(ours, lanes, timeout, guard=max(timeout, remaining))
        if self._route.allow_no_subscribers:
            answers = [None if _has_no_subscribers(answer) else answer for answer in answers]
        self._observers.emit(
            Published(
                route=self._route.name,
                confirmed=sum(answer is None for answer in answers),
                entries=ours,
                seconds=self._clock.elapsed() - began,
            )
        )
        results = list(zip(ours, answers, strict=True))
        tracer().sent(results, self._system, began_ns)
        return results

    async def _carry(
        self, entries: Sequence[Entry], lanes: Mapping[int, Lane], timeout: float, *, guard: float
    ) -> Sequence[Answer]:
        """Call the carrier; a breach of the driver contract gives OutcomeUnknown, never a loss."""
        error: BrokerError
        try:
            async with asyncio.timeout(guard):
                answers = await self._carrier.carry(
                    entries, lanes, timeout=timedelta(seconds=timeout)
                )
            if len(answers) == len(entries):
                return answers
            error = OutcomeUnknown(
                f"the driver returned {len(answers)} results for {len(entries)} messages"
            )
        except BrokerError as raised:
            error = raised
        except TimeoutError:
            error = OutcomeUnknown("the broker did not answer in time", timed_out=True)
        except Exception as raised:
            error = OutcomeUnknown(f"the driver failed: {raised!r}")
        return [error] * len(entries)


_LARGE = 50
"""The number of messages from which a publish call counts as large."""
_SHORT = 3
"""The most messages per key to defer to later rounds; more would need too many rounds."""


def _only_few_remain(queues: Sequence[deque[Entry]], sent: int) -> bool:
    """Return whether only a few messages remain after a large call.

    A durable broker takes almost as long for a few messages as for many, and all lanes of the round
    would wait for them.
    """
    left = sum(map(len, queues))
    return sent >= _LARGE and 2 * left <= sent and max(map(len, queues), default=0) <= _SHORT


def _has_no_subscribers(answer: Answer) -> bool:
    return isinstance(answer, RefusedForNow) and answer.no_subscribers


def _is_broker_failure(error: Answer) -> bool:
    return isinstance(error, BrokerUnavailable | OutcomeUnknown)


def _by_key(entries: Iterable[Entry]) -> list[deque[Entry]]:
    queues: dict[str, deque[Entry]] = {}
    keyless = []
    for entry in entries:
        if entry.message.key is None:
            keyless.append(deque((entry,)))
        else:
            queues.setdefault(entry.message.key, deque()).append(entry)
    return [*queues.values(), *keyless]
