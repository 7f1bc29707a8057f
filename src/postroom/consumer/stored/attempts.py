"""Attempt stored messages, singly or in batches, and decide the outcomes of their rows."""

from collections.abc import Sequence
from dataclasses import replace

from postroom._internal.cache import BoundedCache
from postroom.consumer.attempts.admission import Admission, Claim
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.failures import AmbiguousError, LeaseLostError, pause_reason, retry_event
from postroom.consumer.result import AttemptOutcome, Failed, Locked, Result, Split, Unavailable
from postroom.consumer.stored.gaps import GapScheduler
from postroom.consumer.stored.read_ahead import Key, Row
from postroom.consumer.transactions.commit_check import NO_BACKLOG, Backlog
from postroom.consumer.transactions.locks import LOCKED, LockTimeoutError
from postroom.consumer.versions import VersionGapError
from postroom.lane import Lane
from postroom.message import Entry
from postroom.outcome import Dead, Outcome, Retry, Sent

HANDLED = Sent()


class StoredAttempts:
    """Applies the failure policy to stored messages."""

    def __init__(self, parts: SharedParts, gaps: GapScheduler) -> None:
        self._consumer = parts.options.name
        self._failures = parts.options.failures
        self._database = parts.database
        self._attempts = parts.attempts
        self._gaps = gaps
        self._observers = parts.observers
        self._batch = parts.options.batch
        self._handlers = parts.options.handlers
        self._applied = BoundedCache[tuple[Lane, Key], int]()
        """How many suspects of each key this process has applied since it took the lane over."""

    def may_share_batch(self, entry: Entry) -> bool:
        """Return whether the message may share a transaction; one that was attempted may not."""
        untried = not entry.attempts and entry.error is None
        return untried and self._attempts.may_share_batch(entry.message)

    async def attempt(
        self,
        row: Row,
        admission: Admission,
        claim: Claim | None = None,
        backlog: Backlog = NO_BACKLOG,
    ) -> Outcome | Unavailable:
        """Handle the message in a transaction of its own."""
        entry = row.entry
        suspect = row.suspect and self._is_suspect(row)
        attempt = Attempt(
            entry.message,
            entry.attempts + 1,
            admission,
            suspect,
            after_crash=suspect,
            claim=claim,
            backlog=backlog,
        )
        result = await self._attempts.attempt(attempt)
        if claim is not None and _ends_call(result):
            self._attempts.calls.unrecorded.pop((entry.seq, entry.message.id), None)
        if suspect and result is Result.DONE:
            self._note_applied(row)
        if isinstance(result, Result):
            return HANDLED
        if isinstance(result, Unavailable):
            return result
        if isinstance(result, Locked):
            return Retry(delay=result.delay, error=LOCKED, attempted=False)
        return await self._failed(entry, result.error)

    def is_unrecorded(self, entry: Entry) -> bool:
        """Return whether its handler succeeded without a transaction, and no commit followed."""
        return (entry.seq, entry.message.id) in self._attempts.calls.unrecorded

    async def attempt_batch(
        self, rows: Sequence[Row], admission: Admission
    ) -> Outcome | Unavailable | Split:
        """Return the outcome of all rows, unless one must be attempted alone."""
        reason = await self._database.verify_begin()
        if reason is not None:
            return Unavailable(reason)
        messages = [row.entry.message for row in rows]
        suspects = {i: row.entry.message.id for i, row in enumerate(rows) if self._is_suspect(row)}
        try:
            outcome = await self._attempts.attempt_batch(
                messages, suspects, admission=admission, is_head=True
            )
        except LockTimeoutError:
            # Splitting the batch would cost a lock timeout for each part.
            delay = self._database.locks.postpone(messages[0])
            return Retry(delay=delay, error=LOCKED, attempted=False)
        if isinstance(outcome, Split):
            return outcome
        for index in suspects:
            self._note_applied(rows[index])
        return HANDLED

    def _is_suspect(self, row: Row) -> bool:
        """A dead owner cannot have got further in a key than its first uncommitted transaction."""
        return row.suspect and self._applied.get((row.lane, row.key), 0) < self._batch

    def _note_applied(self, row: Row) -> None:
        # Without an inbox row, a message also runs if the dead owner had finished it.
        if self._handlers.uses_inbox(row.entry.message):
            self._applied[row.lane, row.key] = self._applied.get((row.lane, row.key), 0) + 1

    async def _failed(self, entry: Entry, error: BaseException) -> Outcome | Unavailable:
        if isinstance(error, VersionGapError):
            try:
                return await self._gaps.wait(entry, error)
            except Exception as failure:
                return Unavailable(pause_reason(failure))
        message = entry.message
        attempt = entry.attempts + 1
        failures = self._failures
        task = self._handlers.tasks.get(message.type)
        if task is not None and task.retry is not None:
            failures = replace(failures, retry=task.retry)
        outcome = failures.store(error, attempt)
        if isinstance(outcome, Dead):
            self._attempts.forget(message)
            if task is not None:
                return task.with_hook(outcome, self._consumer, message)
        elif not isinstance(error, AmbiguousError):
            self._observers.emit(retry_event(self._consumer, message, attempt, outcome, error))
        return outcome


def _ends_call(result: AttemptOutcome) -> bool:
    if isinstance(result, Failed):
        return not isinstance(result.error, AmbiguousError | LeaseLostError)
    return isinstance(result, Result)
