"""Write the inbox rows that detect duplicates, and delete those that a failed handler committed.

Invariant: a committed inbox row means that the message has taken its whole effect. A handler that
commits by itself and then fails leaves a row for half an effect, and every retry would be skipped.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, overload

from postroom._internal.cache import BoundedCache
from postroom._internal.tasks import to_its_end
from postroom.connections.handlers.commit_guard import (
    ENDED,
    CommitGuard,
    check_and_guard,
    mark_and_guard,
)
from postroom.connections.transaction import JoinedTransaction
from postroom.consumer.attempts.stopped_messages import StoppedMessages
from postroom.consumer.failures import LeaseLostError, hide_if_sensitive, reason_of, warning
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Result
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.consumer.transactions.executor import Transaction, statement_work
from postroom.consumer.versions import VersionGapError, VersionTracker
from postroom.errors import HandlerTimeout, NoTransaction, StoreUnavailable
from postroom.events import Handling, RolledBack
from postroom.events.observers import Observers
from postroom.inbox import SeenBefore
from postroom.message import Message
from postroom.store.statement import Statement

_CLEANUP_SECONDS = 2.0
_COMMIT_FIX = "leave the commit to the consumer; for parts that may fail use a savepoint"
_COMMIT_UNCONFIRMED = (
    "the database did not confirm the commit, so it may or may not have succeeded; the message is "
    "retried, and skipped as a duplicate if it did"
)


class NotBegunError(Exception):
    """The transaction or its inbox row failed before the handler ran: not the handler's fault."""


@dataclass(slots=True)
class Progress:
    """How far a transaction got; the loop can read it while a handler's thread is stuck."""

    started: list[tuple[CommitGuard | None, Sequence[Message]]] = field(default_factory=list)
    marked: bool = False
    """The inbox row and the version are written, so later errors count as the handler's."""
    handled: bool = False
    """Only the commit is left."""

    def uncommitted_messages(self) -> list[Message]:
        """Return the handled messages, unless a handler may have committed their inbox rows."""
        if any(guard is not None and guard.exposed for guard, _ in self.started):
            return []
        return [message for _, messages in self.started for message in messages]

    def attribute(self, error: BaseException) -> BaseException:
        """Return the error in the form that tells whose fault it is."""
        failure: Exception
        if self.handled and isinstance(error, OSError):
            failure = StoreUnavailable(_COMMIT_UNCONFIRMED)
        elif self.marked or isinstance(error, VersionGapError | LeaseLostError):
            return error
        elif isinstance(error, Exception):
            failure = NotBegunError()
        else:
            return error
        failure.__cause__ = error
        return failure


class _Exposed(NamedTuple):
    """Inbox rows that a failed handler may have committed."""

    mark: Statement
    messages: Sequence[Message]
    reason: str


class Deduplicator:
    """The inbox rows of one consumer."""

    def __init__(
        self,
        options: ConsumerOptions,
        database: ConsumerDatabase,
        versions: VersionTracker,
        observers: Observers,
        dead: StoppedMessages,
    ) -> None:
        self._dead = dead
        self._options = options
        self._database = database
        self._inbox = database.inbox
        self._versions = versions
        self._observers = observers
        self._exposed = BoundedCache[str, _Exposed]()
        """By id, until `unmark` succeeds; an evicted message would be skipped as a duplicate."""
        self._stopped = BoundedCache[str, str]()
        """By id: why a handler must not run again (EndedByHandler); an evicted one is retried."""
        self._committed = BoundedCache[str, None]()
        """Ids that a handler has committed, until reported; an evicted one counts as duplicate."""
        self._repeats_commits = options.errors.get(NoTransaction) == "retry"
        self._warned_of_commit = False

    @overload
    async def mark(
        self, transaction: Transaction, what: Message, *, is_head: bool, may_be_locked: bool
    ) -> CommitGuard | Result: ...

    @overload
    async def mark(
        self, transaction: Transaction, what: list[Message], *, is_head: bool, may_be_locked: bool
    ) -> CommitGuard | None: ...

    async def mark(
        self,
        transaction: Transaction,
        what: Message | list[Message],
        *,
        is_head: bool,
        may_be_locked: bool,
    ) -> CommitGuard | Result | None:
        """Limit the lock wait, insert the inbox rows, and check the server.

        For one message, returns DUPLICATE, STALE or STORED if its handler must not run: unless
        `is_head` is true, it is stored if an earlier message of its key is. For a list, raises
        SeenBefore instead.
        """
        joined = transaction.joined
        first = what[0] if isinstance(what, list) else what
        async with self._database.locks.limited(transaction, first, may_be_locked):
            guard: CommitGuard | Result | None
            if isinstance(what, list):
                guard = await self._insert_rows(joined, what, is_head)
            else:
                guard = await self._insert_row(joined, what, is_head)
        await self._database.fence.require(joined)
        return guard

    async def _insert_row(
        self, joined: JoinedTransaction, message: Message, is_head: bool
    ) -> CommitGuard | Result:
        handlers = self._options.handlers
        key = None if is_head else message.key
        if not is_head and message.id in self._dead.ids and handlers.uses_inbox(message):
            await joined.require(self._options.store.name)
            guard = None  # its dead letter makes it a duplicate
        elif not handlers.skips_inbox or handlers.uses_inbox(message):
            guard = await self._insert_mark(joined, message.id, key)
        else:
            guard = await self._unless_blocked(joined, key)
        if guard is None:
            is_stored = not is_head and await self._inbox.keep(joined, message)
            return Result.STORED if is_stored else Result.DUPLICATE
        if message.version is not None and not await self._versions.check(joined, message):
            return Result.STALE
        return guard

    async def _insert_mark(
        self, joined: JoinedTransaction, message_id: str, key: str | None
    ) -> CommitGuard | None:
        """Insert the inbox row; None if it exists, or if a stored message blocks the key."""
        store = self._options.store
        await joined.require(store.name)
        build = partial(self._inbox._mark_statement, message_id)  # noqa: SLF001 - not for users
        insert = partial(mark_and_guard, joined, repeat_insert=build, store=store)
        return await self._database.fence.mark(joined, build(key), insert)

    async def _insert_rows(
        self, joined: JoinedTransaction, messages: list[Message], is_head: bool
    ) -> CommitGuard | None:
        handlers = self._options.handlers
        dead = self._dead.ids
        if dead and not is_head and any(message.id in dead for message in messages):
            raise SeenBefore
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
        """Guard a transaction without an inbox row; None if a stored message blocks the key."""
        store = self._options.store
        await joined.require(store.name)
        unblocked = store.unblocked(self._options.name, key)
        return await check_and_guard(joined, unblocked, store)

    def note_start(
        self, progress: Progress, guard: CommitGuard | None, messages: Sequence[Message], name: str
    ) -> None:
        """Record that the named handler starts; from now on it could commit the inbox rows."""
        progress.started.append((guard, messages))
        consumer = self._options.name
        for message in messages:
            self._committed.pop(message.id, None)  # it is being reprocessed
            self._observers.emit(Handling(consumer=consumer, message=message, handler=name))

    def note_commit(self, progress: Progress) -> None:
        """Warn once if a handler has committed by itself."""
        for guard, _ in progress.started:
            if guard is not None and guard.exposed and not self._warned_of_commit:
                self._warned_of_commit = True
                self._warn(
                    "a handler commits by itself; a crash after that commit loses the rest of its "
                    "work",
                    _COMMIT_FIX,
                )

    async def note_rollback(self, progress: Progress, error: BaseException) -> None:
        """Record the inbox rows that the handlers of a failed transaction may have committed."""
        consumer = self._options.name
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
            self._observers.emit_each(
                lambda message: RolledBack(consumer=consumer, message=message), messages
            )
        if exposed and (self._database.stopping or is_cancelled()):
            await to_its_end(self._unmark_before_exit(exposed))
        elif isinstance(error, NoTransaction) and progress.started:
            await self._note_own_commit(progress)

    async def _note_own_commit(self, progress: Progress) -> None:
        """Record the messages whose inbox rows and whole effects the last handler has committed."""
        guard, _ = progress.started[-1]
        if guard is None or not guard.ended_by_handler:
            return
        # `unmark` counts only this attempt's rows: after a rollback, a copy may have its own.
        count_own_rows = statement_work(self._options.store.unmark(guard.mark))
        with suppress(Exception):  # only the report depends on it
            async with asyncio.timeout(_CLEANUP_SECONDS):
                if await self._database.executor.dry_run(count_own_rows):
                    messages = (each for _, started in progress.started for each in started)
                    marked = filter(self._options.handlers.uses_inbox, messages)
                    self._committed.update((message.id, None) for message in marked)

    def take_own_commit(self, message: Message) -> bool:
        """Return True, once and with a warning, if a handler has committed the message."""
        if message.id not in self._committed:
            return False
        self._committed.pop(message.id)
        self._warn(f"a handler ended its transaction and returned: {ENDED}", _COMMIT_FIX)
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

    def why_stopped(self, message: Message) -> str | None:
        """Return the error of a handler that committed and then failed, and so gets no retry."""
        return self._stopped.get(message.id)

    def forget(self, message: Message) -> None:
        """Let a replay of the message run, but no further delivery."""
        if self._stopped.pop(message.id, None) is not None:
            self._dead.add(message.id)

    def _stop(self, messages: Sequence[Message], reason: str) -> None:
        if not self._repeats_commits:
            self._stopped.update((message.id, reason) for message in messages)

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

    def _warn(self, problem: str, fix: str) -> None:
        self._observers.emit(warning(self._options.name, problem, fix))


def is_cancelled() -> bool:
    """Return whether this task was cancelled, rather than something that the handler awaited."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
