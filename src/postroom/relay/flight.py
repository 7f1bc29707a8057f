"""Publish a batch so that each key stays in order even if a message is refused."""

import asyncio
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta

from postroom._clock import Clock
from postroom.errors import BrokerError, BrokerUnavailable, OutcomeUnknown, RefusedForNow
from postroom.events import Published, Publishing
from postroom.lane import Lane
from postroom.message import Entry
from postroom.observers import Observers
from postroom.relay.carrier import Answer, Carrier
from postroom.relay.options import RelayOptions
from postroom.relay.tenure import Tenure
from postroom.route import Route

Answered = tuple[Entry, Answer]
"""An entry that was passed to the carrier, and its result."""


class Flight:
    """Publishes the batches of one route, only while the lease is known to be valid."""

    def __init__(
        self,
        carrier: Carrier,
        route: Route,
        tenure: Tenure,
        *,
        options: RelayOptions,
        clock: Clock,
        observers: Observers,
    ) -> None:
        """Publish through `carrier` with the settings of `route`."""
        self._carrier = carrier
        self._route = route
        self._tenure = tenure
        self._options = options
        self._clock = clock
        self._observers = observers

    async def send(self, entries: Sequence[Entry], lanes: Mapping[int, Lane]) -> list[Answered]:
        """Publish in order; return the results of the entries that were passed to the broker.

        Only one message per key is in flight at a time, because of two the first could be refused
        and the second accepted. This limit does not apply if the broker itself stops a key at a
        refusal, or the route has `pipelined_keys` or `at_most_once`.

        An entry without a result was not sent: its key had a refusal, the broker failed, time ran
        out, or it is in a small remainder that is left for the next round.
        """
        if self._route.pipelined_keys or self._route.at_most_once or self._carrier.stops_key:
            return await self._call(entries, lanes)
        answers: list[Answered] = []
        until = self._clock.elapsed() + self._options.renewal.total_seconds()
        queues = _by_key(entries)
        while queues and self._clock.elapsed() < until:
            heads = [queue.popleft() for queue in queues]
            wave = await self._call(heads, lanes)
            answers += wave
            if any(_is_trouble(error) for _, error in wave):
                break
            passed = {entry.seq for entry, error in wave if error is None}
            queues = [
                queue
                for queue, head in zip(queues, heads, strict=True)
                if queue and head.seq in passed
            ]
            if _better_read_again(queues, len(heads)):
                break
        return answers

    @property
    def too_late(self) -> bool:
        """Whether the lease has expired, so that nothing may be sent."""
        return self._tenure.remaining <= 0

    async def ping(self) -> BrokerError | None:
        """Probe the broker; return None if a publish can succeed now, otherwise the error."""
        try:
            async with asyncio.timeout(self._options.publish_timeout.total_seconds()):
                await self._carrier.ping()
        except BrokerError as error:
            return error
        except TimeoutError:
            return BrokerUnavailable("no answer to a probe came in time")
        except Exception as error:
            return BrokerUnavailable(f"the probe failed: {error!r}")
        return None

    async def _call(self, entries: Iterable[Entry], lanes: Mapping[int, Lane]) -> list[Answered]:
        remaining = self._tenure.remaining
        timeout = min(self._options.publish_timeout.total_seconds(), remaining)
        owned = {number for number, lane in lanes.items() if self._tenure.owns(lane)}
        ours = tuple(entry for entry in entries if entry.lane in owned)
        if not ours or timeout <= 0:
            return []
        self._observers.emit(Publishing(route=self._route.name, entries=ours))
        began = self._clock.elapsed()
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
        return list(zip(ours, answers, strict=True))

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
            error = OutcomeUnknown(f"{len(answers)} answers for {len(entries)} messages")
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


def _better_read_again(queues: Sequence[deque[Entry]], sent: int) -> bool:
    """Return whether only a few messages remain after a large call.

    A durable broker takes almost as long for a few messages as for many, and all lanes of the round
    would wait for them.
    """
    left = sum(map(len, queues))
    return sent >= _LARGE and 2 * left <= sent and max(map(len, queues), default=0) <= _SHORT


def _has_no_subscribers(answer: Answer) -> bool:
    return isinstance(answer, RefusedForNow) and answer.no_subscribers


def _is_trouble(error: Answer) -> bool:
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
