"""Decide what the outcome of an attempt means for the row of a stored message."""

from collections.abc import Sequence
from dataclasses import replace

from postroom import events
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.failures import AmbiguousError, LeaseLostError, pause_reason, retry_event
from postroom.consumer.result import AttemptOutcome, Failed, Locked, Result, Split, Unavailable
from postroom.consumer.stored.gaps import GapScheduler
from postroom.consumer.stored.lanes import Takeovers
from postroom.consumer.stored.read_ahead import Row
from postroom.consumer.transactions.executor import statement_work
from postroom.consumer.transactions.locks import LOCKED, LockTimeoutError
from postroom.consumer.versions import VersionGapError
from postroom.message import Entry, Message
from postroom.outcome import Dead, Outcome, Retry, Sent

HANDLED = Sent()
"""The outcome of a committed message. Compare with `is`: its settle must check the server."""


class RowOutcomes:
    """Applies the failure policy to stored messages."""

    def __init__(self, parts: SharedParts, gaps: GapScheduler, takeovers: Takeovers) -> None:
        self._consumer = parts.options.name
        self._store = parts.options.store
        self._policy = parts.options.failures
        self._tasks = parts.options.handlers.tasks
        self._database = parts.database
        self._attempts = parts.attempts
        self._observers = parts.observers
        self._gaps = gaps
        self._takeovers = takeovers

    async def of(self, row: Row, attempt: Attempt, result: AttemptOutcome) -> Outcome | Unavailable:
        """Return the row's outcome after an attempt of its own."""
        outcome = await self._of(row, attempt, result)
        if isinstance(outcome, Dead):
            row.final_attempt = attempt
        else:
            attempt.free_error()
        return outcome

    def report_dead(self, row: Row, dead: Dead) -> None:
        """Emit the event of a row that was settled as dead, with its handler's error."""
        attempt, row.final_attempt = row.final_attempt, None
        result = None if attempt is None else attempt.outcome
        event = events.DeadLettered(
            consumer=self._consumer,
            message=row.entry.message,
            error=dead.error,
            exception=result.error if isinstance(result, Failed) else None,
        )
        self._observers.emit(event)
        if attempt is not None:
            attempt.free_error()

    async def _of(
        self, row: Row, attempt: Attempt, result: AttemptOutcome
    ) -> Outcome | Unavailable:
        entry = row.entry
        is_final = isinstance(result, Result) or (
            isinstance(result, Failed)
            and not isinstance(result.error, AmbiguousError | LeaseLostError)
        )
        if attempt.leased is not None and is_final:
            self._attempts.calls.unrecorded.pop((entry.seq, entry.message.id), None)
        if attempt.is_recovered and result is Result.DONE:
            self._takeovers.note_applied(row)
        if isinstance(result, Result):
            return HANDLED
        if isinstance(result, Unavailable):
            return result
        if isinstance(result, Locked):
            return Retry(delay=result.delay, error=LOCKED, attempted=False)
        return await self._of_failure(entry, result.error, attempt.may_have_committed)

    async def of_batch(
        self, rows: Sequence[Row], admission: Admission
    ) -> Outcome | Unavailable | Split:
        """Attempt the rows together; return their outcome, unless one must be attempted alone."""
        reason = await self._database.verify_begin()
        if reason is not None:
            return Unavailable(reason)
        messages = [row.entry.message for row in rows]
        recovered = {
            index: row.entry.message.id
            for index, row in enumerate(rows)
            if row.is_recovered and self._takeovers.may_have_started(row)
        }
        try:
            outcome = await self._attempts.batches.run(
                messages, recovered, admission=admission, is_head=True
            )
        except LockTimeoutError:
            # Splitting the batch would cost a lock timeout for each part.
            delay = self._database.locks.postpone(messages[0])
            return Retry(delay=delay, error=LOCKED, attempted=False)
        if isinstance(outcome, Split):
            return outcome
        for index in recovered:
            self._takeovers.note_applied(rows[index])
        return HANDLED

    async def _of_failure(
        self, entry: Entry, error: BaseException, may_have_committed: bool
    ) -> Outcome | Unavailable:
        if isinstance(error, VersionGapError):
            try:
                return await self._gaps.wait(entry, error)
            except Exception as failure:
                return Unavailable(pause_reason(failure))
        message = entry.message
        attempt = entry.attempts + 1
        policy = self._policy
        task = self._tasks.get(message.type)
        if task is not None and task.retry is not None:
            policy = replace(policy, retry=task.retry)
        outcome = policy.store(error, attempt)
        if isinstance(outcome, Dead):
            try:
                # There is no retry to find a committed inbox row, so look before any hook runs.
                if may_have_committed and await self._has_inbox_row(message):
                    self._observers.emit(events.Duplicate(consumer=self._consumer, message=message))
                    return HANDLED
            except Exception as failure:
                return Unavailable(pause_reason(failure))
            self._attempts.failures.forget(message)
            if task is not None:
                return task.with_hook(outcome, self._consumer, message)
        elif not isinstance(error, AmbiguousError):
            self._observers.emit(retry_event(self._consumer, message, attempt, outcome, error))
        return outcome

    async def _has_inbox_row(self, message: Message) -> bool:
        """Write the row and roll back, because the store's role may not read the inbox."""
        mark = self._store.mark(self._consumer, message.id)
        return not await self._database.executor.dry_run(statement_work(mark))
