"""A broker test double that fails according to rules that a test sets."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial

from postroom._internal.clock import Clock, SystemClock
from postroom._internal.tasks import unless_stopped
from postroom.broker import BrokerFeatures, Delivery
from postroom.brokers.memory import MemoryBroker
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import Message

Match = str | Callable[[Message], bool]
"""Selects a rule's messages: an id, key or type, or a predicate."""


@dataclass(slots=True)
class _Rule:
    match: Match
    left: int | None
    error: Callable[[], BrokerError]
    delivered: bool = False
    unanswered_before: bool = False

    def applies(self, message: Message) -> bool:
        """Return whether the rule applies to this message, and use up one of its times if so."""
        if self.left == 0 or not _matches(self.match, message):
            return False
        if self.left is not None:
            self.left -= 1
        return True


@dataclass(slots=True, eq=False)
class PublishCall:
    """One call of `publish`: its arguments and results."""

    messages: tuple[Message, ...]
    timeout: timedelta
    results: tuple[BrokerError | None, ...] | None = None
    """None while the call runs, or if it was cancelled."""


@dataclass(slots=True)
class _Progress:
    """The progress of one `publish` call."""

    results: list[BrokerError | None] = field(default_factory=list)
    stopped: set[str] = field(default_factory=set)
    ended: OutcomeUnknown | None = None


class ScriptedBroker:
    """A broker that records the messages it receives, and fails according to rules.

    For each message, rules are checked in the order in which they were added, and the first match
    applies. `times` is how often a rule applies; None means always. Messages that arrive can be
    consumed as from a `MemoryBroker`. Timeouts use the given clock.

    Example:
        broker = ScriptedBroker(clock=clock)
        broker.refuse("order-7", times=2)            # negative confirm, for this key
        broker.lose_connection_after(poison.id)      # arrived, but no confirm came back
        await relay.step()
        assert [message.key for message in broker.arrived] == ["order-8"]
        assert len(broker.calls[0].messages) == 3

    By default a refusal does not stop later messages of its key in the same call, as on
    RabbitMQ: a relay that sends them together loses their order, and `arrived` shows it.
    """

    name = "scripted"

    def __init__(
        self,
        *,
        clock: Clock | None = None,
        refusal_stops_key: bool = False,
        max_message_bytes: int | None = None,
    ) -> None:
        """Start without rules: everything is confirmed."""
        self.arrived: list[Message] = []
        """Every message that reached the broker, in order, including duplicates."""
        self.calls: list[PublishCall] = []
        """Every call of `publish`."""
        self.pings = 0
        """The number of `ping` calls."""
        self._clock = clock or SystemClock()
        self.memory = MemoryBroker(clock=self._clock)
        """The underlying broker, which holds the queues and dead letters."""
        self._features = replace(
            self.memory.features,
            refusal_stops_key=refusal_stops_key,
            max_message_bytes=max_message_bytes,
        )
        self._rules: list[_Rule] = []
        self._down: int | None = 0
        self._flaps = 0
        self._flap_delivers = False
        self._open = asyncio.Event()
        self._open.set()

    @property
    def features(self) -> BrokerFeatures:
        """The simulated capabilities."""
        return self._features

    # Rules

    def refuse(
        self, match: Match, *, times: int | None = 1, reason: str = "negative confirm"
    ) -> None:
        """Refuse temporarily, as with a negative confirm."""
        self._rules.append(_Rule(match, times, partial(RefusedForNow, reason)))

    def refuse_for_good(
        self, match: Match, *, times: int | None = None, reason: str = "never acceptable"
    ) -> None:
        """Refuse permanently."""
        self._rules.append(_Rule(match, times, partial(RefusedForGood, reason)))

    def unroutable(self, match: Match, *, times: int | None = None) -> None:
        """Refuse temporarily as unroutable, until the rule is used up."""
        self.refuse(match, times=times, reason="unroutable: no queue takes it")

    def lose_connection_after(
        self,
        match: Match,
        *,
        delivered: bool = True,
        times: int | None = 1,
        unanswered_before: bool = False,
    ) -> None:
        """Lose the connection after this message; it arrived if `delivered`.

        Later messages of the call do not arrive, and their outcome is unknown too. With
        `unanswered_before` the confirms of the earlier ones are lost as well.
        """
        error = partial(OutcomeUnknown, "the connection was lost")
        self._rules.append(_Rule(match, times, error, delivered, unanswered_before))

    def hang(self, match: Match, *, times: int | None = 1, delivered: bool = False) -> None:
        """Stop responding at this message, until the call times out."""
        error = partial(OutcomeUnknown, "no answer in time", timed_out=True)
        self._rules.append(_Rule(match, times, error, delivered))

    def close_channel(
        self,
        match: Match,
        *,
        times: int | None = None,
        reason: str = "PRECONDITION_FAILED",
        unanswered_before: bool = False,
    ) -> None:
        """Close the channel with an error reply to this message, which does not arrive.

        Every message of the call that is still unconfirmed gets this reply, and later messages do
        not arrive. With `unanswered_before`, the confirms of the earlier ones, which did arrive,
        are lost as well.
        """
        error = partial(OutcomeUnknown, reason, error_reply=reason)
        self._rules.append(_Rule(match, times, error, unanswered_before=unanswered_before))

    def down(self, *, times: int | None = None) -> None:
        """Become unreachable for `times` calls of `publish` or `ping`, or until `up()`."""
        self._down = times

    def up(self) -> None:
        """Become reachable again and stop flapping; message rules remain."""
        self._down = 0
        self._flaps = 0

    def block(self) -> None:
        """Block publishing until `unblock()`, like RabbitMQ when it is low on memory.

        Publishes wait and pings fail. A call that is still waiting at its timeout has sent nothing.
        """
        self._open.clear()

    def unblock(self) -> None:
        """Resume the waiting calls."""
        self._open.set()

    def flap(self, times: int, *, delivered: bool = False) -> None:
        """Lose the connection in each of the next `times` publishes; pings still succeed.

        Every outcome is unknown; all messages of the call arrive if `delivered`, else none.
        """
        self._flaps = times
        self._flap_delivers = delivered

    def clear(self) -> None:
        """Remove all message rules."""
        self._rules.clear()

    # The broker contract

    async def open(self) -> None:
        """Prepare for use; idempotent."""
        await self.memory.open()

    async def close(self) -> None:
        """Disconnect; idempotent. Received messages are kept."""
        await self.memory.close()

    async def ping(self) -> None:
        """Raise BrokerUnavailable while down or blocked."""
        self.pings += 1
        if self._is_down():
            raise BrokerUnavailable("connection refused")
        if not self._open.is_set():
            raise BrokerUnavailable("the broker blocks publishers")
        await self.memory.ping()

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Send the messages, applying the rules."""
        call = PublishCall(tuple(messages), timeout)
        self.calls.append(call)
        results = await self._publish(call)
        call.results = tuple(results)
        return results

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Receive the messages that arrive."""
        return self.memory.subscribe(topics, group=group, prefetch=prefetch)

    def lose_consumers(self) -> None:
        """Simulate every consumer losing its connection with unacknowledged deliveries."""
        self.memory.lose_consumers()

    async def _publish(self, call: PublishCall) -> list[BrokerError | None]:
        deadline = self._clock.elapsed() + call.timeout.total_seconds()
        if (outage := await self._outage(call.timeout)) is not None:
            return [outage for _ in call.messages]
        if self._flaps > 0:
            self._flaps -= 1
            if self._flap_delivers:
                await self._arrive(call.messages)
            return [OutcomeUnknown("the connection was lost") for _ in call.messages]
        progress = _Progress()
        for message in call.messages:
            progress.results.append(await self._send(message, progress))
        if progress.ended is not None and progress.ended.timed_out:
            await self._clock.sleep(deadline - self._clock.elapsed())
        return progress.results

    async def _outage(self, timeout: timedelta) -> BrokerUnavailable | None:
        if self._is_down():
            return BrokerUnavailable("connection refused")
        try:
            await self.memory.ping()
        except BrokerUnavailable as outage:
            return outage
        if not self._open.is_set():
            await unless_stopped(self._clock.sleep(timeout.total_seconds()), self._open)
        if self._open.is_set():
            return None
        return BrokerUnavailable("the broker blocks publishers")

    async def _send(self, message: Message, progress: _Progress) -> BrokerError | None:
        if progress.ended is not None:
            return progress.ended
        if message.key in progress.stopped:
            return NotAttempted("an earlier message of its key was refused")
        result = await self._apply_rules(message, progress)
        refused = isinstance(result, RefusedForNow | RefusedForGood)
        if refused and self._features.refusal_stops_key and message.key is not None:
            progress.stopped.add(message.key)
        return result

    async def _apply_rules(self, message: Message, progress: _Progress) -> BrokerError | None:
        limit = self._features.max_message_bytes
        if limit is not None and len(message.payload) > limit:
            return RefusedForGood(f"{len(message.payload)} bytes, over the limit of {limit}")
        rule = next((rule for rule in self._rules if rule.applies(message)), None)
        if rule is None:
            await self._arrive((message,))
            return None
        error = rule.error()
        if rule.delivered:
            await self._arrive((message,))
        if isinstance(error, OutcomeUnknown):
            progress.ended = error
        if rule.unanswered_before:
            progress.results[:] = [result or error for result in progress.results]
        return error

    async def _arrive(self, messages: Sequence[Message]) -> None:
        self.arrived.extend(messages)
        await self.memory.publish(messages, timeout=timedelta(seconds=1))

    def _is_down(self) -> bool:
        if self._down is None:
            return True
        if self._down > 0:
            self._down -= 1
            return True
        return False


def _matches(match: Match, message: Message) -> bool:
    if isinstance(match, str):
        return match in {message.id, message.key, message.type}
    return match(message)
