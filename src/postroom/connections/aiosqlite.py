"""Run statements and open transactions on aiosqlite connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from postroom.connections.detect import trusted
from postroom.connections.protocols import AsyncSqliteConnection
from postroom.connections.sqlite import BATCH, BEGIN, CLOSED, NOT_BEGUN
from postroom.errors import NoTransaction
from postroom.process.forks import Forkable, check
from postroom.store.statement import Statement

if TYPE_CHECKING:
    import aiosqlite


async def run(connection: AsyncSqliteConnection, statement: Statement) -> int:
    """Run the statement; SQLite supports `:name` parameters natively."""
    rows = statement.rows
    if len(rows) == 1:
        return (await connection.execute(statement.sql, rows[0])).rowcount
    if not rows:
        return 0
    await connection.execute(f"SAVEPOINT {BATCH}")
    try:
        affected = (await connection.executemany(statement.sql, rows)).rowcount
    except BaseException:
        # Some errors, such as a full disk, have already rolled back the whole transaction.
        if connection.in_transaction:
            await connection.execute(f"ROLLBACK TO {BATCH}")
            await connection.execute(f"RELEASE {BATCH}")
        raise
    await connection.execute(f"RELEASE {BATCH}")
    return affected


async def require(connection: AsyncSqliteConnection) -> None:
    """Raise `NoTransaction` unless a transaction is open."""
    try:
        begun = connection.in_transaction
    except ValueError as error:
        raise NoTransaction(CLOSED) from error
    if not begun:
        advice = NOT_BEGUN.replace(BEGIN, f"await {BEGIN}")
        raise NoTransaction(advice, opening=f"await {BEGIN}")


def aiosqlite_transactions(
    path: str | PathLike[str], **arguments: Any
) -> Callable[[], AbstractAsyncContextManager[aiosqlite.Connection]]:
    """Return a function that opens a transaction on the database file, for `async with`.

    Each `async with begin() as connection:` commits at the end and rolls back on an error. It uses
    BEGIN IMMEDIATE, so that writers wait for the lock at the start instead of midway. Each
    transaction opens and closes its own connection. `arguments` are passed to `aiosqlite.connect`.
    """
    import aiosqlite

    # No connection is cached, but a fork must wait for running transactions.
    file = Forkable(path)
    locks: WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Lock] = WeakKeyDictionary()
    owners: WeakKeyDictionary[asyncio.Lock, asyncio.Task[object] | None] = WeakKeyDictionary()

    @asynccontextmanager
    async def begin() -> AsyncIterator[aiosqlite.Connection]:
        # Writers queue on this lock, which is fairer and faster than SQLite's busy wait. A nested
        # `begin` in one task skips the lock, so it gets SQLite's error instead of a deadlock.
        lock = locks.setdefault(asyncio.get_running_loop(), asyncio.Lock())
        me = asyncio.current_task()
        queued = owners.get(lock) is not me
        if queued:
            await lock.acquire()
            owners[lock] = me
        try:
            with file.using():
                check(path)
                async with transaction() as connection:
                    yield connection
        finally:
            if queued:
                owners[lock] = None
                lock.release()

    @asynccontextmanager
    async def transaction() -> AsyncIterator[aiosqlite.Connection]:
        async with aiosqlite.connect(Path(path), isolation_level=None, **arguments) as connection:
            await connection.execute("BEGIN IMMEDIATE")
            try:
                yield connection
                await connection.execute("COMMIT")
            except BaseException:
                if connection.in_transaction:
                    await connection.execute("ROLLBACK")
                raise

    return trusted(begin)
