"""Manage the connection pool: run short transactions with timeouts, and translate errors."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from postroom._internal.redact import redacted
from postroom._internal.tasks import discard_error, to_its_end
from postroom.connections.failures.outages import too_many_connections
from postroom.errors import SchemaMismatch, StoreError, StoreUnavailable
from postroom.stores.connecting import as_connection_error
from postroom.stores.current_server import CurrentServer
from postroom.stores.passwords import Password
from postroom.stores.postgresql import own_session
from postroom.stores.postgresql.connector import Connector
from postroom.stores.postgresql.errors import (
    CLIENT_ERRORS,
    CONNECT_ERRORS,
    is_connection_lost,
    is_lock_timeout,
    is_read_only,
    is_retryable,
    is_schema_mismatch,
    is_statement_outdated,
    translate,
)
from postroom.stores.postgresql.identity import FormerPrimaryError, identify
from postroom.stores.postgresql.pool import Pool
from postroom.stores.postgresql.stalled_sessions import (
    StalledSessions,
    marker_sql,
    other_roles_hint,
)
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.sql.unsupported_servers import refuse_by_name

type Procedure[T] = Callable[[Transaction], Awaitable[T]]

OLDEST_SERVER = 13
"""The first version with pg_current_xact_id()."""
_TRIES = 5
"""The most tries of a transaction after a deadlock, serialization failure or dead connection."""
_CANCEL_GRACE = 0.2
"""Seconds that a cancelled connection attempt gets to finish; enough for a reachable server."""
_MILLISECOND = timedelta(milliseconds=1)
_AUTOCOMMIT = "autocommit"
_ARRAYS = (
    "select cast($1 as bigint[]), cast($2 as smallint[]), cast($3 as text[]),"
    " cast($4 as bytea[]), cast($5 as boolean[]), cast($6 as integer[])"
)
"""A query with every array type that the store sends."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Patience:
    """The store's timeouts."""

    connect: timedelta = timedelta(seconds=5)
    """For connecting to one host, unless the URL sets `connect_timeout`."""
    statement: timedelta = timedelta(seconds=5)
    """For one statement of a relay; keep it below half of the lease."""
    slow: timedelta = timedelta(seconds=60)
    """For one administrative statement: counting, searching, pruning or migrating."""


class Database:
    """A small connection pool; each connection runs one short transaction at a time.

    Transactions need no session state, so they work behind any pooler, and their statements are
    planned for the table's current state. Only `autocommit` keeps state, where there is no pooler.
    """

    def __init__(
        self,
        dsn: str,
        sql: Mapping[str, str],
        *,
        size: int,
        timeouts: Patience,
        now: Callable[[], int | None],
        password: Password | None = None,
    ) -> None:
        """Configure the pool; opens nothing."""
        self.location = redacted(dsn)
        self._connector = Connector(
            dsn, timeout=timeouts.connect.total_seconds(), password=password
        )
        self.sql = sql
        self._size = size
        self.timeouts = timeouts
        self.now = now
        self._pool: Pool | None = None
        self._sessions: dict[Any, dict[str, Any] | None] = {}
        """The prepared statements of each configured connection; None if it leads to a pooler."""
        self.on_lost: Callable[[], None] = lambda: None
        """Called when a connection ends, because cached state may describe a different server."""
        self.on_new_server: Callable[[], None] = lambda: None
        """Closes the connections outside the pool, which still lead to the previous server."""
        self._current = CurrentServer()
        self.check: Procedure[None] = _unchecked
        """Raises SchemaMismatch unless the tables have the required version."""
        self.checked = False
        """Whether the schema check has passed."""
        self.stalled_sessions = StalledSessions(self.location, timeouts.statement)

    async def open(self) -> None:
        """Connect; idempotent."""
        if self._pool is not None:
            return
        self.checked = False
        self._current = CurrentServer()
        pool = Pool(self._size, self._connect_for_pool, self._close_spare)
        try:
            pool.release(await pool.acquire(self._connector.total_timeout))
        except CLIENT_ERRORS as error:
            raise translate(error, self.location) from error
        self._pool = pool

    async def close(self) -> None:
        """Wait for running work, and disconnect; idempotent."""
        pool, self._pool = self._pool, None
        if pool is None:
            return
        with suppress(*CLIENT_ERRORS):
            async with asyncio.timeout(self.timeouts.statement.total_seconds()):
                await pool.close()

    async def connect(self) -> Any:
        """Return a connection outside the pool."""
        with as_connection_error(unless=CONNECT_ERRORS):
            # For a while after a failover, one name may lead to either server.
            for _ in range(_TRIES - 1):
                with suppress(FormerPrimaryError):
                    return await self._connect_once()
            return await self._connect_once()

    async def _connect_once(self) -> Any:
        # Also covers what asyncpg sends on its own, such as LISTEN and cancel requests.
        timeout = self.timeouts.statement.total_seconds() + 1
        connecting = self._connector.connect(command_timeout=timeout, statement_cache_size=0)
        connection = await _connect(connecting)
        await self._identify(connection)
        return connection

    async def _identify(self, connection: Any) -> None:
        try:
            has_changed = await identify(connection, self._current)
        except BaseException:
            connection.terminate()
            raise
        if has_changed:
            if self._pool is not None:
                self._pool.expire()
            self.on_new_server()

    async def server(self, max_age: float) -> str | None:
        """Return the identity of the server that new connections reach."""
        self.require_open()
        return await self._current.get(max_age, self._try_connection)

    async def _try_connection(self) -> None:
        try:
            (await self.connect()).terminate()
        except CLIENT_ERRORS as error:
            if not too_many_connections(error):
                raise translate(error, self.location) from error
            await self._identify_pooled()

    async def _identify_pooled(self) -> None:
        """An open connection at least shows a failover behind a proxy."""
        try:
            async with self._acquire(self.require_open()) as connection:
                await self._identify(connection)
        except CLIENT_ERRORS as error:
            raise translate(error, self.location) from error

    async def connect_initialized(self) -> Any:
        """Return a connection outside the pool, initialized like a pooled one."""
        connection = await self.connect()
        await _load_array_types(connection)
        return connection

    @asynccontextmanager
    async def dedicated(self, timeout: float | None = None) -> AsyncIterator[Transaction]:
        """Yield a connection outside the pool, with no transaction open; errors stay asyncpg's."""
        connection = await self.connect()
        try:
            seconds = timeout or self.timeouts.statement.total_seconds()
            yield Transaction(connection, self.sql, None, seconds)
        finally:
            connection.terminate()

    def watch(self, connection: Any) -> None:
        """Call `on_lost` when this connection ends."""
        connection.add_termination_listener(self._note_loss)

    def _note_loss(self, connection: Any) -> None:
        self._sessions.pop(connection, None)
        self.on_lost()

    def _close_spare(self, connection: Any) -> None:
        self._sessions.pop(connection, None)
        connection.remove_termination_listener(self._note_loss)
        connection.terminate()

    async def read[T](
        self, procedure: Procedure[T], *, slow: bool = False, checked: bool = True
    ) -> T:
        """Run `procedure` in a read-only READ COMMITTED transaction and return its result."""
        if checked:
            await self._ensure()
        return await self._run("begin-read", procedure, slow=slow)

    async def write[T](
        self, procedure: Procedure[T], *, slow: bool = False, checked: bool = True
    ) -> T:
        """Run `procedure` in a transaction and return its result after the commit.

        A cancelled caller waits for the transaction to end, so the work is done completely or not
        at all. After a deadlock or serialization failure, `procedure` is run again from the start.
        """
        if checked:
            await self._ensure()
        return await to_its_end(self._run("begin-write", procedure, slow=slow))

    async def autocommit[T](self, procedure: Procedure[T]) -> T:
        """Like `write`, but each query is prepared and commits by itself, unless there is a pooler.

        After a lost connection, `procedure` is run again although a query may have committed.
        """
        await self._ensure()
        return await to_its_end(self._run(_AUTOCOMMIT, procedure, slow=False))

    async def query_once(self, query: str, values: Mapping[str, object]) -> Sequence[Any]:
        """Run a query on the server's views, without a schema check or a retry."""
        try:
            return await self._transaction(
                "begin-read", lambda tx: tx.rows(query, **values), self.timeouts.statement
            )
        except _NotBegun as error:
            raise translate(error.cause, self.location) from error.cause
        except CLIENT_ERRORS as error:
            raise translate(error, self.location) from error

    async def _ensure(self) -> None:
        if self._pool is not None and not self.checked:
            await self._run("begin-read", self.check, slow=False)
            self.checked = True

    async def _run[T](self, begin: str, procedure: Procedure[T], *, slow: bool) -> T:
        timeout = self.timeouts.slow if slow else self.timeouts.statement
        for left in reversed(range(_TRIES)):
            try:
                return await self._transaction(begin, procedure, timeout)
            except _NotBegun as error:
                if not left:
                    raise translate(error.cause, self.location) from error.cause
            except CLIENT_ERRORS as error:
                if is_retryable(error) and left:
                    await asyncio.sleep(random.uniform(0.001, 0.02))  # noqa: S311
                    continue
                if is_lock_timeout(error):
                    if await self.stalled_sessions.end(self.query_once) and left:
                        continue
                    raise StoreUnavailable(await self._lock_timeout_reason(error)) from error
                if procedure is self.check:  # `store_error` would rerun the check endlessly
                    raise translate(error, self.location) from error
                raise await self.store_error(error) from error
        raise AssertionError("unreachable")

    async def _lock_timeout_reason(self, error: BaseException) -> str:
        from postroom.stores.postgresql import lock_holders  # noqa: PLC0415 - not for a put

        if (locks := await lock_holders.table_lock_holders(self.query_once)).holders:
            return locks.table_error(self.location)
        return translate(error, self.location).reason + await other_roles_hint(self.query_once)

    async def _transaction[T](self, begin: str, procedure: Procedure[T], timeout: timedelta) -> T:
        seconds = timeout.total_seconds() + 1
        async with self._connection(seconds) as connection:
            if begin == _AUTOCOMMIT:
                prepared = await _repeatable(self._prepared(connection, seconds))
                if prepared is not None:
                    tx = Transaction(connection, self.sql, self.now(), seconds, prepared)
                    return await _repeatable(procedure(tx))
                begin = "begin-write"
            marker = marker_sql(self.sql["mark-transaction"], seconds)
            start = f"{self._begin(begin, timeout)}, {marker}"
            if self._sessions.get(connection) is not None:
                start += "; " + self.sql["restore-session"]
            await _repeatable(connection.execute(start, timeout=seconds))
            result = await procedure(Transaction(connection, self.sql, self.now(), seconds))
            await connection.execute("commit", timeout=seconds)
            return result

    async def _prepared(self, connection: Any, seconds: float) -> dict[str, Any] | None:
        """Return the session's prepared statements, or None behind a pooler."""
        if connection not in self._sessions:
            tx = Transaction(connection, self.sql, None, seconds)
            # In a transaction, or a pooler could separate the query's Parse from its Bind.
            await tx.script("begin")
            is_direct = await own_session.is_direct(tx)
            if is_direct:
                timeout = self.timeouts.statement
                await own_session.configure(tx, timeout, lock_timeout=timeout / 2)
            await tx.script("commit")
            self._sessions[connection] = {} if is_direct else None
        return self._sessions[connection]

    @asynccontextmanager
    async def _connection(self, seconds: float) -> AsyncIterator[Any]:
        """Yield a connection of the pool; on any error, roll back or close it."""
        pool = self.require_open()
        async with self._acquire(pool) as connection:
            try:
                yield connection
            except Exception as error:
                if is_read_only(error):
                    self._connector.rewind()
                if isinstance(error, _NotBegun) or (
                    isinstance(error, CLIENT_ERRORS) and is_connection_lost(error)
                ):
                    pool.expire()
                elif not await _rolled_back(connection, seconds):
                    connection.terminate()
                raise
            except BaseException:
                connection.terminate()
                raise

    @asynccontextmanager
    async def _acquire(self, pool: Pool) -> AsyncIterator[Any]:
        connection = await pool.acquire(self._connector.total_timeout)
        try:
            yield connection
        finally:
            pool.release(connection)

    def require_open(self) -> Pool:
        """Return the pool; raise StoreError unless it is open."""
        if self._pool is None:
            raise StoreError(
                "the store is not open: `async with postroom:` opens it, or await store.open()"
            )
        return self._pool

    async def _connect_for_pool(self) -> Any:
        connection = await self.connect()
        settings = connection.get_settings()
        # CockroachDB announces a PostgreSQL version, and its own in a second setting.
        cockroach_version = getattr(settings, "crdb_version", None)
        if cockroach_version or connection.get_server_version().major < OLDEST_SERVER:
            version = cockroach_version or settings.server_version
            connection.terminate()
            refuse_by_name(version, self.location)
            raise StoreError(
                f"{self.location} runs PostgreSQL {version}, and Postroom needs {OLDEST_SERVER} or "
                "newer: upgrade the server"
            )
        await _load_array_types(connection)
        self.watch(connection)
        return connection

    async def store_error(self, error: BaseException) -> StoreError:
        """Translate the error; first recheck the schema if the error suggests a mismatch."""
        if is_schema_mismatch(error):
            self.checked = False
            try:
                await self._run("begin-read", self.check, slow=False)
            except SchemaMismatch as mismatch:
                return mismatch
        return translate(error, self.location)

    def _begin(self, name: str, timeout: timedelta) -> str:
        statement = timeout // _MILLISECOND
        short = self.timeouts.statement // _MILLISECOND
        return self.sql[name].format(statement=statement, lock=short // 2, idle=short)


class _NotBegun(Exception):
    """The connection was unusable, and the work may start again on another."""

    def __init__(self, cause: BaseException) -> None:
        super().__init__(str(cause))
        self.cause = cause


async def _repeatable[T](work: Awaitable[T]) -> T:
    """Await work that may be repeated; raise `_NotBegun` if it needs a new connection."""
    try:
        return await work
    except TimeoutError:
        raise
    except CLIENT_ERRORS as error:
        is_dead = is_connection_lost(error) and not is_read_only(error)
        if is_dead or is_statement_outdated(error):
            raise _NotBegun(error) from error
        raise


async def _connect(connecting: Awaitable[Any]) -> Any:
    """Connect; if cancelled, leave no connection or task behind.

    Cancelling asyncpg just after the socket connects leaves a future whose exception is never
    retrieved, which asyncio logs. So the attempt gets a moment to finish first.
    """
    attempt = asyncio.ensure_future(connecting)
    attempt.add_done_callback(discard_error)
    try:
        return await asyncio.shield(attempt)
    except asyncio.CancelledError:
        try:
            await asyncio.wait((attempt,), timeout=_CANCEL_GRACE)
        finally:
            attempt.cancel()
        await asyncio.wait((attempt,))
        if not attempt.cancelled() and attempt.exception() is None:
            attempt.result().terminate()
        raise


async def _unchecked(_tx: Transaction) -> None:
    """Skip the schema check."""


async def _load_array_types(connection: Any) -> None:
    """Make a new connection look up the array types, in a separate transaction.

    Before it first sends an array, asyncpg looks up its type and turns JIT off meanwhile. In a
    transaction that already has JIT off, it would stay off for the session. Outside a transaction
    and behind a pooler, it would stay off in another client's session. The rollback undoes its
    setting of the previous value, which would outlast a change of the server's configuration.
    """
    try:
        with as_connection_error(unless=CONNECT_ERRORS):
            await connection.execute("begin")
            await connection.fetch(_ARRAYS, *[None] * _ARRAYS.count("$"))
            await connection.execute("rollback")
    except BaseException:
        connection.terminate()
        raise


async def _rolled_back(connection: Any, seconds: float) -> bool:
    try:
        await connection.execute("rollback", timeout=seconds)
    except CLIENT_ERRORS:
        return False
    return True
