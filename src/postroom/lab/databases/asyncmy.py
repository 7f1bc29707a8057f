"""Database access for order services and consumers, with asyncmy."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import cache, partial
from typing import Any

import asyncmy

from postroom.connections import mysql_transactions
from postroom.connections.detect import trusted
from postroom.lab.async_helpers import LoopThread
from postroom.lab.databases.base import HandlerClient, Rows
from postroom.lab.databases.mysql_client import (
    STATEMENT_TIMEOUT,
    Hosts,
    dialect,
)
from postroom.message import Message
from postroom.outbox import Outbox

# asyncmy logs the server's warnings, which would end up among the lab's results.
logging.getLogger("asyncmy").addHandler(logging.NullHandler())  # noqa: TID251


class AsyncmySession:
    """An asyncmy connection on another thread's event loop."""

    def __init__(
        self,
        arguments: Mapping[str, Any],
        outbox: Callable[[], Outbox],
        loop_thread: LoopThread,
        timeout: float,
    ) -> None:
        """Connect; every call times out after `timeout` seconds.

        The outbox is created at the first put, because it needs a database.
        """
        self._outbox = cache(outbox)
        self._loop_thread = loop_thread
        self._timeout = timeout
        self._connection = self._call(_connect(arguments))

    def run(self, sql: str, values: Sequence[object] = ()) -> tuple[Rows, int]:
        """Run a statement; return its rows and the number of affected rows."""
        return self._call(_run(self._connection, sql, values))

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the open transaction."""
        (message,) = self._call(self._outbox().put(self._connection, event))
        return message

    def close(self) -> None:
        """Disconnect."""
        self._call(_close(self._connection))

    def _call[T](self, work: Coroutine[Any, Any, T]) -> T:
        return self._loop_thread.run(asyncio.wait_for(work, self._timeout))


@asynccontextmanager
async def asyncmy_handler_client(hosts: Hosts) -> AsyncIterator[HandlerClient]:
    """Provide transactions on the current host."""
    transactions = [
        mysql_transactions(partial(_connect, {**arguments, "read_timeout": STATEMENT_TIMEOUT}))
        for arguments in hosts.arguments
    ]

    @asynccontextmanager
    async def begin() -> AsyncIterator[Any]:
        with hosts.attempt() as index:
            async with transactions[index]() as connection:
                yield connection

    try:
        yield HandlerClient("asyncmy", trusted(begin), _run)
    finally:
        for one in transactions:
            one.close()


async def _connect(arguments: Mapping[str, Any]) -> Any:
    return await asyncmy.connect(**arguments, allow_public_key_retrieval=True)


async def _run(connection: Any, sql: str, values: Sequence[object]) -> tuple[Rows, int]:
    cursor = connection.cursor()
    await cursor.execute(dialect(sql), tuple(values) or None)
    return await cursor.fetchall(), cursor.rowcount


async def _close(connection: Any) -> None:
    connection.close()
