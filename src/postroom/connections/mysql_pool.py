"""Open transactions on reused connections of PyMySQL, mysqlclient, asyncmy or aiomysql."""

import asyncio
import inspect
import os
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    suppress,
)
from typing import Any, NamedTuple, cast, overload

from postroom.connections import mysql
from postroom.connections.at_once import AtOnce
from postroom.connections.detect import trusted, unwrapped
from postroom.connections.failures.mysql_errors import LOST
from postroom.connections.failures.outages import mysql_number, wrong_server
from postroom.connections.handlers.session_state import take_change, watch_queries
from postroom.connections.idle import PoolKind, handler_pools
from postroom.connections.protocols import AsyncMysqlConnection, MysqlConnection
from postroom.errors import NoTransaction, SettingsError, StoreUnavailable

_EXAMPLE = "a function that opens a connection, such as `lambda: pymysql.connect(...)`"
_INHERITED: list[Any] = []
"""Connections from before a fork; closing them would end the parent's sessions."""


class _Idle(NamedTuple):
    connection: Any
    pid: int
    loop: asyncio.AbstractEventLoop | None

    def close(self) -> None:
        if self.pid == os.getpid():
            _close(self.connection)
        else:
            _INHERITED.append(self.connection)


class MysqlTransactions[B]:
    """Opens transactions, and keeps as many connections as were in use at one time."""

    def __init__(self, connect: Callable[[], Any]) -> None:
        self._connect = connect
        self._idle: list[_Idle] = []
        weakref.finalize(self, _close_all, self._idle)
        handler_pools.kinds[self] = PoolKind(
            MysqlTransactions._count_idle, MysqlTransactions._close_idle
        )

    def __call__(self) -> B:
        """Return a block that commits at its end, and rolls back on an error."""
        return cast("B", _Block(self._transaction))

    def close(self) -> None:
        """Close the idle connections; new ones are opened on demand."""
        _close_all(self._idle)

    def _count_idle(self) -> int:
        return len(self._idle)

    async def _close_idle(self) -> None:
        self.close()

    @asynccontextmanager
    async def _transaction(self, loop: asyncio.AbstractEventLoop | None) -> AsyncIterator[Any]:
        connection = await self._reuse(loop) or await self._open(loop)
        driver, reusable = unwrapped(connection), False
        try:
            yield connection
            await mysql.require_async(driver)
            await _result(connection.commit())
            reusable = True
        except Exception as error:
            if isinstance(error, NoTransaction) and not mysql.is_open(driver):
                raise StoreUnavailable("the connection to the database was lost") from error
            if not wrong_server(error):  # it would stay on the old primary
                with suppress(Exception):
                    await _result(connection.rollback())
                    reusable = True
            raise
        finally:
            if not take_change(driver) and reusable:
                self._idle.append(_Idle(connection, os.getpid(), loop))
            else:
                _close(connection)

    async def _reuse(self, loop: asyncio.AbstractEventLoop | None) -> Any:
        """Begin on an idle connection that the server has not closed; None if there is none."""
        while True:
            try:
                idle = self._idle.pop()
            except IndexError:
                return None
            if idle.pid != os.getpid() or idle.loop is not loop:
                idle.close()
                continue
            try:
                return await _begin(idle.connection)
            except Exception as error:
                if not (mysql_number(error) in LOST or mysql_number(error) is None):
                    raise

    async def _open(self, loop: asyncio.AbstractEventLoop | None) -> Any:
        connection = self._connect()
        if inspect.isawaitable(connection) and loop is not None:
            connection = await connection
        elif inspect.isawaitable(connection) or loop is not None:
            _close(connection)
            raise SettingsError(
                "mysql_transactions needs PyMySQL or mysqlclient for `with` and plain handlers, "
                "and asyncmy or aiomysql for `async with` and coroutine handlers"
            )
        if not mysql.is_driver(unwrapped(connection)):
            _close(connection)
            raise SettingsError(
                f"mysql_transactions got a {type(connection).__name__}; pass {_EXAMPLE}"
            )
        watch_queries(unwrapped(connection))
        return await _begin(connection)


class _Block:
    """One transaction, for `with` or `async with`: only a connection reveals which is right."""

    def __init__(self, transaction: Callable[[Any], AbstractAsyncContextManager[Any]]) -> None:
        self._transaction = transaction
        self._block: Any = None

    def __enter__(self) -> Any:
        self._block = AtOnce(self._transaction(None))
        return self._block.__enter__()

    def __exit__(self, *details: object) -> object:
        return self._block.__exit__(*details)

    async def __aenter__(self) -> Any:
        self._block = self._transaction(asyncio.get_running_loop())
        return await self._block.__aenter__()

    async def __aexit__(self, *details: object) -> object:
        return await self._block.__aexit__(*details)


@overload
def mysql_transactions[A: AsyncMysqlConnection](
    connect: Callable[[], Awaitable[A]],
) -> MysqlTransactions[AbstractAsyncContextManager[A]]: ...


@overload
def mysql_transactions[C: MysqlConnection](
    connect: Callable[[], C],
) -> MysqlTransactions[AbstractContextManager[C]]: ...


def mysql_transactions(connect: Callable[[], Any]) -> MysqlTransactions[Any]:
    """Return a function that opens a transaction on MySQL or MariaDB.

    `connect` opens a connection of PyMySQL, mysqlclient, asyncmy or aiomysql. Each `with begin() as
    connection:` (`async with` for the last two) commits at the end and rolls back on an error.
    Autocommit is turned off. Later transactions reuse the connections, except lost and read-only
    ones; `close()` closes them.
    """
    if not callable(connect) or mysql.is_driver(connect):
        raise SettingsError(f"mysql_transactions got a {type(connect).__name__}; pass {_EXAMPLE}")
    return trusted(MysqlTransactions(connect))


async def _begin(connection: Any) -> Any:
    try:
        # With autocommit, each write after a swallowed deadlock would commit on its own.
        if connection.get_autocommit():
            await _result(connection.autocommit(False))  # noqa: FBT003 - its name varies
        # With sql_mode=ORACLE, BEGIN opens a block.
        await mysql.steps(unwrapped(connection)).execute("START TRANSACTION", {})
    except BaseException:
        _close(connection)
        raise
    return connection


async def _result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


def _close(connection: Any) -> None:
    with suppress(Exception):  # it may be closed already, or its event loop may be
        connection.close()


def _close_all(idle: list[_Idle]) -> None:
    while idle:
        idle.pop().close()
