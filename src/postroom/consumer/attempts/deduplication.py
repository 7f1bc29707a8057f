"""Detect duplicates: commit each message's effect together with its inbox row.

The transaction first inserts the message's id into the inbox (`Inbox.mark`). If the id is already
there, the message is a duplicate and its handler is not called.
"""

import asyncio
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, NoReturn, TypeVar

from postroom._internal.cache import BoundedCache
from postroom._internal.call_groups import CallGroups
from postroom._internal.derived_ids import refusing_puts_without_cause
from postroom._internal.observers import Observers
from postroom._internal.tasks import to_its_end
from postroom.connections.commit_guard import (
    CommitGuard,
    EndedByHandler,
    check_and_guard,
    commits_blocked,
)
from postroom.connections.transaction import JoinedTransaction
from postroom.consumer.attempts.admission import Admission, Claim
from postroom.consumer.attempts.invocations import Call, Invocation, invocations
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.failures import LeaseLostError, hide_if_sensitive, reason_of, warning
from postroom.consumer.handlers import Handler
from postroom.consumer.middleware import MiddlewareStack
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Result
from postroom.consumer.transactions.commit_check import NO_BACKLOG, Backlog
from postroom.consumer.transactions.database import ConsumerDatabase, checks_of
from postroom.consumer.transactions.executor import HandlerTransaction, Work
from postroom.consumer.transactions.threads import Timeout
from postroom.consumer.versions import VersionGapError, VersionTracker
from postroom.errors import HandlerTimeout, NoTransaction, StoreUnavailable
from postroom.events import Handled, Handling, RolledBack
from postroom.inbox import SeenBefore
from postroom.message import Message
from postroom.outbox import PreparedPut
from postroom.statement import Statement
from postroom.store import driver_of
from postroom.tracing import NO_SPAN, ProcessSpan

T = TypeVar("T")

_CLEANUP_SECONDS = 2.0
_COMMIT_FIX = "leave the commit to the consumer; for parts that may fail use a savepoint"
_COMMIT_UNCONFIRMED = (
    "the database did not confirm the commit, so it may or may not have succeeded; the message is "
    "retried, and skipped as a duplicate if it did"
)


class NotBegunError(Exception):
    """The transaction or its inbox row failed before the handler ran: not the handler's fault."""


class _MayRun(Exception):
    """Rolls back the check before a call."""


class BatchFailedError(Exception):
    """A batch transaction failed as a whole; `__cause__` is the error."""

    def __init__(self, index: int, messages: Sequence[Message] = ()) -> None:
        """Record the index of the message to take out: the one at fault, as far as is known."""
        super().__init__(index)
        self.index = index
        self.heads = {(message.key or message.id): message for message in messages[::-1]}.values()
        """The first message of each key among those of the last handler call."""


@dataclass(slots=True)
class _Progress:
    """How far a transaction got; the loop can read it while a handler's thread is stuck."""

    started: list[tuple[CommitGuard | None, Sequence[Message]]] = field(default_factory=list)
    index: int = 0
    """The index of the message to take out of the batch if it fails now."""
    marked: bool = False
    """The inbox row and the version are written, so later errors count as the handler's."""
    handled: bool = False
    """Only the commit is left."""

    @property
    def has_exposed_rows(self) -> bool:
        """Whether a handler may have committed its inbox row by itself."""
        return any(guard is not None and guard.exposed for guard, _ in self.started)

    def uncommitted_messages(self) -> list[Message]:
        """Return the handled messages, unless their inbox rows prove nothing about the commit."""
        if self.has_exposed_rows:
            return []
        return [message for _, messages in self.started for message in messages]

    def fail(self, error: Exception) -> NoReturn:
        """Raise the error in the form that tells whose fault it is."""
        if self.handled and isinstance(error, OSError):
            raise StoreUnavailable(_COMMIT_UNCONFIRMED) from error
        if self.marked or isinstance(error, VersionGapError | LeaseLostError):
            raise error
        raise NotBegunError from error


class _Exposed(NamedTuple):
    """Inbox rows that a failed handler may have committed."""

    mark: Statement
    messages: Sequence[Message]
    reason: str


class Deduplicator:
    """Runs a handler unless its message is a duplicate, in one transaction with the inbox row."""

    def __init__(
        self,
        options: ConsumerOptions,
        database: ConsumerDatabase,
        versions: VersionTracker,
        observers: Observers,
    ) -> None:
        self._options = options
        self._database = database
        self._inbox = database.inbox
        self._checks = checks_of(options.store)
        self._versions = versions
        self._observers = observers
        self._middleware = MiddlewareStack(options.name, options.handlers)
        self._exposed = BoundedCache[str, _Exposed]()
        self._repeats_commits = options.failures.errors.get(NoTransaction) == "retry"
        self.stopped = BoundedCache[str, str]()
        """By message id: the failure of a handler that must not run again; see EndedByHandler."""
        self._warned_of_commit = False
        self._has_direct_deliveries = options.mode == "direct" and options.broker is not None
        self._fence = database.fence
        self._lock_wait = database.locks.limited
        self._admit = self._write_row if options.versions is None else self._write_row_and_version

    async def apply(
        self, attempt: Attempt, handler: Handler | None = None, event: object = None
    ) -> Result:
        """Commit the effect and the inbox row together, once; without a handler, only the row.

        Returns DONE, DUPLICATE, STALE, or STORED: unless `is_head` is true, the message is stored
        instead if an earlier message of its key is stored. Raises the handler's or the commit's
        error, VersionGapError if the previous version is missing, or NotBegunError for any other
        error before the handler ran. In these cases nothing is committed.
        """
        progress = _Progress()
        message = attempt.message
        # A peer may have stored it because its row is locked.
        suspect = attempt.suspect or (attempt.is_head and self._has_direct_deliveries)

        async def work(transaction: HandlerTransaction) -> Result:
            self._require_running()
            joined = transaction.joined
            async with self._lock_wait(transaction, message, suspect):
                guard = await self._admit(joined, message, attempt.is_head)
            await self._fence.require(joined)
            if isinstance(guard, Result):
                return guard
            if handler is not None:
                progress.marked = True
                if message.id in self.stopped:
                    raise EndedByHandler(self.stopped[message.id])
                attempt.admission.start()
                context = transaction.context(message, attempt.number, attempt.span)
                invocation = Invocation(0, [message], handler, event, context)
                await self._call(transaction, invocation, guard, progress)
            if self._options.versions is not None:
                await self._versions.wake_successor(joined, message)
            if handler is not None:
                progress.handled = True
                self._observers.emit(Handled(consumer=self._options.name, message=message))
            return Result.DONE

        try:
            if message.id in self._exposed:
                await self.unmark(message)
            return await self._run(work, progress, attempt.span, message, attempt.backlog)
        except Exception as error:
            progress.fail(error)

    async def record_call(self, attempt: Attempt, puts: Sequence[PreparedPut] | None) -> Result:
        """Like `apply`, with the puts of a handler that has run without a transaction.

        Before the handler, `puts` is None: DONE is then rolled back, and means that it may run.
        Raises LeaseLostError unless the claim is still valid. That check needs no lock: it
        follows the inbox row, for which a new owner waits.
        """
        progress = _Progress()
        message = attempt.message
        claim = attempt.claim
        is_head = attempt.is_head or puts is not None

        async def work(transaction: HandlerTransaction) -> Result:
            joined = transaction.joined
            async with self._lock_wait(transaction, message, attempt.suspect):
                result = await self._admit(joined, message, is_head)
            await self._fence.require(joined)
            if isinstance(result, Result):
                return result
            if puts is None:
                self._require_running()
                raise _MayRun
            if claim is not None and claim.is_forgotten():
                raise LeaseLostError
            if claim is not None and not await joined.run(self._checks.owned(claim.lane)):
                raise LeaseLostError
            await self._versions.wake_successor(joined, message)
            progress.marked = bool(puts)
            for prepared in puts:
                await transaction.put(prepared)
            progress.handled = True
            return Result.DONE

        try:
            async with self._database.own_connection:
                return await self._database.run(
                    work, message, attempt.span, lambda: [message] if progress.handled else []
                )
        except _MayRun:
            return Result.DONE
        except Exception as error:
            progress.fail(error)

    async def record_calls(self, store: CallGroups, calls: Sequence[tuple[Message, Claim]]) -> bool:
        """Commit the inbox rows of calls without puts, all or none, fenced as in `record_call`.

        After False, each needs `record_call`, which finds and reports the one at fault.
        """
        messages = [message for message, _ in calls]
        lanes = {claim.lane for _, claim in calls}

        async def work(transaction: HandlerTransaction) -> None:
            await self._mark_all(transaction, messages, is_head=True, suspect=True)
            if any(claim.is_forgotten() for _, claim in calls):
                raise LeaseLostError
            if await transaction.joined.run(store.owned_many(lanes)) != len(lanes):
                raise LeaseLostError

        try:
            async with self._database.own_connection:
                await self._database.run(work, handled=lambda: messages)
        except Exception:
            return False
        return True

    async def _write_row(
        self, joined: JoinedTransaction, message: Message, is_head: bool
    ) -> CommitGuard | Result:
        """Write the inbox row; return a result if the handler must not run."""
        key = None if is_head else message.key
        if self._options.handlers.uses_inbox(message):
            guard = await self._inbox.mark(joined, message.id, key=key)
        else:
            guard = await self._unless_blocked(joined, key)
        if guard is None:
            stored = not is_head and await self._inbox.keep(joined, message)
            return Result.STORED if stored else Result.DUPLICATE
        return guard

    async def _write_row_and_version(
        self, joined: JoinedTransaction, message: Message, is_head: bool
    ) -> CommitGuard | Result:
        guard = await self._write_row(joined, message, is_head)
        if isinstance(guard, Result) or not self._versions.applies_to(message):
            return guard
        return guard if await self._versions.check(joined, message) else Result.STALE

    async def _mark_all(
        self,
        transaction: HandlerTransaction,
        messages: Sequence[Message],
        *,
        is_head: bool,
        suspect: bool,
    ) -> CommitGuard | None:
        async with self._lock_wait(transaction, messages[0], suspect):
            guard = await self._admit_all(messages, is_head, transaction.joined)
        await self._fence.require(transaction.joined)
        return guard

    async def _admit_all(
        self, messages: Sequence[Message], is_head: bool, joined: JoinedTransaction
    ) -> CommitGuard | None:
        """Write the inbox rows; raise SeenBefore if any of the handlers must not run."""
        handlers = self._options.handlers
        guard = None
        if handlers.skips_inbox:
            keys = (message.key for message in messages if not handlers.uses_inbox(message))
            for key in dict.fromkeys(None if is_head else key for key in keys):
                guard = await self._unless_blocked(joined, key)
                if guard is None:
                    raise SeenBefore
            messages = list(filter(handlers.uses_inbox, messages))
        return await self._inbox.mark_many(joined, messages, in_turn=is_head) if messages else guard

    async def _unless_blocked(
        self, joined: JoinedTransaction, key: str | None
    ) -> CommitGuard | None:
        store = self._options.store
        await joined.require(driver_of(store))
        return await check_and_guard(joined, self._checks.unblocked(self._options.name, key), store)

    async def apply_batch(
        self,
        calls: Sequence[Call],
        *,
        admission: Admission,
        is_head: bool,
        suspect: bool,
        span: ProcessSpan,
        spans: Sequence[ProcessSpan],
    ) -> bool:
        """Commit all effects and inbox rows together.

        Returns False, with nothing done, if `apply` would have skipped any of the handlers. Any
        error is raised as the cause of a BatchFailedError, and nothing is committed. `span` is the
        batch's span, and `spans` has one for each call.
        """
        progress = _Progress()
        stored = is_head and self._options.mode != "broker"
        mark = partial(self._mark_all, is_head=is_head, suspect=suspect or stored)

        async def work(transaction: HandlerTransaction) -> None:
            self._require_running()
            joined = transaction.joined
            async with commits_blocked(joined) as blocked:
                messages = [call.message for call in calls]
                contexts = [
                    transaction.context(call.message, call.attempt, own)
                    for call, own in zip(calls, spans, strict=True)
                ]
                if blocked:
                    await mark(transaction, messages)
                for invocation in invocations(calls, contexts):
                    guard = None
                    if not blocked:
                        # A handler that commits must not commit other messages' inbox rows.
                        guard = await mark(transaction, invocation.messages)
                    if not progress.started:  # a batch that has begun finishes
                        admission.start()
                    progress.index = invocation.index
                    # A run for several messages stays in the batch's span.
                    own = spans[invocation.index] if len(invocation.messages) == 1 else NO_SPAN
                    with (
                        refusing_puts_without_cause(),
                        invocation.as_cause(transaction.scope),
                        own.current(),
                    ):
                        await self._call(transaction, invocation, guard, progress)
                    # Check now, or the next handler could write outside any transaction.
                    await joined.require()
                progress.index = len(calls) // 2
                self._emit(Handled, messages)

        try:
            await self._run(work, progress, span)
        except SeenBefore:
            return False
        except BaseException as error:
            called = progress.started[-1][1] if progress.started else ()
            raise BatchFailedError(progress.index, called) from error
        return True

    async def unmark(self, message: Message) -> None:
        """Delete the message's inbox row if its handler committed it and then failed.

        Otherwise the message would count as handled, and the handler's remaining work would be
        lost. Raises during an outage; the next attempt then repeats this step first.
        """
        exposed = self._exposed.get(message.id)
        if exposed is None:
            return
        try:
            if await self._database.write(self._options.store.unmark(exposed.mark)):
                for unmarked in exposed.messages:
                    self._versions.unmarked(unmarked)
                self._stop(exposed.messages, exposed.reason)
                self._warn(
                    f"the handler of message {message.id} committed by itself and then failed; a "
                    "retry repeats what it committed",
                    _COMMIT_FIX,
                )
        except Exception as error:
            await self._database.raise_if_outage(error)
            self._warn(
                "could not check whether a failed handler had committed by itself: "
                + reason_of(error),
                "grant the consumer DELETE on the inbox table",
            )
        self._exposed.pop(message.id, None)

    def _stop(self, messages: Sequence[Message], reason: str) -> None:
        if not self._repeats_commits:
            self.stopped.update((message.id, reason) for message in messages)

    async def _run(
        self,
        work: Work[T],
        progress: _Progress,
        span: ProcessSpan,
        cause: Message | None = None,
        backlog: Backlog = NO_BACKLOG,
    ) -> T:
        """Run the transaction; on failure, record inbox rows that handlers may have committed."""
        try:
            result = await self._database.run(
                work, cause, span, progress.uncommitted_messages, backlog
            )
        except BaseException as error:
            exposed: list[Message] = []
            is_interrupted = isinstance(error, HandlerTimeout | asyncio.CancelledError)
            hide_if_sensitive(error, (each for _, started in progress.started for each in started))
            for guard, messages in progress.started:
                if guard is not None and guard.exposed:
                    rows = _Exposed(guard.mark, messages, reason_of(error))
                    self._exposed.update((message.id, rows) for message in messages)
                    exposed += messages
                elif guard is not None and guard.may_have_committed and not is_interrupted:
                    self._stop(messages, reason_of(error))
                self._emit(RolledBack, messages)
            if exposed and (self._database.stopping or is_cancelled()):
                await to_its_end(self._unmark_before_exit(exposed))
            raise
        if not self._warned_of_commit and progress.has_exposed_rows:
            self._warned_of_commit = True
            self._warn(
                "a handler commits by itself; a crash after that commit loses the rest of its work",
                _COMMIT_FIX,
            )
        return result

    async def _call(
        self,
        transaction: HandlerTransaction,
        invocation: Invocation,
        guard: CommitGuard | None,
        progress: _Progress,
    ) -> None:
        """Call the handler within its timeout, and check that it left the transaction open."""
        options = self._options
        messages = invocation.messages
        name, limit = options.handlers.name_and_timeout(messages[0])
        limit = limit or options.timeout
        timeout = None if limit is None else Timeout(name, limit.total_seconds())
        async with transaction.interruptible(timeout):
            progress.started.append((guard, messages))
            for message in messages:
                self._observers.emit(Handling(consumer=options.name, message=message, handler=name))
            handler = self._middleware.around(invocation.handler)
            try:
                with guard or nullcontext():
                    await transaction.call(handler, invocation.event, invocation.context)
            except Exception as error:
                if guard is not None:
                    await guard.note_failure(error)
                raise
            if guard is not None:
                await guard.require()

    async def _unmark_before_exit(self, messages: Sequence[Message]) -> None:
        """Delete the inbox rows now: the process that gets the redelivery will not know of them."""
        for message in messages:
            try:
                async with asyncio.timeout(_CLEANUP_SECONDS):
                    await self.unmark(message)
            except Exception as error:
                self._warn(
                    f"could not check whether the interrupted handler of message {message.id} had "
                    f"committed by itself: {reason_of(error)}",
                    "if that handler calls commit, check its effect: the message may not run again",
                )
                return

    def _require_running(self) -> None:
        """Abort before any write if the consumer began to stop while waiting for a connection."""
        if self._database.stopping:
            raise StoreUnavailable("the consumer is stopping")

    def _warn(self, problem: str, fix: str) -> None:
        self._observers.emit(warning(self._options.name, problem, fix))

    def _emit(self, event: type[Handled | RolledBack], messages: Sequence[Message]) -> None:
        name = self._options.name
        self._observers.emit_each(lambda message: event(consumer=name, message=message), messages)


def is_cancelled() -> bool:
    """Return whether this task was cancelled, rather than something that the handler awaited."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
