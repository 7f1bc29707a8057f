"""Make one attempt at a message, whether a broker delivered it or it is stored in the inbox.

Invariant: a handler's effect commits together with its inbox row, or not at all. A row without the
effect would lose the message, and an effect without the row would repeat it.

`Attempts.run` has all the steps, in order.
"""

import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial

from postroom import events
from postroom.connections.failures.conflicts import conflict_delay, persistently_async
from postroom.connections.handlers.commit_guard import (
    CommitGuard,
    EndedByHandler,
    SavepointNeededError,
)
from postroom.consumer.attempts.admission import NOT_ADMITTED, NotAdmittedError
from postroom.consumer.attempts.batches import Batches
from postroom.consumer.attempts.calls import Calls
from postroom.consumer.attempts.classification import FailureClassifier
from postroom.consumer.attempts.deduplication import Progress
from postroom.consumer.attempts.parts import AttemptParts
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.derived import payload_limit
from postroom.consumer.failures import CancelledByRequest
from postroom.consumer.registration import Registration
from postroom.consumer.result import AttemptOutcome, Failed, Locked, Result, Unavailable
from postroom.consumer.transactions.executor import Transaction
from postroom.consumer.versions import VersionGapError
from postroom.errors import NoTransaction
from postroom.message import Message
from postroom.tracing import NO_SPAN, ProcessSpan, tracer

_Apply = Callable[[Registration, object, Progress, Transaction], Awaitable[Result]]


class Attempts:
    """The attempts of one running consumer."""

    def __init__(self, parts: AttemptParts) -> None:
        self._options = options = parts.options
        self._max_bytes = payload_limit(options)
        self._has_direct_deliveries = options.mode == "direct" and options.broker is not None
        self._driver = parts.driver
        self._active = parts.active
        self._database = parts.database
        self._versions = parts.versions
        self._emit = parts.observers.emit
        self._middleware = parts.middleware
        self._deduplicator = parts.deduplicator
        self._running = parts.running
        self._stopper = parts.stopper
        self._crash_loops = parts.crash_loops
        self._cancellations = parts.cancellations
        self._skips = parts.skips
        self._stopped = parts.stopped
        self.failures = FailureClassifier(parts)
        self.calls = Calls(parts)
        self.batches = Batches(parts, self.failures)

    async def run(self, attempt: Attempt) -> AttemptOutcome:  # noqa: C901, PLR0915 - all the steps
        """Apply the message unless it has already taken effect, and return the outcome."""
        message = attempt.message
        self._running.begin(attempt)
        if self._stopper.limits:
            self._stopper.guard(attempt)
        try:
            # 1. Admit.
            refusal = await self._admit(attempt)
            if refusal is not None:
                return await self._conclude(attempt, refusal)

            # 2. Begin. `_commit` below has `Executor._transact` open a transaction, in the
            # handler's task or thread, and call this in it.
            async def apply(
                registration: Registration,
                event: object,
                progress: Progress,
                transaction: Transaction,
            ) -> Result:
                # 3. Write the inbox row. If it exists, the message is a duplicate.
                guard = await self._write_inbox_row(attempt, transaction)
                if isinstance(guard, Result):
                    return guard
                progress.marked = True
                if reason := self._deduplicator.why_stopped(message):
                    raise EndedByHandler(reason)

                # 4. Call the handler, unless a cancellation, a pause or a stop came meanwhile.
                await transaction.take_turn()
                if cancellation := self._cancellations.of(message.id):
                    raise cancellation
                attempt.admission.start()
                attempt.scope = transaction.scope
                attempt.started = time.monotonic()
                context = transaction.context(message, attempt.number, attempt.span)
                handler = self._middleware.around(registration.handler)
                async with transaction.interruptible(registration):
                    self._deduplicator.note_start(progress, guard, [message], registration.name)
                    await transaction.call(handler, event, context, guard)
                    attempt.returned = time.monotonic()

                    # 5. Check that the handler has left the transaction open, with the row in it.
                    await guard.require()
                if message.version is not None:
                    await self._versions.wake_successor(transaction.joined, message)
                progress.handled = True
                self._emit(events.Handled(consumer=self._options.name, message=message))
                if transaction.turn and message.key is not None and attempt.backlog.waiting():
                    attempt.backlog.free_slot()  # another key takes steps 1 to 3 during the commit
                return Result.DONE

            # 6. Run steps 2 to 5, and commit. A handler without a transaction takes those of
            # `Calls.apply` instead: look up the inbox row, call, then commit the row.
            outcome: AttemptOutcome
            try:
                if attempt.registration is None or attempt.registration.transaction:
                    outcome = await self._commit(attempt, apply)
                else:
                    outcome = await self.calls.apply(attempt, attempt.registration)
            except BaseException as error:
                attempt.error = error
                await self._stopper.wait_for_programs(attempt)
                outcome = await self.failures.classify(attempt, error)

            # 7. Conclude: apply the policy `ignore`, and report the outcome.
            return await self._conclude(attempt, outcome)
        finally:
            self._running.end(attempt)
            if not isinstance(attempt.outcome, Result):
                self._stopper.note_end(attempt)
            self._crash_loops.end_turn(attempt)
            if attempt.span is not NO_SPAN:
                _end_span(attempt.span, attempt.outcome)

    async def _admit(self, attempt: Attempt) -> AttemptOutcome | None:
        """Wait for the attempt's turn; return its outcome if the handler must not be tried."""
        message = attempt.message
        if not self._database.is_begin_verified:
            reason = await self._database.verify_begin()
            if reason is not None:
                return Unavailable(reason)
        tracing = tracer()
        if tracing.enabled:
            consumer = self._options.name
            attempt.span = tracing.process(message, attempt.number, consumer, self._driver)
        was_locked = self._database.locks.was_locked(message.id)
        if was_locked and (waiting := await self.failures.wait_for_peer(message)):
            return waiting
        # Another worker may just have ended it, or a replay may have cleared its cancellation.
        is_doubtful = was_locked or attempt.is_recovered or self._cancellations.of(message.id)
        max_age = 0 if is_doubtful else self._cancellations.max_age
        if outage := await self._cancellations.refresh(max_age):
            return outage
        if cancellation := self._cancellations.of(message.id):
            self._cancellations.warn_of_broker_replay()
            return await self._without_handler(attempt, cancellation)
        if not attempt.is_head:
            await self._stopped.refresh()
        try:
            refusal = await self._crash_loops.take_turn(attempt)
        except NotAdmittedError:
            return NOT_ADMITTED
        if refusal is None and self.failures.has_carried_over(message):
            refusal = await self.failures.take_carried_over(message)
        attempt.began = self._options.clock.elapsed()
        return refusal

    async def _commit(self, attempt: Attempt, apply: _Apply) -> Result:
        """Run `apply` in a transaction and commit; start again after a deadlock.

        Raises the handler's or the commit's error, VersionGapError if the previous version is
        missing, or NotBegunError for any other error before the handler ran.
        """
        message = attempt.message
        clock = self._options.clock
        tries, has_repeated = 0, False
        while True:
            tries += 1
            if attempt.admission.token is not None:
                await attempt.admission.token.require()  # each try is a start
            registration = attempt.registration or self._options.handlers.refuse(message)
            # Anew for each try, because the handler may have changed it.
            event = await registration.event_of(message, self._max_bytes)
            progress = Progress()
            work = partial(apply, registration, event, progress)
            try:
                await self._deduplicator.unmark(message)
                result = await self._database.run(
                    work, message, attempt.span, progress.uncommitted_messages, attempt.backlog
                )
            except BaseException as error:
                await self._deduplicator.note_rollback(progress, error)
                if isinstance(error, SavepointNeededError) and not has_repeated:
                    has_repeated = True
                    continue
                attempt.may_have_committed = progress.handled or isinstance(error, NoTransaction)
                failure = progress.attribute(error)
                delay = conflict_delay(failure, tries, clock.elapsed() - attempt.began)
                if delay is None:
                    raise failure  # noqa: B904 - `attribute` sets the cause
            else:
                self._deduplicator.note_commit(progress)
                return result
            await clock.sleep(delay)

    def _write_inbox_row(
        self, attempt: Attempt, transaction: Transaction
    ) -> Awaitable[CommitGuard | Result]:
        self._database.require_running()
        # A peer may have stored it because its row is locked.
        may_be_locked = attempt.is_recovered or (attempt.is_head and self._has_direct_deliveries)
        return self._deduplicator.mark(
            transaction, attempt.message, is_head=attempt.is_head, may_be_locked=may_be_locked
        )

    async def _conclude(self, attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
        """Apply the policy `ignore`, report a commit, and take back a counted start."""
        message = attempt.message
        # The inbox row that a handler has committed would make the message its own duplicate.
        # A broker that does the retries is still told of the failure, and so is a test harness.
        has_failed = isinstance(outcome, Failed) and self._options.mode != "broker"
        may_be_handled = has_failed or outcome is Result.DUPLICATE
        if may_be_handled and self._deduplicator.take_own_commit(message):
            outcome = Result.DONE
        # `ignore` never applies to Unavailable: ignoring an outage would lose the effect.
        if isinstance(outcome, Failed) and self.failures.is_ignored(message, outcome.error):
            attempt.is_ignored = True
            outcome = await self._without_handler(attempt)
        if outcome is Result.DUPLICATE and message.id in self._active.stored:
            outcome = Result.STORED  # stored while it waited for its transaction
        if isinstance(outcome, Result):
            self.failures.forget(message, will_be_retried=outcome is Result.STORED)
            if message.version is not None:
                self._versions.committed(message)
            self._emit(self._event_of(outcome, message, attempt.began))
            if attempt.is_ignored and outcome is Result.DONE:
                self._skips.add(message, "ignored")
        if attempt.is_recovered:
            await self._crash_loops.reset(attempt, outcome)
        attempt.outcome = outcome
        return outcome

    async def _without_handler(
        self, attempt: Attempt, cancellation: CancelledByRequest | None = None
    ) -> AttemptOutcome:
        """Commit only the inbox row; roll it back for a cancelled message.

        The write shows that a cancelled message has not taken effect, and that no transaction of
        another process is still handling it.
        """

        async def write_row(transaction: Transaction) -> Result:
            guard = await self._write_inbox_row(attempt, transaction)
            if isinstance(guard, Result):
                return guard
            if cancellation is not None:
                raise cancellation
            await self._versions.wake_successor(transaction.joined, attempt.message)
            return Result.DONE

        async def commit() -> AttemptOutcome:
            try:
                await self._deduplicator.unmark(attempt.message)
                return await self._database.run(write_row, attempt.message, attempt.span)
            except Exception as error:
                if cancellation and isinstance(error, CancelledByRequest | VersionGapError):
                    return Failed(cancellation)
                raise Progress().attribute(error)  # noqa: B904 - `attribute` sets the cause

        try:
            return await persistently_async(commit, self._options.clock)
        except BaseException as error:
            return await self.failures.classify(attempt, error)

    def _event_of(self, result: Result, message: Message, began: float) -> events.Event:
        consumer = self._options.name
        if result is Result.DONE:
            seconds = self._options.clock.elapsed() - began
            return events.Committed(consumer=consumer, message=message, seconds=seconds)
        if result is Result.STORED:
            return events.Stored(consumer=consumer, message=message)
        return events.Duplicate(consumer=consumer, message=message, stale=result is Result.STALE)


def _end_span(span: ProcessSpan, outcome: AttemptOutcome | None) -> None:
    """Without an outcome, the error that is being raised has interrupted the attempt."""
    if outcome is None:
        if (error := sys.exception()) is not None:
            span.fail(error)
        span.end("interrupted")
    elif isinstance(outcome, Result):
        span.end(outcome.value)
    elif isinstance(outcome, Unavailable):
        span.end("waiting" if outcome is NOT_ADMITTED else "unavailable")
    elif isinstance(outcome, Locked) or isinstance(outcome.error, VersionGapError):
        span.end("waiting")
    else:
        span.fail(outcome.error)
        span.end("failed")
