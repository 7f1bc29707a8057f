"""Fixtures for the MySQL store, and a plain caller that runs its statements."""

from contextlib import ExitStack, asynccontextmanager, contextmanager
from datetime import timedelta
from functools import cache

import asyncmy
import pymysql
import pytest
from pymysql.constants.CLIENT import MULTI_STATEMENTS

from postroom.connections.paramstyle import translate
from postroom.lab.servers import mysql
from postroom.stores.ddl import table_names
from postroom.stores.mysql import MysqlStore, Timeouts
from postroom.testing.clock import ManualClock
from postroom.testing.conformance.stage import Stage, StoreHooks
from tests.support.mysql import connect_arguments, database
from tests.support.servers import missing, mysql_servers, needed

SERVERS = needed(mysql_servers(), "MySQL")
BOTH = needed(mysql_servers(), "MySQL", all_versions=True)
"""For tests of locks and query plans, in which the two servers differ."""
_TABLES = [name for name in table_names() if name != "postroom_schema"]
FLAVOURS = [
    pytest.param(one, marks=[pytest.mark.soak, pytest.mark.server]) for one in ("mysql", "mariadb")
]


def script(url, sql):
    arguments = connect_arguments(url) | {"ssl_disabled": True}  # the handshake is slow
    with (
        pymysql.connect(**arguments, autocommit=True, client_flag=MULTI_STATEMENTS) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(sql)
        while cursor.nextset():
            pass


@pytest.fixture(scope="session")
def empty_tables():
    """Return a function that empties a server's database; creating tables takes far longer."""
    with ExitStack() as stack:

        @cache
        def created(server):
            url = stack.enter_context(database(server.url, "charset latin1"))
            script(url, MysqlStore(url).schema())
            return url

        def emptied(server):
            url = created(server)
            script(url, "".join(f"delete from {name};" for name in _TABLES))
            return url

        yield emptied


class Hooks(StoreHooks):
    """Connects a `Stage` to the database at `url`."""

    url = ""
    overlapping_transactions = True

    def make_store(self, clock, directory=None):  # noqa: ARG002 - no files
        return MysqlStore(self.url, clock=clock)

    def transaction(self, store):  # noqa: ARG002 - the store's URL has no password
        return transaction(self.url)


@asynccontextmanager
async def stage_on(url, **options):
    """Yield an open store on existing tables. A wait for a lock fails after one second."""
    hooks, clock = Hooks(), ManualClock()
    hooks.url = url
    options = {"clock": clock, "timeouts": Timeouts(statement=timedelta(seconds=2)), **options}
    store = MysqlStore(url, **options)
    await store.open()
    try:
        yield Stage(hooks=hooks, store=store, clock=clock)
    finally:
        await store.close()


class Executor:
    """The least that a client must do for `Statement.steps`."""

    def __init__(self, connection):
        self._connection = connection

    async def change(self, sql, values):
        return (await self._execute(sql, values)).rowcount

    async def insert(self, sql, values):
        try:
            return await self.change(sql, values)
        except asyncmy.errors.IntegrityError as error:
            if error.args[0] != 1062:
                raise
            return 0

    async def rows(self, sql, values):
        return await (await self._execute(sql, values)).fetchall()

    async def _execute(self, sql, values):
        cursor = self._connection.cursor()
        await cursor.execute(translate(sql, "pyformat")[0], values)
        return cursor


@asynccontextmanager
async def transaction(url, **options):
    """Yield a function that runs statements, at the server's default isolation level."""
    arguments = connect_arguments(url)
    arguments["password"] = arguments["password"].encode()
    connection = await asyncmy.connect(**arguments, allow_public_key_retrieval=True, **options)
    try:
        yield lambda statement: statement.steps(Executor(connection))
        await connection.commit()
    finally:
        await connection.ensure_closed()


@contextmanager
def own_server(flavour, **options):
    if flavour not in mysql.installed():
        missing(flavour)
    server = mysql.MysqlServer(mysql.installed()[flavour], **options)
    try:
        server.start()
        yield server
    finally:
        server.remove()
