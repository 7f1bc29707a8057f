"""Database access for order services and consumers, with PyMySQL."""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any

import pymysql

from postroom.connections import mysql_transactions
from postroom.connections.detect import trusted
from postroom.lab.databases.base import HandlerClient, Rows
from postroom.lab.databases.mysql_client import STATEMENT_TIMEOUT, Hosts, dialect
from postroom.message import Message
from postroom.outbox import SyncOutbox


class PymysqlSession:
    """A PyMySQL connection."""

    def __init__(self, arguments: Mapping[str, Any], outbox: SyncOutbox) -> None:
        """Connect."""
        self._outbox = outbox
        self._connection = _connect(arguments)

    def run(self, sql: str, values: Sequence[object] = ()) -> tuple[Rows, int]:
        """Run a statement; return its rows and the number of affected rows."""
        return _run(self._connection, sql, values)

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the open transaction."""
        (message,) = self._outbox.put(self._connection, event)
        return message

    def close(self) -> None:
        """Disconnect."""
        with suppress(pymysql.Error):
            self._connection.close()


@asynccontextmanager
async def pymysql_handler_client(hosts: Hosts) -> AsyncIterator[HandlerClient]:
    """Provide transactions on the current host."""
    transactions = [
        mysql_transactions(partial(_connect, arguments)) for arguments in hosts.arguments
    ]

    @contextmanager
    def begin() -> Iterator[Any]:
        with hosts.attempt() as index, transactions[index]() as connection:
            yield connection

    try:
        yield HandlerClient("pymysql", trusted(begin), _run)
    finally:
        for one in transactions:
            one.close()


def _connect(arguments: Mapping[str, Any]) -> Any:
    # PyMySQL would load the system's certificates for each connection, which takes 50 ms.
    return pymysql.connect(**arguments, read_timeout=STATEMENT_TIMEOUT, ssl_disabled=True)


def _run(connection: Any, sql: str, values: Sequence[object]) -> tuple[Rows, int]:
    cursor = connection.cursor()
    cursor.execute(dialect(sql), tuple(values) or None)
    return cursor.fetchall(), cursor.rowcount
