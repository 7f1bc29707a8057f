"""Decide what the outcome of an attempt means for the row of a stored message."""

from collections.abc import Sequence
from dataclasses import replace

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom.codecs.revisions import UnknownRevision
from postroom.codecs.unique import DEBOUNCE
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.derived import failure_policy
from postroom.consumer.failure_hooks import hook_id, with_hook
from postroom.consumer.failures import (
    AmbiguousError,
    LeaseLostError,
    pause_reason,
    retry_event,
    skip_event,
)
from postroom.consumer.result import AttemptOutcome, Failed, Locked, Result, Split, Unavailable
from postroom.consumer.stored.gaps import GapScheduler
from postroom.consumer.stored.lanes import Takeovers
from postroom.consumer.stored.peers import Peers
from postroom.consumer.stored.read_ahead import Row
from postroom.consumer.transactions.executor import statement_work
from postroom.consumer.transactions.locks import LockTimeoutError
from postroom.consumer.versions import VersionGapError
from postroom.errors import UnknownType
from postroom.message import Entry, Message
from postroom.message.derived_ids import REPROCESS
from postroom.policies.retry import RetryAfter
from postroom.relay.plan import EXPIRED
from postroom.store import Query, Store
from postroom.store.outcome import Dead, Outcome, Retry, Sent
from postroom.store.tasks import TICK

HANDLED = Sent()
"""The outcome of a committed message. Compare with `is`: its settle must check the server."""
_UNCOUNTED_LOSSES = 2
"""How often a call may lose its lease before that counts; the call itself may be the cause."""
_LOST_AGAIN = (
    "the process lost its lease during each call; a coroutine must not block the event loop, and "
    "on SQLite a call must not hold the write lock, for longer than the lease"
)


class RowOutcomes:
    """Applies the failure policy to stored messages."""

    def __init__(
        self,
        parts: SharedParts,
        store: Store,
        gaps: GapScheduler,
        takeovers: Takeovers,
        peers: Peers,
    ) -> None:
        self._consumer = parts.options.name
        self._store = store
        self._policy = failure_policy(parts.options)
        self._handlers = parts.options.handlers
        self._database = parts.database
        self._attempts = parts.attempts
        self._observers = parts.observers
        self._gaps = gaps
        self._takeovers = takeovers
        self._peers = peers
        self._lease = parts.options.lease
        self._lost_leases = BoundedCache[str, int]()
        """By message id: how often its call was interrupted here; an eviction resets the count."""

    async def of(self, row: Row, attempt: Attempt, result: AttemptOutcome) -> Outcome | Unavailable:
        """Return the row's outcome after an attempt of its own."""
        is_final = isinstance(result, Result) or (
            isinstance(result, Failed)
            and not isinstance(result.error, AmbiguousError | LeaseLostError)
        )
        if attempt.leased is not None and is_final:
            self._attempts.calls.forget_success(row)
        if attempt.is_recovered and result is Result.DONE:
            self._takeovers.note_applied(row)
        outcome: Outcome | Unavailable = HANDLED
        if not isinstance(result, Result):
            outcome = await self._of_unhandled(row.entry, attempt, result)
        if isinstance(outcome, Dead):
            row.final_attempt = attempt
        elif attempt.error is not None:
            attempt.free_error()
        return outcome

    def may_have_hook(self, message: Message) -> bool:
        """Return whether it has a hook, or only another worker can tell."""
        return self._has_hook(message) or self._handlers.lacks_task(message)

    def _has_hook(self, message: Message) -> bool:
        """Return whether the message is a call whose failure runs an `on_failure` hook."""
        if REPROCESS in message.headers:  # it has succeeded, so there is nothing to make up for
            return False
        task = self._handlers.matcher.task_of(message)
        return task is not None and task.hook_type is not None

    async def of_expired(self, row: Row) -> Outcome | Unavailable:
        """Return the outcome of an expired call with a hook; another process may have made it."""
        message = row.entry.message
        if self._handlers.lacks_task(message) and await self._peers.have_handler(message):
            unknown = self._handlers.unknown_type(message)
            return await self._of_failure(row.entry, unknown, may_have_committed=False)
        return await self._give_up(row.entry, EXPIRED, may_have_committed=True)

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
        if dead.wait_reason == "expired":
            self._observers.emit(skip_event(self._consumer, row.entry.message, "expired"))
        if attempt is not None:
            attempt.free_error()

    async def _of_unhandled(
        self, entry: Entry, attempt: Attempt, result: Failed | Locked | Unavailable
    ) -> Outcome | Unavailable:
        if isinstance(result, Unavailable):
            return result
        if isinstance(result, Locked):
            return result.as_retry()
        error = result.error
        if isinstance(error, LeaseLostError) and attempt.scope is not None:
            losses = self._lost_leases.get(entry.message.id, 0) + 1
            self._lost_leases[entry.message.id] = losses
            if losses > _UNCOUNTED_LOSSES:
                error = RetryAfter(error.delay, _LOST_AGAIN)
        return await self._of_failure(entry, error, attempt.may_have_committed)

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
            return await self._after_lock_timeout(messages[0])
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
        policy = self._policy.for_message(message, self._handlers)
        outcome = policy.store(error, attempt)
        if isinstance(error, UnknownType) and isinstance(outcome, Retry):
            revision = error.revision if isinstance(error, UnknownRevision) else 1
            if await self._peers.have_handler(message, revision):
                outcome = replace(outcome, delay=min(outcome.delay, self._lease / 3))
        if isinstance(outcome, Dead):
            return await self._give_up(entry, outcome, may_have_committed=may_have_committed)
        if not isinstance(error, AmbiguousError):
            self._observers.emit(retry_event(self._consumer, message, attempt, outcome, error))
        return outcome

    async def _give_up(
        self, entry: Entry, dead: Dead, *, may_have_committed: bool
    ) -> Outcome | Unavailable:
        """Return the outcome of a message that gets no further attempt, with its hook."""
        message = entry.message
        if dead.blocks and self._frees_key(message):
            dead = replace(dead, blocks=False)
        try:
            # There is no retry to find a committed inbox row, so look before any hook runs.
            if may_have_committed and await self._has_inbox_row(message.id):
                self._observers.emit(events.Duplicate(consumer=self._consumer, message=message))
                return HANDLED
            if self._has_hook(message):
                dead = with_hook(dead, self._consumer, message, await self._next_hook_id(entry))
        except LockTimeoutError:
            return await self._after_lock_timeout(message)
        except Exception as failure:
            return Unavailable(pause_reason(failure))
        self._attempts.failures.forget(message)
        return dead

    def _frees_key(self, message: Message) -> bool:
        """Return whether a hook or a later call stands in for a dead call."""
        task = self._handlers.matcher.task_of(message)
        is_periodic = TICK in message.headers or (task is not None and message.key == task.name)
        return is_periodic or DEBOUNCE in message.headers or self._has_hook(message)

    async def _after_lock_timeout(self, message: Message) -> Retry:
        return (await self._attempts.failures.after_lock_timeout(message)).as_retry()

    async def _next_hook_id(self, call: Entry) -> str:
        """Skip the ids of the hooks from before a replay, or this one would be a duplicate."""
        number = 0
        while True:
            message_id = hook_id(call.message, number)
            # In this order, because a hook's row is deleted after its inbox row is written.
            is_stored = await self._store.find(Query(route=call.route, ids=[message_id]), limit=1)
            if not is_stored and not await self._has_inbox_row(message_id):
                return message_id
            number += 1

    async def _has_inbox_row(self, message_id: str) -> bool:
        """Write the row and roll back, because the store's role may not read the inbox."""
        mark = self._store.mark(self._consumer, message_id)
        return not await self._database.executor.dry_run(statement_work(mark))
