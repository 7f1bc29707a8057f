"""A shop database on MySQL or MariaDB."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    closing,
    contextmanager,
    suppress,
)
from datetime import timedelta
from functools import partial
from importlib.util import find_spec
from typing import Any
from urllib.parse import urlsplit

from postroom.lab.async_helpers import LoopThread
from postroom.lab.databases.asyncmy import AsyncmySession, asyncmy_handler_client
from postroom.lab.databases.base import HandlerClient, Rows, ShopConnection, Write
from postroom.lab.databases.mysql_client import (
    HANDLER_SESSION,
    STATEMENT_TIMEOUT,
    WRITER_SESSION,
    Hosts,
    Session,
    translated,
)
from postroom.lab.errors import Unavailable
from postroom.lab.shop import TOPIC, routes
from postroom.message import Message
from postroom.outbox import Outbox, SyncOutbox
from postroom.stores.mysql import MysqlStore, Timeouts

TIMEOUT = timedelta(seconds=1)
_READER_TIMEOUT = 10
"""Seconds for a statement of the lab itself."""


class MysqlConnection(ShopConnection):
    """Writes orders at the server's default isolation level, and reconnects after a failure."""

    def __init__(
        self, client: str, hosts: Hosts, connect: Callable[[Mapping[str, Any]], Session]
    ) -> None:
        """Connect at the first statement."""
        self.client = client
        self._hosts = hosts
        self._connect = connect
        self._session: Session | None = None
        self._in_transaction = False

    def begin(self) -> None:
        """Begin a transaction."""
        self._in_transaction = False
        self.run("BEGIN")
        self._in_transaction = True

    def commit(self) -> None:
        """Commit the transaction."""
        self.run("COMMIT")
        self._in_transaction = False

    def rollback(self) -> None:
        """Roll back any open transaction."""
        if self._in_transaction:
            with suppress(Unavailable):
                self.run("ROLLBACK")
        self._in_transaction = False

    def rows(self, sql: str, *values: object) -> Rows:
        """Run a statement; return its rows, with the store's binary ids and keys as text."""
        return [
            tuple(value.decode() if isinstance(value, bytes) else value for value in row)
            for row in self.run(sql, values)[0]
        ]

    def run(self, sql: str, values: Sequence[object] = ()) -> tuple[Rows, int]:
        """Run a statement; return its rows and the number of affected rows."""
        with self._connected() as session:
            return session.run(sql, values)

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the transaction."""
        with self._connected() as session:
            return session.put(event)

    def close(self) -> None:
        """Disconnect."""
        session, self._session = self._session, None
        if session is not None:
            session.close()

    @contextmanager
    def _connected(self) -> Iterator[Session]:
        if self._session is None and self._in_transaction:
            raise Unavailable("the transaction ended with its connection")
        try:
            with translated():
                if self._session is None:
                    self._session = self._connect(self._hosts.arguments[self._hosts.current])
                yield self._session
        except Unavailable:
            self.close()
            self._hosts.failed(self._hosts.current)
            raise


class MysqlDatabase:
    """One database on a server."""

    numbered = "BIGINT AUTO_INCREMENT PRIMARY KEY"

    def __init__(self, url: str, database: str, *, name: str, loop_thread: LoopThread) -> None:
        """Use this database, or none if it is empty, on the URL's server; do not connect yet."""
        self.name = name
        self._database = database
        self._url = urlsplit(url)._replace(path=f"/{database}").geturl()
        self._loop_thread = loop_thread
        self._reader = self._asyncmy(TOPIC, _READER_TIMEOUT, session=None)

    def create(self, tables: str, rows: Sequence[Write] = ()) -> None:
        """Create tables and insert rows. The database must exist."""
        for sql in filter(str.strip, tables.split(";")):
            self._reader.run(sql)
        for sql, values in rows:
            self._reader.run(sql, values)

    def connect(self, number: int = 0, *, topic: str = TOPIC) -> MysqlConnection:
        """Return a connection for writing orders: PyMySQL for an odd `number`, if installed."""
        if number % 2 and find_spec("pymysql"):
            from postroom.lab.databases.pymysql import PymysqlSession  # noqa: PLC0415 - optional

            outbox = SyncOutbox(self.store(), routes=routes(topic))
            connect = partial(PymysqlSession, outbox=outbox)
            return MysqlConnection("pymysql", self._hosts(WRITER_SESSION), connect)
        return self._asyncmy(topic, STATEMENT_TIMEOUT, session=WRITER_SESSION)

    def handler_client(self) -> AbstractAsyncContextManager[HandlerClient]:
        """Provide a consumer's database access; billing uses PyMySQL if it is installed."""
        hosts = self._hosts(HANDLER_SESSION)
        if self.name == "billing" and find_spec("pymysql"):
            from postroom.lab.databases.pymysql import pymysql_handler_client  # noqa: PLC0415 - optional

            return pymysql_handler_client(hosts)
        return asyncmy_handler_client(hosts)

    def store(self, *, timeout: timedelta | None = TIMEOUT) -> MysqlStore:
        """Return Postroom's store for this database, not opened."""
        if timeout is None:
            return MysqlStore(self._url)
        return MysqlStore(self._url, timeouts=Timeouts(connect=timeout, statement=timeout))

    def execute(self, sql: str, *values: object) -> int:
        """Run a statement in a transaction of its own; return how many rows it affected."""
        with closing(self.connect()) as connection:
            return connection.run(sql, values)[1]

    def secondary(self) -> MysqlDatabase:
        """Return self: the server allows concurrent writers."""
        return self

    def read(self, sql: str, *values: object) -> Rows:
        """Return the rows of a query, for verification; if the connection was lost, retry once."""
        try:
            return self._reader.rows(sql, *values)
        except Unavailable as error:
            if isinstance(error.__cause__, TimeoutError):
                raise
        return self._reader.rows(sql, *values)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Block all writers, but not readers, for the duration of the `with` block."""
        self._reader.run("LOCK TABLES postroom_outbox READ, postroom_inbox READ")
        try:
            yield
        finally:
            self.close()

    def remove(self) -> None:
        """Drop the database and disconnect."""
        try:
            self.read(f"DROP DATABASE IF EXISTS {self._database}")
        finally:
            self.close()

    def close(self) -> None:
        """Disconnect."""
        self._reader.close()

    def _hosts(self, session: str | None) -> Hosts:
        return Hosts(self._url, init_command=session)

    def _asyncmy(self, topic: str, timeout: float, *, session: str | None) -> MysqlConnection:
        connect = partial(
            AsyncmySession,
            outbox=lambda: Outbox(self.store(), routes=routes(topic)),
            loop_thread=self._loop_thread,
            timeout=timeout,
        )
        return MysqlConnection("asyncmy", self._hosts(session), connect)
