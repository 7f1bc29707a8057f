"""The inbox: deduplicate messages by recording their ids in the transaction of their effect."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    suppress,
)
from functools import partial

from postroom._internal.arguments import check_arguments, check_run
from postroom._internal.clock import SystemClock
from postroom.connections import (
    AsyncConnection,
    SyncConnection,
    persistently,
    persistently_async,
)
from postroom.connections.at_once import AtOnce, Awaited, at_once
from postroom.connections.await_check import must_await
from postroom.connections.detect import SUPPRESSED, raises_commit_errors, trusted
from postroom.connections.handlers.commit_guard import (
    CommitGuard,
    guard_transaction,
    mark_and_guard,
)
from postroom.connections.handlers.interrupts import discard_if_wrong_server
from postroom.connections.transaction import JoinedTransaction, join, join_async
from postroom.errors import StoreUnavailable
from postroom.message import Message
from postroom.store import Kept, Writer
from postroom.store.statement import Statement
from postroom.tracing import tracer


class SeenBefore(Exception):
    """At least one message of a batch could not be marked; it is unknown which."""


class Inbox:
    """Records the messages that one consumer has handled, to detect duplicates.

        with engine.begin() as connection:
            with inbox.once(connection, message.id) as first:
                if first:
                    connection.execute(insert(shipments).values(order=order_id))

    The inbox row and the effect are committed atomically. Of two concurrent duplicates, one waits
    for the other, or fails like any conflicting transaction, and is not the first.
    """

    def __init__(self, store: Writer, consumer: str) -> None:
        """Use this consumer's inbox; the name is part of the inbox key, so never change it."""
        check_arguments(Inbox.__init__, ValueError, store=store, consumer=consumer)
        if not consumer or "\0" in consumer:
            raise ValueError("a consumer needs a name, without NUL")
        self._store = store
        self._driver = store.name
        self._consumer = consumer

    def once(self, connection: SyncConnection, message_id: str) -> AbstractContextManager[bool]:
        """Return a context manager that yields True for a new message and False for a duplicate.

        The block runs in a savepoint of the caller's transaction. If it raises, its writes and the
        inbox row are rolled back; the caller's earlier writes remain in the transaction.

        Under REPEATABLE READ and SERIALIZABLE, a concurrent duplicate that commits first causes a
        serialization failure on PostgreSQL, and on MySQL three concurrent copies can deadlock. A
        savepoint cannot recover from either: retry the whole transaction, or use `apply`, which
        does.
        """
        return AtOnce(self._once(join(connection), message_id))

    def once_async(
        self, connection: AsyncConnection, message_id: str
    ) -> AbstractAsyncContextManager[bool]:
        """The async form of `once`."""
        return self._once(join_async(connection), message_id)

    @asynccontextmanager
    async def _once(self, transaction: JoinedTransaction, message_id: str) -> AsyncIterator[bool]:
        await transaction.require(self._driver)
        async with transaction.savepoint():
            yield await self._first(transaction, message_id)

    def apply[S: SyncConnection](
        self,
        begin: Callable[[], AbstractContextManager[S]],
        message_id: str,
        effect: Callable[[S], object],
    ) -> bool:
        """Apply the effect once, in its own transaction; return False for a duplicate.

        `begin` opens the transaction, as for a `Consumer`, and `effect` is called with the
        connection. After a deadlock or serialization failure the whole transaction is retried (at
        most eight tries, and no new one after three seconds), which repeats anything that `effect`
        does outside the database.
        """

        async def call(connection: S) -> None:
            check_run(effect(connection), "effect", "pass a plain function, or use `apply_async`")

        def begin_awaited() -> AbstractAsyncContextManager[S]:
            return Awaited(begin())

        if raises_commit_errors(begin):
            trusted(begin_awaited)

        def transaction() -> bool:
            return at_once(self._apply(begin_awaited, join, message_id, call))

        return persistently(transaction)

    async def apply_async[A: AsyncConnection](
        self,
        begin: Callable[[], AbstractAsyncContextManager[A]],
        message_id: str,
        effect: Callable[[A], Awaitable[object]],
    ) -> bool:
        """The async form of `apply`."""

        async def call(connection: A) -> None:
            check_run(await effect(connection), "effect", "add the missing `await` in it")

        return await persistently_async(
            lambda: self._apply(begin, join_async, message_id, call),
            SystemClock(),
        )

    async def _apply[C](
        self,
        begin: Callable[[], AbstractAsyncContextManager[C]],
        join: Callable[[C], JoinedTransaction],
        message_id: str,
        effect: Callable[[C], Awaitable[object]],
    ) -> bool:
        guard: CommitGuard | None = None
        failure: BaseException | None = None
        try:
            async with begin() as connection:
                try:
                    guard = await self.mark(join(connection), message_id)
                    if guard is None:
                        tracer().duplicate(message_id, self._consumer)
                        return False
                    with guard:
                        await effect(connection)
                    await guard.require()
                except BaseException as error:
                    failure = error
                    if guard is None:
                        await discard_if_wrong_server(connection, error)
                    raise
            if failure is not None:
                raise failure  # noqa: TRY301 - `begin` suppressed it
        except BaseException:
            if guard is not None and guard.exposed:
                # A committed inbox row would make the retry look like a duplicate.
                with suppress(Exception):
                    async with begin() as connection:
                        await join(connection).run(self._store.unmark(guard.mark))
            raise
        if not raises_commit_errors(begin):
            await self._require_marked(begin, join, message_id)
        return True

    async def _require_marked[C](
        self,
        begin: Callable[[], AbstractAsyncContextManager[C]],
        join: Callable[[C], JoinedTransaction],
        message_id: str,
    ) -> None:
        """Raise unless the message's inbox row is committed; changes nothing."""
        async with begin() as connection:
            transaction = join(connection)
            await transaction.require(self._driver)
            async with transaction.savepoint():
                if await transaction.run(self._mark_statement(message_id)):
                    raise StoreUnavailable(SUPPRESSED)
            return
        raise StoreUnavailable(SUPPRESSED)  # `begin` suppressed that error too

    def first(self, connection: SyncConnection, message_id: str) -> bool:
        """Mark the message; return True if this consumer has not handled it before."""
        return at_once(self._first(join(connection), message_id))

    @must_await
    async def first_async(self, connection: AsyncConnection, message_id: str) -> bool:
        """The async form of `first`."""
        return await self._first(join_async(connection), message_id)

    async def _first(self, transaction: JoinedTransaction, message_id: str) -> bool:
        await transaction.require(self._driver)
        first = await transaction.run(self._mark_statement(message_id)) == 1
        if not first:
            tracer().duplicate(message_id, self._consumer)
        return first

    async def mark(
        self, transaction: JoinedTransaction, message_id: str, *, key: str | None = None
    ) -> CommitGuard | None:
        """Mark the message like `first`; return None for a duplicate.

        Otherwise returns a guard that checks, after the effect, that the effect and the inbox row
        are still in one transaction. With `key`, also returns None while an earlier message of that
        key is stored in this inbox.
        """
        await transaction.require(self._driver)
        repeat_insert = partial(self._mark_statement, message_id)
        return await mark_and_guard(
            transaction, self._mark_statement(message_id, key), repeat_insert, self._store
        )

    async def mark_many(
        self, transaction: JoinedTransaction, messages: Sequence[Message], *, in_turn: bool = True
    ) -> CommitGuard:
        """Mark all the messages; return a guard for the transaction, as `mark` does.

        Raises SeenBefore if one of them is a duplicate or, unless `in_turn`, if an earlier message
        of one of their keys is stored in this inbox. The caller must then roll back.
        """
        await transaction.require(self._driver)
        ids = [_checked_id(message.id) for message in messages]
        keys = {} if in_turn else {one.id: one.key for one in messages if one.key is not None}
        mark = self._store.mark_many(self._consumer, ids, keys=keys)
        if await transaction.run(mark) < len(messages):
            raise SeenBefore
        repeat_insert = partial(self._mark_statement, messages[0].id)
        return await guard_transaction(transaction, mark, repeat_insert, self._store)

    async def keep(self, transaction: JoinedTransaction, message: Message) -> bool:
        """Store the message for later; return False if it was handled or stored before."""
        kept = Kept(self._consumer, message)
        return await transaction.run(self._store.keep([kept])) == 1

    def _mark_statement(self, message_id: str, key: str | None = None) -> Statement:
        return self._store.mark(self._consumer, _checked_id(message_id), key=key)


def _checked_id(message_id: str) -> str:
    if not message_id:
        raise ValueError(
            "the message id is missing or empty; all such messages would count as duplicates of "
            "each other"
        )
    if not isinstance(message_id, str):
        raise TypeError(
            f"a message id must be a string, not {message_id!r}: pass {str(message_id)!r}, and the "
            "same for every duplicate"
        )
    return message_id
