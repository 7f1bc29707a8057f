"""The inbox: the first sight of a message, in the transaction of its effect."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    suppress,
)
from functools import partial
from typing import TypeVar

from postroom._arguments import check_arguments, check_run
from postroom._clock import SystemClock
from postroom.connections import (
    AsyncConnection,
    SyncConnection,
    persistently,
    persistently_async,
)
from postroom.connections.at_once import AtOnce, Awaited, at_once
from postroom.connections.control import discard_if_read_only
from postroom.connections.joined import Joined, joined, joined_async
from postroom.connections.standing import Standing, marked, watched
from postroom.connections.unawaited import must_await
from postroom.message import Message
from postroom.statement import Statement
from postroom.store import Kept, Writer
from postroom.whereabouts import driver_of

S = TypeVar("S", bound=SyncConnection)
A = TypeVar("A", bound=AsyncConnection)
C = TypeVar("C")


class SeenBefore(Exception):
    """One of many messages is not new; nobody can tell which."""


class Inbox:
    """Remembers which messages one consumer has seen.

        with engine.begin() as connection:
            with inbox.once(connection, message.id) as first:
                if first:
                    connection.execute(insert(shipments).values(order=order_id))

    The row and the effect are committed together or not at all. Of two parallel copies, one
    waits for the other (or fails as any conflicting transaction does) and is not the first.
    """

    def __init__(self, store: Writer, consumer: str) -> None:
        """Mark messages as seen by this consumer; its name is part of the key, so keep it."""
        check_arguments(Inbox.__init__, ValueError, store=store, consumer=consumer)
        if not consumer or "\0" in consumer:
            raise ValueError("a consumer needs a name, without NUL")
        self._store = store
        self._driver = driver_of(store)
        self._consumer = consumer

    def once(self, connection: SyncConnection, message_id: str) -> AbstractContextManager[bool]:
        """Give True for the block of a message's first sight, and False for that of a copy.

        The block joins the caller's transaction, in a savepoint. If it raises, what it wrote is
        undone, and so is the sight; what the caller wrote before stays, to be committed or not.

        Under REPEATABLE READ and SERIALIZABLE a parallel copy that was quicker shows as a
        serialization failure. No savepoint helps then: run the whole transaction again, or have
        `apply` do it.
        """
        return AtOnce(self._once(joined(connection), message_id))

    def once_async(
        self, connection: AsyncConnection, message_id: str
    ) -> AbstractAsyncContextManager[bool]:
        """Give True for the block of a message's first sight, as `once` does."""
        return self._once(joined_async(connection), message_id)

    @asynccontextmanager
    async def _once(self, transaction: Joined, message_id: str) -> AsyncIterator[bool]:
        await transaction.require(self._driver)
        async with transaction.savepoint():
            yield await self._first(transaction, message_id)

    def apply(
        self,
        begin: Callable[[], AbstractContextManager[S]],
        message_id: str,
        effect: Callable[[S], object],
    ) -> bool:
        """Let the effect happen once, in a transaction of its own; return False for a copy.

        `begin` gives it, as for a `Consumer`, and `effect` is called with the connection. Where
        another transaction got in the way (a deadlock, a serialization failure) all of it is run
        again, up to eight times: what `effect` does outside the database then happens again.
        """

        async def call(connection: S) -> None:
            check_run(effect(connection), "effect", "give a plain function, or use `apply_async`")

        def transaction() -> bool:
            return at_once(self._apply(lambda: Awaited(begin()), joined, message_id, call))

        return persistently(transaction)

    async def apply_async(
        self,
        begin: Callable[[], AbstractAsyncContextManager[A]],
        message_id: str,
        effect: Callable[[A], Awaitable[object]],
    ) -> bool:
        """Let the effect happen once, in a transaction of its own, as `apply` does."""

        async def call(connection: A) -> None:
            check_run(await effect(connection), "effect", "await in it whatever it calls")

        return await persistently_async(
            lambda: self._apply(begin, joined_async, message_id, call), SystemClock()
        )

    async def _apply(
        self,
        begin: Callable[[], AbstractAsyncContextManager[C]],
        join: Callable[[C], Joined],
        message_id: str,
        effect: Callable[[C], Awaitable[object]],
    ) -> bool:
        standing: Standing | None = None
        try:
            async with begin() as connection:
                try:
                    standing = await self.mark(join(connection), message_id)
                except Exception as error:
                    await discard_if_read_only(connection, error)
                    raise
                if standing is None:
                    return False
                with standing:
                    await effect(connection)
                await standing.require()
                return True
        except BaseException:
            if standing is not None and standing.exposed:
                # A committed inbox row would make the retry look like a duplicate.
                with suppress(Exception):
                    async with begin() as connection:
                        await join(connection).run(self._store.unmark(standing.mark))
            raise

    def first(self, connection: SyncConnection, message_id: str) -> bool:
        """Return True if this consumer has not handled the message before, and remember it."""
        return at_once(self._first(joined(connection), message_id))

    @must_await
    async def first_async(self, connection: AsyncConnection, message_id: str) -> bool:
        """Return what `first` does, awaited."""
        return await self._first(joined_async(connection), message_id)

    async def _first(self, transaction: Joined, message_id: str) -> bool:
        await transaction.require(self._driver)
        return await transaction.run(self._marking(message_id)) == 1

    async def mark(
        self, transaction: Joined, message_id: str, *, key: str | None = None
    ) -> Standing | None:
        """Do what `first` does; return None for False.

        Else what tells, after the effect, whether both are still in one transaction. With a key
        also None while an earlier message of that key is stored in this inbox.
        """
        await transaction.require(self._driver)
        again = partial(self._marking, message_id)
        return await marked(transaction, self._marking(message_id, key), again, self._driver)

    async def mark_many(
        self, transaction: Joined, messages: Sequence[Message], *, in_turn: bool = True
    ) -> Standing:
        """Remember them all; return what tells, after the effects, whether all is still there.

        Raises SeenBefore where one of them is not new, and, if they are not `in_turn`, where an
        earlier one of a key is stored in this inbox: the transaction has to be rolled back.
        """
        await transaction.require(self._driver)
        ids = [_known(message.id) for message in messages]
        keys = {} if in_turn else {one.id: one.key for one in messages if one.key is not None}
        mark = self._store.mark_many(self._consumer, ids, keys=keys)
        if await transaction.run(mark) < len(messages):
            raise SeenBefore
        again = partial(self._marking, messages[0].id)
        return await watched(transaction, mark, again, self._driver)

    async def keep(self, transaction: Joined, message: Message) -> bool:
        """Store the message for later; return False if it was handled or stored before."""
        kept = Kept(self._consumer, message)
        return await transaction.run(self._store.keep([kept])) == 1

    def _marking(self, message_id: str, key: str | None = None) -> Statement:
        return self._store.mark(self._consumer, _known(message_id), key=key)


def _known(message_id: str) -> str:
    if not message_id:
        raise ValueError("a missing id is no id: every message without one would be the same")
    if not isinstance(message_id, str):
        raise TypeError(
            f"the id of a message is a text, not {message_id!r}: write {str(message_id)!r}, "
            "the same for every copy"
        )
    return message_id
