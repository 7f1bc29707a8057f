"""A shop's database on MySQL or MariaDB, and how each client connects to it."""

import atexit
import inspect
from contextlib import ExitStack, contextmanager, suppress
from functools import cache

import aiomysql
import asyncmy
import pymysql
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from postroom.stores.ddl import LATEST, table_names, tables_for
from postroom.stores.mysql import MysqlStore
from tests.support import servers
from tests.support.mysql import connect_arguments, database
from tests.support.servers import mysql_servers, needed

SERVERS = list(needed(mysql_servers(), "MySQL"))
CLIENTS = ("pymysql", "mysqldb", "asyncmy", "aiomysql")
TABLES = {
    "orders": "id varchar(50) primary key, state varchar(20) default '', version int default 0",
    "effect": "place serial, consumer text, customer text, number int",
    "stock": "article varchar(10) primary key, pieces int not null",
}


def on_servers(kinds, default=(), name=str):
    """Return each kind on each server; `make check` runs only `default` on the first server."""
    return [
        pytest.param(
            (kind, server.values[0]),
            id=f"{name(kind)}-{server.id}",
            marks=[
                *server.marks,
                *([pytest.mark.soak] * (number > 0 or name(kind) not in default)),
            ],
        )
        for number, server in enumerate(SERVERS)
        for kind in kinds
    ]


async def result(value):
    return await value if inspect.isawaitable(value) else value


def _cell(column, value):
    return value.decode() if isinstance(value, bytes) and column != "payload" else value


class MysqlPlace:
    """A database with the tables of Postroom and of the shop."""

    def __init__(self, url, watcher):
        self.url = url
        self.watcher = watcher

    @property
    def store(self):
        return MysqlStore(self.url)

    def query(self, sql, *values):
        """Run a statement on another connection; ids and keys are returned as text."""
        with self.watcher.cursor() as cursor:
            cursor.execute(sql, values or None)
            names = [column[0] for column in cursor.description or ()]
            return [tuple(map(_cell, names, row, strict=True)) for row in cursor.fetchall()]

    def connect(self, client, **options):
        """Return a connection, or an awaitable of one."""
        arguments = connect_arguments(self.url) | options
        if client == "aiomysql":
            return aiomysql.connect(db=arguments.pop("database"), **arguments)
        if client == "asyncmy":
            return asyncmy.connect(**arguments, allow_public_key_retrieval=True)
        return (pymysql if client == "pymysql" else servers.client("MySQLdb")).connect(**arguments)

    def engine(self, driver, **options):
        return sa.create_engine(self.url.replace(":", f"+{driver}:", 1), **options)

    def async_engine(self, driver, **options):
        arguments = {"allow_public_key_retrieval": True} if driver == "asyncmy" else {}
        url = self.url.replace(":", f"+{driver}:", 1)
        return create_async_engine(url, connect_args=arguments, **options)

    def sessions(self, condition="true"):
        """Return the ids of the other sessions in this database."""
        sql = "select id from information_schema.processlist where db = database()"
        return [one for (one,) in self.query(f"{sql} and id <> connection_id() and {condition}")]

    def copies_wait(self, count):
        """Return whether so many sessions wait to insert an inbox row."""
        ((_, waits),) = self.query("show global status like 'Innodb_row_lock_current_waits'")
        return len(self.sessions("info like '%postroom_inbox%'")) == count <= int(waits)

    def kill_sessions(self):
        for session in self.sessions():
            with suppress(pymysql.OperationalError):  # it has just ended
                self.query(f"kill {session}")


@contextmanager
def mysql_place(server):
    """Yield an emptied database; the tests of a process share it, because DDL is slow."""
    place = _created(server.url)
    for table in (*TABLES, *table_names()):
        if table != "postroom_schema":
            place.query(f"delete from {table}")  # noqa: S608
    place.query("insert into stock values ('a', 100), ('b', 100)")
    try:
        yield place
    finally:
        place.kill_sessions()


@cache
def _created(server_url):
    stack = ExitStack()
    atexit.register(stack.close)
    url = stack.enter_context(database(server_url))
    # Without TLS: a killed TLS connection can leave an error in the thread's OpenSSL queue, which
    # Python then raises on a healthy one (python/cpython#148594).
    arguments = connect_arguments(url) | {"autocommit": True, "ssl_disabled": True}
    watcher = stack.enter_context(pymysql.connect(**arguments))
    place = MysqlPlace(url, watcher)
    # Newer Pythons clear `atexit` in a forked child; freeing the stack would drop the database.
    place.cleanup = stack
    for step in tables_for("mysql").upgrade(LATEST):
        place.query(step.sql)
    for name, columns in TABLES.items():
        place.query(f"create table {name} ({columns})")
    return place


async def lose_deadlock(place, execute):
    """Make `execute`, which runs SQL in an open transaction, the victim of a deadlock."""
    await result(execute("update stock set pieces = pieces - 1 where article = 'a'"))
    with rival(place):
        await result(execute("update stock set pieces = pieces - 1 where article = 'b'"))


@contextmanager
def rival(place):
    """Lock the article b and wait for a, in a larger transaction, which InnoDB lets win."""
    with place.connect("pymysql") as other, other.cursor() as cursor:
        cursor.executemany("insert into effect (number) values (%s)", [(n,) for n in range(200)])
        cursor.execute("update stock set pieces = 0 where article = 'b'")
        # Sent without reading the answer. Whichever statement comes second closes the cycle.
        other._execute_command(3, "update stock set pieces = 0 where article = 'a'")
        try:
            yield
        finally:
            other._read_query_result()
            other.rollback()
