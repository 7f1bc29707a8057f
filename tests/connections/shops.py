"""Callers with every kind of connection, behind one set of verbs."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from datetime import datetime
from typing import Any

import aiosqlite
import psycopg

from postroom import Inbox, Message, Outbox, SyncOutbox
from postroom.connections import run, run_async
from postroom.store import Writer
from postroom.store.statement import Statement

ORDER = "insert into orders (id) values (:id)"


class SyncShop:
    """A caller with a synchronous connection."""

    watcher: Any
    """Somebody else's connection to the same database."""

    def __init__(
        self,
        connection: Any,
        store: Writer,
        execute: Callable[..., Any],
        *,
        sql: str = ORDER,
        begin: Callable[[], Any] | None = None,
    ) -> None:
        self.connection = connection
        self.outbox = SyncOutbox(store)
        self.store = store
        self._execute = execute
        self._sql = sql
        self._begin = begin or connection.begin

    async def begin(self) -> None:
        """Begin a transaction."""
        self._begin()

    async def order(self, name: str) -> None:
        """Write an order."""
        self._execute(self._sql, {"id": name})

    async def put(self, *events: object, **options: Any) -> Sequence[Message]:
        """Put events into the outbox."""
        return self.outbox.put(self.connection, *events, **options)

    async def cancel(self, *message_ids: str) -> int:
        """Cancel scheduled messages."""
        return self.outbox.cancel(self.connection, *message_ids)

    async def move(self, *message_ids: str, deliver_at: datetime) -> int:
        """Give scheduled messages another time."""
        return self.outbox.move(self.connection, *message_ids, deliver_at=deliver_at)

    async def first(self, consumer: str, message_id: str) -> bool:
        """Ask the inbox."""
        return Inbox(self.store, consumer).first(self.connection, message_id)

    @asynccontextmanager
    async def once(self, consumer: str, message_id: str) -> AsyncIterator[bool]:
        """Begin a block that the inbox knows of."""
        with Inbox(self.store, consumer).once(self.connection, message_id) as first:
            yield first

    async def run(self, statement: Statement) -> int:
        """Run a statement."""
        return run(self.connection, statement)

    async def commit(self) -> None:
        """Commit."""
        self.connection.commit()

    async def rollback(self) -> None:
        """Roll back."""
        self.connection.rollback()

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[None]:
        """Open a savepoint for a block."""
        if hasattr(self.connection, "begin_nested"):
            with self.connection.begin_nested():
                yield
        elif isinstance(self.connection, psycopg.Connection):
            with self.connection.transaction():
                yield
        else:
            with _bare_savepoint(self._execute):
                yield


class AsyncShop:
    """A caller with an asynchronous connection."""

    watcher: Any
    """Somebody else's connection to the same database."""

    def __init__(
        self,
        connection: Any,
        store: Writer,
        execute: Callable[..., Awaitable[Any]],
        *,
        sql: str = ORDER,
        begin: Callable[[], Awaitable[Any]] | None = None,
    ) -> None:
        self.connection = connection
        self.outbox = Outbox(store)
        self.store = store
        self._execute = execute
        self._sql = sql
        self._begin = begin or connection.begin

    async def begin(self) -> None:
        """Begin a transaction."""
        await self._begin()

    async def order(self, name: str) -> None:
        """Write an order."""
        await self._execute(self._sql, {"id": name})

    async def put(self, *events: object, **options: Any) -> Sequence[Message]:
        """Put events into the outbox."""
        return await self.outbox.put(self.connection, *events, **options)

    async def cancel(self, *message_ids: str) -> int:
        """Cancel scheduled messages."""
        return await self.outbox.cancel(self.connection, *message_ids)

    async def move(self, *message_ids: str, deliver_at: datetime) -> int:
        """Give scheduled messages another time."""
        return await self.outbox.move(self.connection, *message_ids, deliver_at=deliver_at)

    async def first(self, consumer: str, message_id: str) -> bool:
        """Ask the inbox."""
        return await Inbox(self.store, consumer).first_async(self.connection, message_id)

    @asynccontextmanager
    async def once(self, consumer: str, message_id: str) -> AsyncIterator[bool]:
        """Begin a block that the inbox knows of."""
        async with Inbox(self.store, consumer).once_async(self.connection, message_id) as first:
            yield first

    async def run(self, statement: Statement) -> int:
        """Run a statement."""
        return await run_async(self.connection, statement)

    async def commit(self) -> None:
        """Commit."""
        await self.connection.commit()

    async def rollback(self) -> None:
        """Roll back."""
        await self.connection.rollback()

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[None]:
        """Open a savepoint for a block."""
        if isinstance(self.connection, aiosqlite.Connection) or hasattr(self.connection, "ping"):
            async with _awaited_savepoint(self._execute):
                yield
        elif hasattr(self.connection, "begin_nested"):
            async with self.connection.begin_nested():
                yield
        else:
            async with self.connection.transaction():
                yield


class AsyncpgShop(AsyncShop):
    """A caller with a connection of asyncpg, whose transactions are objects."""

    async def begin(self) -> None:
        """Begin a transaction."""
        self._transaction = self.connection.transaction()
        await self._transaction.start()

    async def order(self, name: str) -> None:
        """Write an order."""
        await self._execute("insert into orders (id) values ($1)", name)

    async def commit(self) -> None:
        """Commit."""
        await self._transaction.commit()

    async def rollback(self) -> None:
        """Roll back."""
        await self._transaction.rollback()


Shop = SyncShop | AsyncShop


@contextmanager
def _bare_savepoint(execute: Callable[[str], Any]) -> Iterator[None]:
    execute("SAVEPOINT part")
    try:
        yield
    except BaseException:
        execute("ROLLBACK TO part")
        raise
    finally:
        execute("RELEASE SAVEPOINT part")


@asynccontextmanager
async def _awaited_savepoint(execute: Callable[[str], Awaitable[Any]]) -> AsyncIterator[None]:
    await execute("SAVEPOINT part")
    try:
        yield
    except BaseException:
        await execute("ROLLBACK TO part")
        raise
    finally:
        await execute("RELEASE SAVEPOINT part")
