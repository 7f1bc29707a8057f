"""The databases of the sweep, each with the errors that its clients raise."""

import asyncio
import shutil
import sqlite3
import threading
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, nullcontext
from copy import copy
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import asyncmy
import asyncpg
import psycopg
import pymysql

from postroom import connections
from postroom.stores.ddl import table_names
from postroom.stores.memory import MemoryStore
from postroom.stores.mysql import MysqlStore
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from tests.support import mysql, postgresql, servers
from tests.sweep.faults import KINDS

_EMPTY = [f"delete from {table}" for table in table_names() if table != "postroom_schema"]  # noqa: S608
_POSTGRESQL_ERRORS = {
    kind: partial(psycopg.errors.lookup(code), f"injected {kind}")
    for kind, code in zip(KINDS, ("08006", "57014", "40P01", "42501"), strict=True)
}


class _Backend(ExitStack):
    def __init__(self):
        super().__init__()
        self._databases = [self]

    def databases(self, count):
        """Return this many separate databases of its kind."""
        while len(self._databases) < count:
            self._databases.append(self.enter_context(type(self)()))
        return self._databases[:count]

    def with_lanes(self, _count):
        return nullcontext()


class Memory(_Backend):
    """The fastest one; unlike the others, its store can work during a handler's transaction."""

    errors = _POSTGRESQL_ERRORS

    def open(self, clock):
        """Return an empty, open store."""
        self.store = MemoryStore(clock=clock)
        self.begin = self.begin_async = self.store.begin
        self._server_numbers = count(1)
        self.replace_server()
        return self.store

    @contextmanager
    def with_lanes(self, count):
        """With fewer lanes, keys share a lane more often, and renewals are cheaper."""
        modules = (
            "store.lane",
            "stores.balancing",
            "stores.memory.leases",
            "consumer.stored.reading",
        )
        with ExitStack() as stack:
            for module in modules:
                stack.enter_context(patch(f"postroom.{module}.LANES", count))
            yield

    def replace_server(self):
        self.store._tables.server = f"server {next(self._server_numbers)}"

    def consumers_with_server(self):
        return set(getattr(self.store._tables, "server_records", ()))

    def back_up(self):
        """Return a function that restores the current contents."""
        tables = vars(self.store._tables)
        copies = {name: copy(table) for name, table in tables.items()}
        return partial(tables.update, copies, locked=set())

    def finish(self):
        pass

    def perform(self, work):
        return work


class _Real(_Backend):
    """Does its I/O on a second event loop, while the first one and its clock stand still."""

    restart_seqs = ()
    """The listener reacts to gaps in the seqs, so each run must begin with the same one."""

    def __enter__(self):
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self.connect()
        self.store = self.new_store()
        self.wait(self.store.open())
        self.wait(self.store.migrate())
        self.finish()
        return self

    def open(self, clock):
        with self.begin() as connection, closing(connection.cursor()) as cursor:
            for sql in (*_EMPTY, *self.restart_seqs):
                cursor.execute(sql)
        self.store = self.new_store(clock=clock)
        self.wait(self.store.open())
        return self.store

    def finish(self):
        self.wait(self.store.close())

    def wait(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(120)

    async def perform(self, work):
        return self.wait(work)


def _sqlite_error(code):
    error = sqlite3.OperationalError(f"injected {code}")
    error.sqlite_errorcode = getattr(sqlite3, f"SQLITE_{code}")
    return error


class Sqlite(_Real):
    restart_seqs = ("delete from sqlite_sequence",)

    def connect(self):
        codes = zip(KINDS, ("IOERR", "INTERRUPT", "BUSY", "AUTH"), strict=True)
        self.errors = {kind: partial(_sqlite_error, code) for kind, code in codes}
        path = Path(self.enter_context(TemporaryDirectory())) / "sweep.db"
        self.new_store = partial(SqliteStore, path)
        self.begin = connections.sqlite3_transactions(path)
        self.begin_async = connections.aiosqlite_transactions(path)
        self._worker_files = Path(f"{path}-postroom_workers")

    def open(self, clock):
        # A worker that was killed in an earlier history has left its counts there.
        shutil.rmtree(self._worker_files, ignore_errors=True)
        return super().open(clock)


class Postgresql(_Real):
    restart_seqs = ("truncate postroom_outbox restart identity",)
    errors = _POSTGRESQL_ERRORS

    def connect(self):
        url = self.enter_context(postgresql.database(servers.postgresql_servers()[0].url))
        self.new_store = partial(PostgresqlStore, url)
        self._sync = self.enter_context(psycopg.connect(url, autocommit=True))
        self._async = self.wait(asyncpg.connect(url))
        self.callback(lambda: self.wait(self._async.close()))

    @contextmanager
    def begin(self):
        with self._sync.transaction():
            yield self._sync

    @asynccontextmanager
    async def begin_async(self):
        async with self._async.transaction():
            yield self._async


class Mysql(_Real):
    restart_seqs = ("truncate postroom_outbox",)

    def connect(self):
        self.errors = {
            kind: partial(pymysql.OperationalError, number, f"injected {kind}")
            for kind, number in zip(KINDS, (2013, 1317, 1213, 1142), strict=True)
        }
        url = self.enter_context(mysql.database(servers.mysql_servers()[0].url))
        arguments = mysql.connect_arguments(url)
        self.new_store = partial(MysqlStore, url)

        async def connect_async():
            return await asyncmy.connect(**arguments)

        self.begin = connections.mysql_transactions(partial(pymysql.connect, **arguments))
        self.begin_async = connections.mysql_transactions(connect_async)


BACKENDS = {"memory": Memory, "sqlite": Sqlite, "postgresql": Postgresql, "mysql": Mysql}
