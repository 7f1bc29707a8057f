"""Protocols through which the lab writes to and inspects any database."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from inspect import iscoroutinefunction
from typing import Any, Protocol

from postroom.message import Message
from postroom.store import Store

Rows = Sequence[Any]
Write = tuple[str, tuple[object, ...]]
"""A statement with `?` placeholders, and its values."""


class ShopConnection(Protocol):
    """A connection for writing orders, with explicit transaction control.

    SQL uses `?` placeholders. Client errors are translated to `Unavailable` and
    `ConstraintViolation`; the next `begin` reconnects if necessary.
    """

    client: str
    """The name of the client library."""

    def begin(self) -> None:
        """Begin a transaction."""
        ...

    def commit(self) -> None:
        """Commit the transaction."""
        self.rows("COMMIT")

    def rollback(self) -> None:
        """Roll back any open transaction; never raises."""
        ...

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Set a savepoint for the block, and roll back to it if the block raises."""
        self.rows("SAVEPOINT lab_savepoint")
        try:
            yield
        except BaseException:
            self.rows("ROLLBACK TO lab_savepoint")
            self.rows("RELEASE SAVEPOINT lab_savepoint")
            raise
        self.rows("RELEASE SAVEPOINT lab_savepoint")

    def rows(self, sql: str, *values: object) -> Rows:
        """Run a statement; return its rows, if it has any."""
        ...

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the transaction."""
        ...

    def close(self) -> None:
        """Disconnect."""
        ...


@dataclass(frozen=True, slots=True)
class HandlerClient:
    """A consumer's database access, through one client library."""

    client: str
    """The name of the client library."""
    begin: Callable[[], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]
    """The `begin` argument for the consumer."""
    run: Callable[[Any, str, tuple[object, ...]], Any]
    """Runs a statement with its values on a connection."""

    @property
    def is_async(self) -> bool:
        """Whether handlers are coroutine functions."""
        return iscoroutinefunction(self.run)

    def write(self, connection: Any, writes: Sequence[Write]) -> None:
        """Run the statements in the transaction of a synchronous handler."""
        for sql, values in writes:
            self.run(connection, sql, values)

    async def write_async(self, connection: Any, writes: Sequence[Write]) -> None:
        """Run the statements in the transaction of an async handler."""
        for sql, values in writes:
            await self.run(connection, sql, values)


class Database(Protocol):
    """One database of one shop."""

    @property
    def name(self) -> str:
        """The database's name in the shop: `shop`, `shipping` or `billing`."""
        ...

    @property
    def numbered(self) -> str:
        """The SQL type of an auto-incrementing primary key."""
        ...

    def create(self, tables: str, rows: Sequence[Write] = ()) -> None:
        """Create tables and insert rows."""
        ...

    def connect(self, number: int = 0, *, topic: str = ...) -> ShopConnection:
        """Return a connection for writing orders, whose messages go to `topic`.

        `number` selects the client library.
        """
        ...

    def handler_client(self) -> AbstractAsyncContextManager[HandlerClient]:
        """Provide a consumer's database access."""
        ...

    def store(self, *, timeout: timedelta | None = ...) -> Store:
        """Return Postroom's store for this database, not opened; None keeps its own timeouts."""
        ...

    def execute(self, sql: str, *values: object) -> int:
        """Run a statement in a transaction of its own; return how many rows it affected."""
        ...

    def secondary(self) -> Database:
        """Return a database that can be written while a transaction is open in this one."""
        ...

    def read(self, sql: str, *values: object) -> Rows:
        """Return the rows of a query, for verification. Raises Unavailable."""
        ...

    def locked(self) -> AbstractContextManager[None]:
        """Block all writers for the duration of the `with` block."""
        ...

    def remove(self) -> None:
        """Remove what the shop created on the server."""
        ...

    def close(self) -> None:
        """Disconnect; the object remains usable."""
        ...
