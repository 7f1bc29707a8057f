"""Process deliveries, singly or in batches, and report each result to the broker."""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from itertools import islice
from typing import assert_never

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom._internal.logs import get_logger
from postroom._internal.printable import printable
from postroom.broker import Delivery, Source
from postroom.codecs.revisions import UnknownRevision
from postroom.connections.failures.outages import outage
from postroom.consumer.attempts.active import ActiveTasks
from postroom.consumer.attempts.admission import NOT_ADMITTED, Admission
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.derived import broker_copy_check, deliveries_pass_stored, failure_policy
from postroom.consumer.failures import (
    AmbiguousError,
    CancelledByRequest,
    dead_event,
    hide_if_sensitive,
    reason_of,
    reason_without_sql,
    retry_event,
    skip_event,
    warning,
)
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.ack import Acknowledger
from postroom.consumer.receiving.former_ids import former_id_of, known_by_former_id
from postroom.consumer.receiving.identity import (
    IdentifiedDelivery,
    identity_error,
    is_revoked,
    message_to_store,
    stable_name,
)
from postroom.consumer.receiving.running_rows import RunningRows
from postroom.consumer.result import (
    AttemptOutcome,
    BatchOutcome,
    Failed,
    Locked,
    Result,
    Split,
    Unavailable,
)
from postroom.consumer.transactions.commit_check import NO_BACKLOG, Backlog
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.consumer.transactions.locks import LockTimeoutError
from postroom.consumer.versions import VersionGapError
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    DeliveryLost,
    NoTransaction,
    StoreUnavailable,
)
from postroom.policies.retry import RetryAfter
from postroom.relay.plan import EXPIRED
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry

_log = get_logger("postroom")

_TIMER_PRECISION = 0.02
"""Seconds by which a timer may fire early."""
_MAX_STORED = 500
"""The maximum number of messages that `store-first` stores in one transaction."""


class DeliveryProcessor:
    """Attempts deliveries, and acknowledges them or applies the failure policy."""

    def __init__(self, parts: SharedParts, acks: Acknowledger, admission: Admission) -> None:
        self._options = parts.options
        self._consumer = parts.options.name
        self._failures = failure_policy(parts.options)
        self._broker_retries = parts.options.mode == "broker"
        self._holds_local_keys = parts.options.source != Source() or bool(parts.options.key_from)
        """Whether a failed delivery stays open if the broker does not know its key.

        Open deliveries can fill the prefetch window, so only these two options enable it.
        """
        self._is_head = deliveries_pass_stored(parts.options)
        self._is_copy = broker_copy_check(parts.options)
        self._database = parts.database
        self._attempts = parts.attempts
        self._versions = parts.versions
        self._acks = acks
        self._active = parts.active
        self._running_rows = RunningRows(parts)
        self._admission = admission
        self._is_stepping = parts.is_stepping
        self._now = parts.options.clock.now
        self._emit = acks.observers.emit
        self._failed_attempts = BoundedCache[str, int]()
        """By id: the attempts that the broker has not counted; an eviction restarts the count."""
        self._retry_at = BoundedCache[str, float]()
        """By id: when an open delivery is due, because a new subscription redelivers it at once."""
        self._interrupted = BoundedCache[str, bool]()
        """By id: the messages whose attempt a pause has interrupted, possibly in its commit."""

    async def work(self, delivery: Delivery, backlog: Backlog) -> bool | timedelta | Unavailable:
        """Process a delivery of the current subscription; return whether its key may continue.

        A delay means that the delivery is still open, and must be passed again after that time.
        So does `Unavailable`, which pauses the subscription, for the end of that pause.
        """
        with self._acks.subscription.ending_on_error():
            if is_revoked(delivery):
                await _drop_revoked(delivery)
                return False
            if self._retry_at and (delay := self._remaining_delay(delivery)):
                return delay
            result = await self._process(delivery, backlog, may_wait=self._broker_retries)
        if isinstance(result, Locked):
            return result.delay
        if isinstance(result, Unavailable):
            self._interrupted[delivery.message.id] = True
            self._acks.subscription.pause(None if result is NOT_ADMITTED else result.reason)
            return result
        return result not in (Result.FAILED, Result.RETURNED)

    def _is_repeated(self, delivery: Delivery) -> bool:
        return delivery.redelivered or delivery.message.id in self._interrupted

    def _remaining_delay(self, delivery: Delivery) -> timedelta | None:
        seconds = self._retry_at.get(delivery.message.id, 0) - asyncio.get_running_loop().time()
        if seconds > _TIMER_PRECISION:
            return timedelta(seconds=seconds)
        self._retry_at.pop(delivery.message.id, None)
        return None

    async def batch_work(self, deliveries: Sequence[Delivery]) -> BatchOutcome:
        """Handle the deliveries in one transaction, and acknowledge them."""
        try:
            known = await known_by_former_id(self._options, self._database, deliveries)
        except StoreUnavailable:
            return Split(0)  # the single-message path reports the error
        messages = []
        recovered = {}
        for index, delivery in enumerate(deliveries):
            may_share = index not in known and self._may_share_batch(delivery)
            messages.append(delivery.message if may_share else None)
            if self._is_repeated(delivery):
                recovered[index] = delivery.message.id
        with self._acks.subscription.ending_on_error():
            try:
                outcome = await self._attempts.batches.run(
                    messages,
                    recovered,
                    admission=self._admission_of(deliveries),
                    is_head=self._is_head,
                )
            except LockTimeoutError:
                outcome = Result.DONE if await self._store_batch(deliveries) else Split(0)
            if outcome is Result.DONE:
                self._database.fence.note_committed(delivery.message for delivery in deliveries)
                await self._acks.ack_all(deliveries)
        return outcome

    async def process(self, delivery: Delivery) -> Result:
        """Handle the delivery, report the result to the broker, and return it."""
        reason = await self._database.verify_begin()
        if reason is not None:
            # Only `step` gets here, whose caller sees no pause and may have no observer.
            _log.warning("consumer %s returns a delivery: %s", self._consumer, reason)
            return await self._release(delivery)
        error = identity_error(delivery)
        if error is not None and error.action == "ignore":
            await self._acks.ack(delivery)
            return Result.DONE
        if error is not None and error.action != "dead":
            return await self._release(delivery)
        result = await self._process(delivery, NO_BACKLOG)
        return result if isinstance(result, Result) else await self._release(delivery)

    async def _release(self, delivery: Delivery) -> Result:
        await self._acks.send(delivery, delivery.release())
        return Result.RETURNED

    async def _process(
        self, delivery: Delivery, backlog: Backlog, *, may_wait: bool = False
    ) -> Result | Locked | Unavailable:
        message = delivery.message
        attempt = delivery.attempt
        if attempt is None or self._failed_attempts:
            attempt = max(attempt or 1, self._failed_attempts.get(message.id, 0) + 1)
        unidentified = identity_error(delivery)
        if unidentified is not None:
            return await self._failed(delivery, unidentified, attempt)
        result = await self._skip_if_known(delivery) if former_id_of(delivery) else None
        if result is not None:
            return result
        if self._is_copy(message):
            # Handling it now would bypass its row's backoff, or revive it out of order if dead.
            return await self._leave_to_inbox(delivery, attempt)
        if message.expires_at is not None and message.expires_at <= self._now():
            return await self._expire(delivery, attempt)
        return await self._attempt(delivery, attempt, backlog, may_wait=may_wait)

    def _admission_of(self, deliveries: Sequence[Delivery]) -> Admission:
        """Add expiry and ownership to the last check, which follows the wait for a connection."""

        def is_open() -> bool:
            for delivery in deliveries:
                expiry = delivery.message.expires_at
                if is_revoked(delivery) or (expiry is not None and expiry <= self._now()):
                    return False
            return self._admission.is_open()

        return Admission(is_open, self._admission.slots)

    async def _expire(self, delivery: Delivery, attempt: int) -> Result | Unavailable:
        """Make it a dead letter; in the inbox, the store's clock has the last word."""
        if self._broker_retries:
            result = await self._dead_letter(delivery, EXPIRED.error, None)
            if result is Result.DEAD:
                self._emit(skip_event(self._consumer, delivery.message, "expired"))
            return result
        return await self._leave_to_inbox(delivery, attempt)

    async def _attempt(
        self, delivery: Delivery, attempt: int, backlog: Backlog, *, may_wait: bool
    ) -> Result | Locked | Unavailable:
        message = delivery.message
        is_repeated = self._is_repeated(delivery)
        request = Attempt(
            message,
            self._options.handlers.find(message),
            attempt,
            admission=self._admission_of([delivery]),
            is_recovered=is_repeated,
            name=stable_name(delivery) if is_repeated else None,
            is_head=self._is_head,
            backlog=backlog,
        )
        outcome = await self._attempts.run(request)
        is_late = message.expires_at is not None and message.expires_at <= self._now()
        if is_late and outcome is NOT_ADMITTED and self._admission.is_open():
            return await self._expire(delivery, attempt)
        if outcome is NOT_ADMITTED and is_revoked(delivery):
            return await _drop_revoked(delivery)
        result = await self._answer(delivery, outcome, attempt, may_wait=may_wait)
        if not self._is_stepping:  # a test raises the error, and may inspect its frames
            request.free_error()
        return result

    async def _answer(
        self, delivery: Delivery, outcome: AttemptOutcome, attempt: int, *, may_wait: bool
    ) -> Result | Locked | Unavailable:
        message = delivery.message
        match outcome:
            case Result():
                self._failed_attempts.pop(message.id, None)
                self._interrupted.pop(message.id, None)
                if outcome is Result.DONE or outcome is Result.STORED:
                    self._database.fence.note_committed((message,))
                await self._acks.ack(delivery)
                return outcome
            case Unavailable():
                return outcome
            case Failed(error=error):
                settle = self._wait_or_fail if may_wait else self._failed
                return await settle(delivery, error, attempt)
            case Locked():
                waits = self._broker_retries
                return outcome if waits else await self._leave_to_inbox(delivery, attempt)
            case _:
                assert_never(outcome)

    async def _skip_if_known(self, delivery: Delivery) -> Result | Unavailable | None:
        """Acknowledge a delivery that the inbox has under its former id; None if it is new."""
        try:
            if not await known_by_former_id(self._options, self._database, [delivery]):
                return None
        except StoreUnavailable as error:
            return Unavailable(error.reason)
        self._emit(events.Duplicate(consumer=self._consumer, message=delivery.message))
        await self._acks.ack(delivery)
        return Result.DUPLICATE

    async def _store_batch(self, deliveries: Sequence[Delivery]) -> bool:
        """Store a batch with locked rows, to save a lock timeout per part; False if it cannot."""
        if self._broker_retries:
            return False
        try:
            rows = [Kept(self._consumer, message_to_store(delivery)) for delivery in deliveries]
            await self._database.store_deliveries(rows)
        except Exception:
            return False  # the single-message path reports the error
        for delivery in deliveries:
            self._emit(events.Stored(consumer=self._consumer, message=delivery.message))
        return True

    def _may_share_batch(self, delivery: Delivery) -> bool:
        message = delivery.message
        if identity_error(delivery) is not None or self._is_copy(message):
            return False
        if is_revoked(delivery) or message.id in self._failed_attempts:
            return False
        if message.expires_at is not None and message.expires_at <= self._now():
            return False
        return not self._is_repeated(delivery) or not (
            # It may have failed before, if the broker does the retries or once did.
            self._broker_retries or delivery.attempt not in {None, 1} or stable_name(delivery)
        )

    async def _leave_to_inbox(self, delivery: Delivery, attempt: int) -> Result | Unavailable:
        """Store a message unattempted, unless it is stored already, and acknowledge it."""
        row = Kept(self._consumer, message_to_store(delivery))
        try:
            stored = await self._database.store_messages([row])
        except Exception as failure:
            reason = outage(failure)
            if reason is None:
                hide_if_sensitive(failure, [delivery.message])
                return await self._return_to_broker(delivery, failure, attempt)
            return Unavailable(printable(reason))
        event = events.Stored if stored else events.Duplicate
        self._emit(event(consumer=self._consumer, message=delivery.message))
        await self._acks.ack(delivery)
        return Result.STORED if stored else Result.DUPLICATE

    async def _wait_or_fail(
        self, delivery: Delivery, error: BaseException, attempt: int
    ) -> Result | Locked | Unavailable:
        """Keep the delivery open for a retry that the broker would count, or let its key pass."""
        is_uncounted = isinstance(error, UnknownRevision) or (
            isinstance(error, RetryAfter) and not error.count_attempt
        )
        is_key_local = isinstance(delivery, IdentifiedDelivery) and not delivery.has_broker_key
        holds_key = is_key_local and self._holds_local_keys
        if is_uncounted or (holds_key and not isinstance(error, AmbiguousError)):
            retry = self._failures.decide(error, attempt, reason_of(error))
            if isinstance(retry, Retry):
                if retry.attempted:
                    self._failed_attempts[delivery.message.id] = attempt
                self._emit(retry_event(self._consumer, delivery.message, attempt, retry, error))
                now = asyncio.get_running_loop().time()
                self._retry_at[delivery.message.id] = now + retry.delay.total_seconds()
                return Locked(retry.delay)
        return await self._failed(delivery, error, attempt)

    async def _failed(
        self, delivery: Delivery, error: BaseException, attempt: int
    ) -> Result | Unavailable:
        settle = self._return_to_broker if self._broker_retries else self._store_in_inbox
        result, message = await settle(delivery, error, attempt), delivery.message
        if result is Result.FAILED:
            if delivery.attempt is None:
                self._failed_attempts[message.id] = attempt
        elif not isinstance(result, Unavailable):
            self._failed_attempts.pop(message.id, None)
            # A stored message is retried from the inbox, so keep its error history.
            if result is not Result.STORED:
                self._attempts.failures.forget(message)
        return result

    async def _store_in_inbox(
        self, delivery: Delivery, error: BaseException, attempt: int
    ) -> Result | Unavailable:
        """Store a failed message with its outcome, and acknowledge the delivery.

        If a concurrent delivery of it took effect meanwhile, it counts as a duplicate. If the
        database rejects the row, the broker retries or dead-letters the message instead.
        """
        consumer = self._consumer
        message = delivery.message
        outcome = self._failures.store(error, attempt)
        row = Kept(consumer, message_to_store(delivery), outcome, attempt - 1 + outcome.attempted)
        try:
            stored = await self._database.store_messages([row])
        except Exception as failure:
            reason = outage(failure)
            if reason is None:
                hide_if_sensitive(failure, [message])
                note = f" (the inbox cannot store it: {reason_without_sql(failure)})"
                return await self._return_to_broker(delivery, error, attempt, note)
            return Unavailable(printable(reason))
        was_stored = not stored and message.id in self._active.stored
        if was_stored and await self._running_rows.settle(message.id, outcome):
            stored = 1
        elif was_stored:
            # Its row is ready, as after a batch, so the inbox worker attempts it again at once.
            if isinstance(error, RetryAfter | CancelledByRequest):
                self._attempts.failures.carry_over(message.id, error)
            outcome = Retry(delay=timedelta(0), error=outcome.error)
        elif not stored:
            if isinstance(error, NoTransaction):
                problem = f"a handler ended its transaction and returned: {error.reason}"
                self._emit(warning(consumer, problem, "leave the commit to the consumer"))
            self._emit(events.Duplicate(consumer=consumer, message=message))
            await self._acks.ack(delivery)
            return Result.DUPLICATE
        if isinstance(outcome, Dead):
            self._emit(dead_event(consumer, message, error))
        else:
            self._emit(retry_event(consumer, message, attempt, outcome, error))
            if isinstance(error, VersionGapError):
                self._versions.on_stored(message)
        await self._acks.ack(delivery)
        return Result.DEAD if isinstance(outcome, Dead) else Result.STORED

    async def _return_to_broker(
        self, delivery: Delivery, error: BaseException, attempt: int, note: str = ""
    ) -> Result | Unavailable:
        """Have the broker retry, requeue or dead-letter a failed message."""
        if isinstance(error, AmbiguousError):
            # Most brokers would count anything but a release as an attempt.
            return Unavailable(str(error))
        outcome = self._failures.decide(error, attempt, reason_of(error) + note)
        if isinstance(outcome, Dead):
            return await self._dead_letter(delivery, outcome.error, error)
        self._emit(retry_event(self._consumer, delivery.message, attempt, outcome, error))
        await self._acks.send(delivery, delivery.retry(outcome.delay, outcome.error))
        return Result.FAILED

    async def _dead_letter(
        self, delivery: Delivery, reason: str, cause: BaseException | None
    ) -> Result:
        """Dead-letter the message; if that fails, it stays unacknowledged and is redelivered."""
        consumer = self._consumer
        message = delivery.message
        try:
            await delivery.reject(reason)
        except DeliveryLost as error:
            self._acks.report_lost(delivery, error)
            return Result.FAILED
        except Exception as error:
            self._emit(
                events.DeadLetterFailed(consumer=consumer, message=message, error=reason_of(error))
            )
            retry = self._failures.retry
            delay = retry.backoff.delay(retry.max_attempts)
            await self._acks.send(delivery, delivery.retry(delay, reason))
            return Result.FAILED
        self._acks.subscription.progressed = True
        self._emit(
            events.DeadLettered(consumer=consumer, message=message, error=reason, exception=cause)
        )
        return Result.DEAD


class StoreFirstWriter:
    """Implements the mode `store-first`: stores deliveries in arrival order, then acknowledges."""

    def __init__(
        self,
        options: ConsumerOptions,
        database: ConsumerDatabase,
        acks: Acknowledger,
        active: ActiveTasks,
    ) -> None:
        self._options = options
        self._active = active
        self._database = database
        self._acks = acks
        self._arrived: deque[Delivery] = deque()
        self._task: asyncio.Task[None] | None = None
        self._stopping = False
        self._is_paused = False

    def add(self, delivery: Delivery) -> None:
        """Accept a delivery."""
        self._arrived.append(delivery)
        self._start()

    async def pause(self, *, within: float | None = None) -> None:
        """Keep all deliveries, and wait up to `within` seconds for the current transaction."""
        self._is_paused = True
        if self._task is not None:
            await asyncio.wait((self._task,), timeout=within)

    def resume(self) -> None:
        """Continue with the deliveries that were kept."""
        self._is_paused = False
        self._start()

    def _start(self) -> None:
        if self._task is None and not self._is_paused:
            self._task = self._active.start(self._drain())

    def pending(self) -> Sequence[Delivery]:
        """Return the deliveries that are not stored yet."""
        return tuple(self._arrived)

    async def end(self, *, within: float | None = None) -> None:
        """Finish the current transaction and start no other; the broker redelivers the rest."""
        del within  # the next subscription's messages must not be stored before these
        self._stopping = True
        if self._task is not None:
            await asyncio.wait((self._task,))

    async def _drain(self) -> None:
        try:
            while self._arrived and not (self._stopping or self._is_paused):
                owned = []
                for delivery in list(islice(self._arrived, _MAX_STORED)):
                    if not is_revoked(delivery):
                        owned.append(delivery)
                    elif not self._stopping:  # in an outage, each release could take a timeout
                        self._arrived.remove(delivery)
                        await _drop_revoked(delivery)
                if owned:
                    await self._store(owned)
        except Exception as error:
            # Later deliveries of this subscription must not be stored ahead of these.
            self._is_paused = True
            if isinstance(error, BrokerError):
                self._acks.subscription.end(error.reason)
            elif (reason := outage(error)) is None:
                self._acks.subscription.fail(error)
            else:
                self._acks.subscription.pause(reason)
        finally:
            self._task = None

    async def _store(self, deliveries: Sequence[Delivery]) -> None:
        acks = self._acks
        first = deliveries[0]
        known = await known_by_former_id(self._options, self._database, deliveries)
        new = [delivery for index, delivery in enumerate(deliveries) if index not in known]
        try:
            rows = [stored_row(self._options, delivery) for delivery in new]
            if rows:
                await self._database.store_deliveries(rows)
        except Exception as error:
            if outage(error) is not None:
                raise
            hide_if_sensitive(error, (delivery.message for delivery in deliveries))
            if len(deliveries) > 1:
                for delivery in deliveries:
                    await self._store([delivery])
                return
            # The database works but rejects this row, so dead-letter it in the broker.
            if await acks.send(first, first.reject(reason_without_sql(error))):
                acks.observers.emit(dead_event(self._options.name, first.message, error))
            self._arrived.remove(first)
            return
        for index in known:
            acks.observers.emit(
                skip_event(self._options.name, deliveries[index].message, "duplicate")
            )
        for delivery in deliveries:
            acks.observers.emit(stored_event(self._options.name, delivery))
        # Afterwards, so that a slow ack does not delay the events of rows that are committed.
        for delivery in deliveries:
            await acks.ack(delivery)
            self._arrived.remove(delivery)


async def _drop_revoked(delivery: Delivery) -> Result:
    """Leave it to the partition's new owner, and free its place in the prefetch window."""
    with suppress(DeliveryLost, BrokerUnavailable):
        await delivery.release()
    return Result.RETURNED


def stored_row(options: ConsumerOptions, delivery: Delivery) -> Kept:
    """Return the row for an unattempted delivery; one that is unidentified is dead."""
    error = identity_error(delivery)
    outcome = None if error is None else failure_policy(options).store(error, 1)
    return Kept(options.name, message_to_store(delivery), outcome)


def stored_event(consumer: str, delivery: Delivery) -> events.Event:
    """Return the event for a delivery that was stored with `stored_row`."""
    error = identity_error(delivery)
    if error is not None:
        return dead_event(consumer, delivery.message, error)
    return events.Stored(consumer=consumer, message=delivery.message)
