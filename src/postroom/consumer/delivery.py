"""Handle deliveries, singly or in batches, and report each result to the broker."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from datetime import timedelta
from typing import Protocol, assert_never

from postroom import events
from postroom.broker import Delivery
from postroom.connections import outage, persistently_async
from postroom.consumer.ack import Telling
from postroom.consumer.attempt import Away, Failed, Trying, is_cancelled
from postroom.consumer.cache import Remembered
from postroom.consumer.checks import Sighting
from postroom.consumer.deduplication import Applied, Applying, AtFault, Call
from postroom.consumer.failures import Failures, UnclearError, failed, reason_of
from postroom.consumer.identity import lasting_name, refused, with_position
from postroom.consumer.options import Declaration
from postroom.consumer.ordering import ActiveTasks
from postroom.consumer.result import Result
from postroom.consumer.versions import EarlyError, Versions
from postroom.errors import DeliveryLost, NoTransaction, printable
from postroom.outcome import Dead, Retry
from postroom.store import Kept


class Aftermath(Protocol):
    """The strategy for a delivery whose handler failed."""

    async def failed(self, delivery: Delivery, error: BaseException, attempt: int) -> Result:
        """Settle the delivery with the broker, and return the result."""
        ...


class Handling:
    """Runs the handler for a delivery, and passes failures to the `Aftermath`."""

    def __init__(
        self, trying: Trying, telling: Telling, aftermath: Aftermath, *, in_turn: bool
    ) -> None:
        """With `in_turn`, skip the check for earlier stored messages of the same key."""
        self._trying = trying
        self._telling = telling
        self._aftermath = aftermath
        self._in_turn = in_turn
        self._counted = Remembered[str, int]()

    async def work(self, delivery: Delivery) -> bool:
        """Handle a delivery of the current subscription; return whether its key may continue."""
        trouble = self._telling.trouble
        with trouble.watching():
            result = await self.handle(delivery)
        trouble.worked |= result is not Result.RETURNED
        return result not in (Result.FAILED, Result.RETURNED)

    async def handle(self, delivery: Delivery) -> Result:
        """Handle the delivery, and return the result."""
        message = delivery.message
        attempt = self._attempt(delivery)
        refusal = refused(delivery)
        tried = (
            Failed(refusal)
            if refusal is not None
            else await self._trying.attempt(
                message,
                attempt,
                suspect=delivery.redelivered,
                name=lasting_name(delivery),
                in_turn=self._in_turn,
            )
        )
        match tried:
            case Away(reason=reason):
                await self._telling.give_back(delivery, reason)
                return Result.RETURNED
            case Failed(error=error):
                result = await self._aftermath.failed(delivery, error, attempt)
                self._count(delivery, attempt, result)
                return result
            case Applied():
                self._counted.pop(message.id, None)
                await self._telling.done(delivery)
                return _RESULTS[tried]
            case _:
                assert_never(tried)

    def _attempt(self, delivery: Delivery) -> int:
        """Return the attempt number: the broker's, or an in-memory count if it has none."""
        if delivery.attempt is not None:
            return delivery.attempt
        return self._counted.get(delivery.message.id, 0) + 1

    def _count(self, delivery: Delivery, attempt: int, result: Result) -> None:
        if result is not Result.FAILED:
            if result is not Result.RETURNED:
                # A stored message is retried from the inbox, so keep its error history.
                if result is not Result.STORED:
                    self._trying.forget(delivery.message)
                self._counted.pop(delivery.message.id, None)
        elif delivery.attempt is None:
            self._counted[delivery.message.id] = attempt


_RESULTS = {
    Applied.NOW: Result.DONE,
    Applied.BEFORE: Result.DUPLICATE,
    Applied.STORED: Result.STORED,
    Applied.STALE: Result.STALE,
}


class Storing:
    """Handles failures in the mode `direct`."""

    def __init__(
        self,
        declared: Declaration,
        applying: Applying,
        telling: Telling,
        versions: Versions,
        active: ActiveTasks,
    ) -> None:
        """Apply the consumer's failure policy."""
        self._active = active
        self._failures = declared.failures
        self._applying = applying
        self._telling = telling
        self._versions = versions
        self._otherwise = Redelivering(declared.failures, telling)
        self._sighting = Sighting(declared, telling)

    async def failed(self, delivery: Delivery, error: BaseException, attempt: int) -> Result:
        """Store the message with its outcome, and acknowledge the delivery.

        If a concurrent delivery of it took effect meanwhile, it counts as a duplicate. If the
        database rejects the row, the broker retries or dead-letters the message instead.
        """
        consumer, message = self._telling.consumer, delivery.message
        outcome = self._failures.store(error, attempt)
        kept = Kept(consumer, with_position(delivery), outcome, attempt - 1 + outcome.attempted)
        try:
            stored = await self._applying.store_messages([kept])
        except Exception as failure:
            if (reason := outage(failure)) is None:
                return await self._otherwise.failed(delivery, error, attempt)
            await self._telling.give_back(delivery, printable(reason))
            return Result.RETURNED
        if not stored and message.id in self._active.stored:
            # It was stored while it ran, so the inbox worker makes the next attempt at once.
            outcome = Retry(delay=timedelta(0), error=outcome.error)
        elif not stored:
            if isinstance(error, NoTransaction):
                self._telling.observers.emit(
                    events.Warned(
                        about=f"consumer {consumer}",
                        problem=f"a handler ended its transaction and returned: {error.reason}",
                        cure="leave the commit to the consumer",
                    )
                )
            self._telling.observers.emit(events.Duplicate(consumer=consumer, message=message))
            await self._telling.done(delivery)
            return Result.DUPLICATE
        await self._sighting.look(message)
        if isinstance(outcome, Retry):
            self._telling.observers.emit(failed(consumer, message, attempt, outcome, error))
            if isinstance(error, EarlyError):
                self._versions.stored(message)
            await self._telling.done(delivery)
            return Result.STORED
        given_up = events.DeadLettered(
            consumer=consumer, message=message, error=reason_of(error), exception=error
        )
        self._telling.observers.emit(given_up)
        await self._telling.done(delivery)
        return Result.DEAD


class Redelivering:
    """Handles failures in the mode `broker`."""

    def __init__(self, failures: Failures, telling: Telling) -> None:
        """Apply the policy in `failures`."""
        self._failures = failures
        self._telling = telling

    async def failed(self, delivery: Delivery, error: BaseException, attempt: int) -> Result:
        """Retry, requeue or reject a delivery whose handler failed."""
        if isinstance(error, UnclearError):
            # Most brokers would count anything but a release as an attempt.
            await self._telling.give_back(delivery, str(error))
            return Result.RETURNED
        decision = self._failures.decide(error, attempt, reason_of(error))
        match decision:
            case Dead(error=reason):
                return await self._give_up(delivery, reason, error)
            case Retry(delay=delay, error=reason):
                message = delivery.message
                self._telling.observers.emit(
                    failed(self._telling.consumer, message, attempt, decision, error)
                )
                await self._telling.tell(delivery, delivery.retry(delay, reason))
                return Result.FAILED
            case _:
                assert_never(decision)

    async def _give_up(self, delivery: Delivery, reason: str, cause: BaseException) -> Result:
        """Dead-letter the message; if that fails, it stays unacknowledged and is redelivered."""
        consumer, message = self._telling.consumer, delivery.message
        try:
            await delivery.reject(reason)
        except DeliveryLost as error:
            self._telling.missed(delivery, error)
            return Result.FAILED
        except Exception as error:
            self._telling.observers.emit(
                events.DeadLetterFailed(consumer=consumer, message=message, error=reason_of(error))
            )
            retry = self._failures.retry
            delay = retry.backoff.delay(retry.max_attempts)
            await self._telling.tell(delivery, delivery.retry(delay, reason))
            return Result.FAILED
        self._telling.observers.emit(
            events.DeadLettered(consumer=consumer, message=message, error=reason, exception=cause)
        )
        return Result.DEAD


_SEEN = "one of them was seen before, or stands behind one that is stored"


class Together:
    """Handles a batch atomically: all of its deliveries take effect, or none."""

    def __init__(
        self, declared: Declaration, applying: Applying, trying: Trying, telling: Telling
    ) -> None:
        """Check for earlier stored messages of each key, except in the mode `broker`."""
        self._handlers = declared.handlers
        self._max_bytes = declared.max_payload_bytes
        self._clock = declared.clock
        self._in_turn = declared.mode == "broker"
        self._applying = applying
        self._trying = trying
        self._telling = telling

    async def handle(self, deliveries: Sequence[Delivery]) -> int | None:
        """Handle and acknowledge the deliveries, and return None.

        If the batch fails, nothing has taken effect, and the result is the index of the delivery
        that must be handled alone.
        """
        trouble = self._telling.trouble
        with trouble.watching():
            place = await self._handle(deliveries)
        trouble.worked |= place is None
        return place

    async def _handle(self, deliveries: Sequence[Delivery]) -> int | None:
        began = self._clock.elapsed()
        calls: dict[str, Call] = {}
        for place, delivery in enumerate(deliveries):
            call = self._fit(delivery)
            if call is None or call.message.id in calls:
                return place
            calls[call.message.id] = call
        divided = await self._begun(deliveries, lambda: self._apply([*calls.values()]))
        if divided is not None:
            return divided
        seconds = self._clock.elapsed() - began
        for call in calls.values():
            self._trying.committed(Applied.NOW, call.message, seconds)
        async with asyncio.TaskGroup() as group:
            for delivery in deliveries:
                group.create_task(self._telling.done(delivery))
        return None

    async def _begun(
        self, deliveries: Sequence[Delivery], work: Callable[[], Awaitable[int | None]]
    ) -> int | None:
        """Run `work` after recording a start for each delivery that may crash the process."""
        suspects = {
            place: delivery.message.id
            for place, delivery in enumerate(deliveries)
            if delivery.redelivered
        }
        return await (self._trying.starts.together(suspects, work) if suspects else work())

    def _fit(self, delivery: Delivery) -> Call | None:
        """Return the call for a delivery; None if it is likely to fail the whole batch."""
        if refused(delivery) is not None:
            return None
        if delivery.redelivered and (
            # It may have failed before, if the broker does the retries or once did.
            self._in_turn or delivery.attempt not in {None, 1} or lasting_name(delivery)
        ):
            return None
        # Its version can only be checked when it is handled alone.
        if self._trying.versions.minds(delivery.message):
            return None
        try:
            handler, event = self._handlers.of(delivery.message, self._max_bytes)
        except Exception:
            return None
        return Call(handler, event, delivery.message, 1)

    async def _apply(self, calls: Sequence[Call]) -> int | None:
        try:
            done = await persistently_async(
                lambda: self._applying.apply_all(calls, in_turn=self._in_turn), self._clock
            )
        except AtFault as fault:
            error = fault.__cause__ or fault
            if is_cancelled() or isinstance(error, KeyboardInterrupt):
                raise error from None
            return self._divided(calls, reason_of(error), fault.place)
        return None if done else self._divided(calls, _SEEN, len(calls) // 2)

    def _divided(self, calls: Sequence[Call], reason: str, place: int) -> int:
        self._telling.observers.emit(
            events.BatchDivided(consumer=self._telling.consumer, count=len(calls), error=reason)
        )
        return place


_MOST = 500
"""The maximum number of messages per transaction."""


class Shelving:
    """Stores deliveries in the inbox, one transaction at a time, and acknowledges them."""

    def __init__(
        self, declared: Declaration, applying: Applying, telling: Telling, active: ActiveTasks
    ) -> None:
        """Use `telling` to acknowledge, and to end the subscription if writes fail."""
        self._declared = declared
        self._active = active
        self._applying = applying
        self._telling = telling
        self._sighting = Sighting(declared, telling)
        self._arrived: deque[Delivery] = deque()
        self._work: asyncio.Task[None] | None = None
        self._stopping = False

    def add(self, delivery: Delivery) -> None:
        """Accept a delivery."""
        self._arrived.append(delivery)
        if self._work is None:
            self._work = self._active.start(self._store_all())

    async def end(self, *, within: float | None = None) -> None:
        """Finish the current transaction and start no other; the broker redelivers the rest."""
        del within  # the next subscription's messages must not be stored before these
        self._stopping = True
        if self._work is not None:
            await asyncio.wait((self._work,))

    async def _store_all(self) -> None:
        try:
            while self._arrived and not self._stopping:
                many = [self._arrived.popleft() for _ in range(min(len(self._arrived), _MOST))]
                await self._store_some(many)
        except Exception as error:
            # Later deliveries of this subscription must not be stored ahead of these.
            self._stopping = True
            reason = outage(error)
            if reason is None:
                self._telling.trouble.fail(error)
            else:
                self._telling.trouble.leave(reason)
        finally:
            self._work = None

    async def _store_some(self, deliveries: Sequence[Delivery]) -> None:
        try:
            stored = await self._keep(deliveries)
        except Exception as error:
            if outage(error) is not None:
                raise
            if len(deliveries) > 1:
                for delivery in deliveries:
                    await self._store_some([delivery])
                return
            # The database works but rejects this row, so dead-letter it in the broker.
            await self._reject(deliveries[0], error)
            return
        if stored == len(deliveries):  # otherwise the first may be a duplicate with no row
            await self._sighting.look(deliveries[0].message)
        for delivery in deliveries:
            self._telling.trouble.worked = True
            self._telling.observers.emit(event_of(self._declared.name, delivery))
            await self._telling.done(delivery)

    async def _reject(self, delivery: Delivery, error: Exception) -> None:
        reason = reason_of(error)
        if await self._telling.tell(delivery, delivery.reject(reason)):
            self._telling.observers.emit(
                events.DeadLettered(
                    consumer=self._telling.consumer,
                    message=delivery.message,
                    error=reason,
                    exception=error,
                )
            )

    async def _keep(self, deliveries: Sequence[Delivery]) -> int:
        kept = [row_of(self._declared, delivery) for delivery in deliveries]
        return await self._applying.store_messages(kept)


def row_of(declared: Declaration, delivery: Delivery) -> Kept:
    """Return the row for an unattempted delivery; one without an id is dead."""
    refusal = refused(delivery)
    outcome = None if refusal is None else declared.failures.store(refusal, 1)
    return Kept(declared.name, with_position(delivery), outcome)


def event_of(consumer: str, delivery: Delivery) -> events.Event:
    """Return the event for a delivery that was stored with `row_of`."""
    refusal = refused(delivery)
    if refusal is None:
        return events.Stored(consumer=consumer, message=delivery.message)
    return events.DeadLettered(
        consumer=consumer, message=delivery.message, error=refusal.reason, exception=refusal
    )
