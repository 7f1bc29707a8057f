"""Read messages and run handlers in the SQLAlchemy transaction that a test will roll back."""

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from sqlalchemy import Connection, Engine, event
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, async_sessionmaker
from sqlalchemy.orm import sessionmaker

from postroom.app import Postroom
from postroom.app.wiring import resources_of
from postroom.connections.sqlalchemy.sessions import INTERNAL
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.message import Entry
from postroom.stores.rows import entry_of_any_client

_ENDS_SAVEPOINT = ("RELEASE", "ROLLBACK")


class JoinedConnection:
    """A test's connection, sync or async, and the rows of one route as it sees them."""

    def __init__(self, app: Postroom, connection: object, route: str) -> None:
        """Raise SettingsError unless the connection is in a transaction."""
        self.is_async = isinstance(connection, AsyncConnection)
        inner = getattr(connection, "sync_connection", connection)
        if not isinstance(inner, Connection) or not inner.in_transaction():
            raise SettingsError(
                "joined() takes the test's SQLAlchemy connection, after connection.begin()"
            )
        self._query = app.store.route_query(route)
        self._app = app
        self._given: Any = connection
        self._connection = inner
        self._last_read: list[Entry] = []

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Bind the session factories of the application and its consumers to the connection."""
        database = resources_of(self._app).database
        factories = [_owner_of_begin(consumer) for consumer in self._app.consumers]
        factories.append(database and database._sessions)  # noqa: SLF001
        options = {"bind": self._given, "join_transaction_mode": "create_savepoint"}
        with ExitStack() as undo:
            for factory in {getattr(each, "session_factory", each) for each in factories}:
                if isinstance(factory, async_sessionmaker if self.is_async else sessionmaker):
                    undo.enter_context(patch.dict(factory.kw, options))
            if self.is_async:
                listener = (self._connection, "after_cursor_execute", self._read_if_changed)
                event.listen(*listener)
                undo.callback(event.remove, *listener)
            yield

    def entries(self) -> list[Entry]:
        """Return the rows in the order of their puts."""
        if not self._connection.in_transaction():
            return []
        return self._last_read if self.is_async else self._read()

    def adapt(self, consumer: Consumer) -> Consumer:
        """Return the consumer with a savepoint in place of each transaction."""
        begin = consumer.begin
        if isinstance(_owner_of_begin(consumer), Engine | AsyncEngine):
            begin = self._async_savepoint if self.is_async else self._savepoint
        # Another connection could not confirm the release of a savepoint.
        return replace(consumer, begin=begin, confirm_commits=False)

    @contextmanager
    def _savepoint(self) -> Iterator[Connection]:
        with self._given.begin_nested():
            yield self._given

    @asynccontextmanager
    async def _async_savepoint(self) -> AsyncIterator[AsyncConnection]:
        async with self._given.begin_nested():
            yield self._given

    def _read_if_changed(self, *arguments: Any) -> None:
        """Read ahead, because the assertions are not awaited and so cannot use the connection."""
        _, _, statement, _, context, _ = arguments
        is_ours = context is not None and context.execution_options.get(INTERNAL)
        if is_ours or statement.startswith(_ENDS_SAVEPOINT):
            self._last_read = self._read()

    def _read(self) -> list[Entry]:
        # On the driver's cursor, so that a test which counts its statements sees none.
        with closing(self._connection.connection.cursor()) as cursor:
            cursor.execute(self._query)
            return [entry_of_any_client(row) for row in cursor.fetchall()]


def _owner_of_begin(consumer: Consumer) -> object:
    return getattr(consumer.begin, "__self__", None)
