"""Commit each message's effect together with its inbox row, so that it takes effect once."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, TypeVar

from postroom._tasks import to_its_end
from postroom.chain import caused_by
from postroom.connections import outage
from postroom.connections.commit_guard import Standing, sealed
from postroom.connections.interrupts import discard_if_read_only
from postroom.connections.outages import code_of, read_only
from postroom.consumer.cache import Remembered
from postroom.consumer.executor import Timeout, way_of
from postroom.consumer.failures import reason_of, unusable
from postroom.consumer.handlers import ForMany, Handler
from postroom.consumer.options import Declaration
from postroom.consumer.versions import EarlyError, Versions
from postroom.errors import SettingsError, StoreUnavailable, printable
from postroom.events import Handled, Handling, RolledBack, Warned
from postroom.inbox import Inbox, SeenBefore
from postroom.message import Message
from postroom.observers import Observers
from postroom.statement import Statement
from postroom.store import Kept

T = TypeVar("T")


class AtFault(Exception):
    """A batch transaction failed as a whole; `__cause__` is the error."""

    def __init__(self, place: int) -> None:
        """Record the index of the message to take out: the one at fault, as far as is known."""
        super().__init__(place)
        self.place = place


@dataclass(frozen=True, slots=True)
class Call:
    """A message, and the handler that takes its event."""

    handler: Handler
    event: object
    message: Message
    attempt: int


@dataclass(frozen=True, slots=True)
class Turn:
    """One run of a handler, for one message or for several."""

    place: int
    """The index of the call to take out of the batch if this run fails."""
    messages: Sequence[Message]
    handler: Handler
    event: object
    context: object

    def tied(self) -> AbstractContextManager[None]:
        """Record the message as the cause of the handler's puts, if this run has only one."""
        return caused_by(self.messages[0]) if len(self.messages) == 1 else nullcontext()


def turns(calls: Sequence[Call], contexts: Sequence[object]) -> Iterator[Turn]:
    """Yield the handler runs, preserving the order of each key."""
    for group in _grouped(calls):
        handler = calls[group[0]].handler
        if isinstance(handler, ForMany):
            yield Turn(
                group[len(group) // 2],
                [calls[place].message for place in group],
                handler.together,
                [calls[place].event for place in group],
                [contexts[place] for place in group],
            )
            continue
        for place in group:
            call = calls[place]
            yield Turn(place, [call.message], handler, call.event, contexts[place])


def _grouped(calls: Sequence[Call]) -> list[list[int]]:
    """Return the indexes of the calls, grouped by handler as far as key order allows.

    A message joins its handler's last group, unless a message of its key is in a later group.
    """
    groups: list[list[int]] = []
    of_key: dict[str | None, int] = {}
    of_handler: dict[int, int] = {}
    for place, call in enumerate(calls):
        group = of_handler.get(id(call.handler), -1)
        if group < of_key.get(call.message.key, 0):
            group = of_handler[id(call.handler)] = len(groups)
            groups.append([])
        groups[group].append(place)
        if call.message.key is not None:
            of_key[call.message.key] = group
    return groups


_PROBE = Message(id="postroom-probe", type="postroom.probe", payload=b"")
_COMMITTED = "a handler committed by itself and failed then; what it committed happens again"
_COMMITS = "a handler commits by itself; a crash after that commit loses the rest of its work"
_SERVER_ERRORS = ("XX", "53", "55", "57")
"""SQLSTATE classes that are about the server or a pooler, not about the schema or the grants."""
_MAX_DISCARDS, _DISCARD_SECONDS = 32, 0.5
"""How many read-only connections one probe removes from the pool, and for how long."""
_CLEANUP_SECONDS = 2.0
_LEAVE = "leave the commit to the consumer; for parts that may fail use a savepoint"
_UNKNOWN = "nobody can tell whether a handler that failed had committed by itself: "
_GRANT = "give the consumer the right to delete from its inbox"
_SILENT = (
    "the database of `begin` gave no connection and no answer in time: is its address right, is it "
    "there, and has the pool a connection left?"
)
_UNANSWERED = (
    "the commit was not answered: whether it holds is not known; the message comes again, and has "
    "no effect if it does"
)


class Applied(StrEnum):
    """The result for a message in a committed transaction."""

    NOW = "now"
    """It took effect."""
    BEFORE = "before"
    """It is a duplicate: it had already taken effect or been stored."""
    STORED = "stored"
    """It was stored in the inbox, behind an earlier message of its key."""
    STALE = "stale"
    """It was recorded without an effect: its key already applied the same or a newer version."""


class NotBegunError(Exception):
    """The transaction or its inbox row failed before the handler ran: not the handler's fault."""


class _Undo(Exception):
    """Raised to roll back a successful probe transaction."""


@dataclass(slots=True)
class _Progress:
    """How far a transaction got; the loop can read it while a handler's thread is stuck."""

    started: list[tuple[Standing | None, Sequence[Message]]] = field(default_factory=list)
    place: int = 0
    """The index of the message to take out of the batch if it fails now."""


class Applying:
    """Writes the inbox row and the handler's effect in one transaction from the user's `begin`."""

    def __init__(self, declared: Declaration, versions: Versions, *, observers: Observers) -> None:
        """Use the consumer's `begin`, store and handlers."""
        self._begin = declared.begin
        self._way = way_of(declared)
        self._consumer = declared.name
        self._inbox = Inbox(declared.store, declared.name)
        self._stores_first = declared.mode == "store-first"
        self._versions = versions
        self._observers = observers
        self._store = declared.store
        # Shorter than the inbox relay's timeout, whose error could not name the cause.
        self._patience = declared.lease.total_seconds() / 4
        self._left = Remembered[str, Statement]()
        """By message id: the INSERT of an inbox row that a failed handler may have committed."""
        self._handlers = declared.handlers
        self._timeout = declared.timeout
        self._has_worked = False
        self._warned_of_commit = False
        self.stopping = False
        """Once true, no further handlers are called; it may be set at any time."""

    async def apply(
        self,
        handler: Handler | None,
        event: object,
        message: Message,
        attempt: int | None,
        *,
        in_turn: bool = True,
    ) -> Applied:
        """Commit the effect and the inbox row together, once; without a handler, only the row.

        Unless `in_turn` is true, the message is stored instead if an earlier message of its key is
        stored. Raises the handler's or the commit's error, EarlyError if the previous version is
        missing, or NotBegunError for any other error before the handler ran. In these cases nothing
        is committed.
        """
        progress = _Progress()

        async def work() -> Applied:
            with caused_by(message):
                return await self._apply(
                    handler, event, message, attempt, progress, in_turn=in_turn
                )

        try:
            await self.take_back(message)
        except Exception as error:
            raise NotBegunError from error
        return await self._tracked(self._way.run(work), progress)

    async def take_back(self, message: Message) -> None:
        """Delete the message's inbox row if its handler committed it and then failed.

        Otherwise the retry would look like a duplicate, and the handler's remaining work would be
        lost. Raises during an outage; the next attempt then repeats this step first.
        """
        if (mark := self._left.get(message.id)) is None:
            return
        try:
            if await self.write(self._store.unmark(mark)):
                self._versions.taken_back(message)
                self._warn(_COMMITTED, _LEAVE)
        except Exception as error:
            if outage(error) is not None:
                raise
            if (reason := await self.away()) is not None:
                raise StoreUnavailable(reason) from error
            self._warn(_UNKNOWN + reason_of(error), _GRANT)
        self._left.pop(message.id, None)

    async def apply_all(self, calls: Sequence[Call], *, in_turn: bool = True) -> bool:
        """Commit all effects and inbox rows together.

        Returns False, with nothing done, if `apply` would have skipped any of the handlers. Any
        error is raised as the cause of an AtFault, and nothing is committed.
        """
        progress = _Progress()
        try:
            work = self._way.run(lambda: self._apply_all(calls, in_turn, progress))
            await self._tracked(work, progress)
        except SeenBefore:
            return False
        except BaseException as error:
            raise AtFault(progress.place) from error
        return True

    async def _tracked(self, transaction: Awaitable[T], progress: _Progress) -> T:
        """Await the transaction; on failure, record inbox rows that handlers may have committed."""
        try:
            result = await transaction
        except BaseException:
            exposed: list[Message] = []
            for standing, messages in progress.started:
                for message in messages:
                    if standing is not None and standing.exposed:
                        self._left[message.id] = standing.mark
                        exposed.append(message)
                self._tell(RolledBack, messages)
            task = asyncio.current_task()
            if exposed and (self.stopping or (task is not None and task.cancelling())):
                await to_its_end(self._take_back_before_exit(exposed))
            raise
        self._has_worked = True
        if not self._warned_of_commit and any(one and one.exposed for one, _ in progress.started):
            self._warned_of_commit = True
            self._warn(_COMMITS, _LEAVE)
        return result

    async def _take_back_before_exit(self, messages: Sequence[Message]) -> None:
        """Delete the inbox rows now: the process that gets the redelivery will not know of them."""
        for message in messages:
            try:
                async with asyncio.timeout(_CLEANUP_SECONDS):
                    await self.take_back(message)
            except Exception as error:
                self._warn(
                    f"could not check whether the interrupted handler of message {message.id} had "
                    f"committed by itself: {reason_of(error)}",
                    "if that handler calls commit, check its effect: the message may not run again",
                )
                return

    @asynccontextmanager
    async def _transaction(self) -> AsyncIterator[Any]:
        async with self._way.entered(self._begin()) as connection:
            try:
                yield connection
            except Exception as error:
                await discard_if_read_only(connection, error)
                raise

    async def write(self, statement: Statement) -> int:
        """Run a statement in its own transaction; return the number of affected rows."""

        async def work() -> int:
            async with self._transaction() as connection:
                return await self._way.join(connection).run(statement)

        return await self._way.run(work)

    async def store_messages(self, kept: Sequence[Kept]) -> int:
        """Store messages in the inbox; return how many were new.

        An error other than an outage is caused by the messages: it recurred after a successful
        probe.
        """
        try:
            return await self.write(self._store.keep(kept))
        except Exception as error:
            if outage(error) is not None:
                raise
            if (reason := await self.away()) is not None:
                raise StoreUnavailable(reason) from error
        return await self.write(self._store.keep(kept))

    async def write_each(self, statements: Iterable[Statement]) -> int:
        """Run statements in one transaction, stopping at the first that affects no row.

        Returns the number of statements that affected a row.
        """

        async def work() -> int:
            async with self._transaction() as connection:
                transaction, done = self._way.join(connection), 0
                for statement in statements:
                    if not await transaction.run(statement):
                        break
                    done += 1
                return done

        return await self._way.run(work)

    async def away(self) -> str | None:
        """Return why the database cannot be used now, or None if it can.

        Until the database has worked once, a wrong schema or `begin` raises an error instead.
        """
        try:
            await self._probe()
        except SettingsError:
            raise
        except Exception as error:
            if (reason := outage(error)) is not None:
                return printable(reason)
            if (code_of(error) or "").startswith(_SERVER_ERRORS):
                return reason_of(error)
            if self._has_worked:
                return unusable(self._consumer, error).reason
            raise unusable(self._consumer, error) from error
        self._has_worked = True
        return None

    async def in_time(self, asking: Awaitable[str | None]) -> str | None:
        """Return the result of `asking`, or a reason if the database does not respond in time."""
        try:
            async with asyncio.timeout(self._patience):
                return await asking
        except TimeoutError:
            return _SILENT

    async def _probe(self) -> None:
        """Do the writes that every message needs and roll back; raises the database's errors."""

        async def work() -> None:
            with suppress(_Undo):
                async with self._transaction() as connection:
                    transaction = self._way.join(connection)
                    await self._inbox.mark(transaction, _PROBE.id)
                    if self._stores_first:
                        await self._inbox.keep(transaction, _PROBE)
                    raise _Undo

        # After a failover the whole pool may be read-only, and each try discards one connection.
        deadline = time.monotonic() + _DISCARD_SECONDS
        for remaining in reversed(range(_MAX_DISCARDS)):
            try:
                await self._way.run(work)
                break
            except Exception as error:
                if not (read_only(error) and remaining and time.monotonic() < deadline):
                    raise

    def close(self) -> None:
        """Stop the handler threads, if there are any."""
        self._way.close()

    async def _apply(
        self,
        handler: Handler | None,
        event: object,
        message: Message,
        attempt: int | None,
        progress: _Progress,
        *,
        in_turn: bool,
    ) -> Applied:
        way, begun, handled = self._way, False, False
        try:
            async with self._transaction() as connection:
                self._require_time()
                transaction = way.join(connection)
                key = None if in_turn else message.key
                standing = await self._inbox.mark(transaction, message.id, key=key)
                if standing is None:
                    behind = not in_turn and await self._inbox.keep(transaction, message)
                    return Applied.STORED if behind else Applied.BEFORE
                if not await self._versions.enter(transaction, message):
                    return Applied.STALE
                if handler is None:
                    await self._versions.leave(transaction, message)
                    return Applied.NOW
                begun = True
                turn = Turn(0, [message], handler, event, way.context(connection, message, attempt))
                await self._call(turn, connection, standing, progress)
                await self._versions.leave(transaction, message)
                handled = True
                self._tell(Handled, [message])
        except Exception as error:
            if handled and isinstance(error, OSError):
                raise StoreUnavailable(_UNANSWERED) from error
            if begun or isinstance(error, EarlyError):
                raise
            raise NotBegunError from error
        return Applied.NOW

    async def _apply_all(self, calls: Sequence[Call], in_turn: bool, progress: _Progress) -> None:
        way, mark = self._way, self._inbox.mark_many
        async with self._transaction() as connection:
            self._require_time()
            transaction = way.join(connection)
            async with sealed(transaction) as whole:
                messages = [call.message for call in calls]
                contexts = [way.context(connection, one.message, one.attempt) for one in calls]
                if whole:
                    await mark(transaction, messages, in_turn=in_turn)
                for turn in turns(calls, contexts):
                    standing = None
                    if not whole:
                        # A handler that commits must not commit other messages' inbox rows.
                        standing = await mark(transaction, turn.messages, in_turn=in_turn)
                    progress.place = turn.place
                    with turn.tied():
                        await self._call(turn, connection, standing, progress)
                    # Check now, or the next handler could write outside any transaction.
                    await transaction.require()
                progress.place = len(calls) // 2
                self._tell(Handled, messages)

    async def _call(
        self, turn: Turn, connection: Any, standing: Standing | None, progress: _Progress
    ) -> None:
        """Call the handler within its timeout, and check that it left the transaction open."""
        name, limit = self._handlers.name_and_timeout(turn.messages[0])
        limit = limit or self._timeout
        timeout = None if limit is None else Timeout(name, limit.total_seconds())
        async with self._way.guard(connection, timeout):
            progress.started.append((standing, turn.messages))
            for one in turn.messages:
                self._observers.emit(Handling(consumer=self._consumer, message=one, handler=name))
            with standing or nullcontext():
                await self._way.call(turn.handler, turn.event, turn.context)
            if standing is not None:
                await standing.require()

    def _warn(self, problem: str, cure: str) -> None:
        self._observers.emit(Warned(about=f"consumer {self._consumer}", problem=problem, cure=cure))

    def _require_time(self) -> None:
        """Abort before any write if the consumer began to stop while waiting for a connection."""
        if self.stopping:
            raise StoreUnavailable("the consumer is stopping")

    def _tell(self, event: type[Handled | RolledBack], messages: Sequence[Message]) -> None:
        for message in messages:
            self._observers.emit(event(consumer=self._consumer, message=message))
