"""Database access for order services and consumers, with psycopg 3."""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import (
    asynccontextmanager,
    contextmanager,
    suppress,
)
from typing import Any, cast

import psycopg
from psycopg_pool import ConnectionPool

from postroom.connections import psycopg_transactions
from postroom.connections.detect import trusted
from postroom.errors import NoTransaction
from postroom.lab.databases.base import HandlerClient, Rows, ShopConnection
from postroom.lab.errors import ConstraintViolation, Unavailable
from postroom.message import Message
from postroom.outbox import SyncOutbox
from postroom.policies.route import Routes
from postroom.store import Writer

CONNECT_TIMEOUT = 3
"""The connect timeout in seconds."""
_POOL_SIZE = 8


class PsycopgConnection(ShopConnection):
    """Writes orders on a psycopg connection."""

    client = "psycopg"

    def __init__(self, url: str, begin: str, store: Writer, routes: Routes) -> None:
        """Connect at the first transaction; `begin` is the SQL that starts one."""
        self._url = url
        self._begin = begin
        self._outbox = SyncOutbox(store, routes=routes)
        self._open: psycopg.Connection | None = None

    def begin(self) -> None:
        """Begin a transaction."""
        with _translated():
            if self._open is None or self._open.closed:
                self._open = psycopg.connect(
                    self._url,
                    autocommit=True,
                    connect_timeout=CONNECT_TIMEOUT,
                    prepare_threshold=None,
                )
            _run(self._open, self._begin)

    def rollback(self) -> None:
        """Roll back any open transaction."""
        connection = self._open
        if connection is not None and not connection.closed:
            with suppress(psycopg.Error):
                connection.rollback()

    def rows(self, sql: str, *values: object) -> Rows:
        """Run a statement; return its rows, if it has any."""
        with _translated():
            return _run(self._connection, sql, values)

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the transaction."""
        with _translated():
            (message,) = self._outbox.put(self._connection, event)
            return message

    def close(self) -> None:
        """Disconnect."""
        if self._open is not None:
            self._open.close()

    @property
    def _connection(self) -> psycopg.Connection:
        if self._open is None:
            raise Unavailable("not connected yet")
        return self._open


@asynccontextmanager
async def psycopg_handler_client(url: str, local: str) -> AsyncIterator[HandlerClient]:
    """Open a pool; the SQL in `local` runs at the start of each transaction."""
    pool = ConnectionPool(
        url,
        min_size=1,
        max_size=_POOL_SIZE,
        timeout=CONNECT_TIMEOUT,
        kwargs={"prepare_threshold": None, "connect_timeout": CONNECT_TIMEOUT},
        open=True,
    )
    transactions = psycopg_transactions(pool)

    @contextmanager
    def begin() -> Iterator[psycopg.Connection]:
        with transactions() as connection:
            _run(connection, local)
            yield connection

    try:
        yield HandlerClient("psycopg", trusted(begin), _run)
    finally:
        pool.close(timeout=CONNECT_TIMEOUT)


def _run(connection: psycopg.Connection, sql: str, values: Sequence[object] = ()) -> Rows:
    # Only a query without parameters may contain several statements.
    text = cast("Any", sql.replace("?", "%s"))
    cursor = connection.execute(text, values) if values else connection.execute(text)
    return cursor.fetchall() if cursor.description else []


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except psycopg.IntegrityError as error:
        raise ConstraintViolation(str(error)) from error
    except (psycopg.OperationalError, psycopg.InterfaceError, psycopg.InternalError) as error:
        raise Unavailable(f"{type(error).__name__}: {error}") from error
    except NoTransaction as error:
        raise Unavailable(error.reason) from error
