"""Create, dump and restore a database of each kind, and read its rows with plain SQL."""

import re
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

from pymysql.converters import escape_item

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.store import Store
from postroom.stores.ddl import tables_for
from postroom.stores.mysql import MysqlStore
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from tests.compat import data
from tests.compat.recordings import load, plain, restore_sqlite
from tests.stores.mysql.fixtures import script
from tests.support import mysql
from tests.support.servers import Server

SQLITE = Server("sqlite", "")


@dataclass(frozen=True, kw_only=True)
class Database:
    flavor: str
    store: Store
    clock: ManualClock
    begin: Callable
    dump: Callable[[], str]
    schema: str | None = None

    def application(self, **options):
        """Return an application on the open store; it needs no `async with`."""
        settings = Settings(broker="memory:", **options)
        return Postroom(settings, store=self.store, observers=[])

    def execute(self, sql):
        return execute(self.begin, sql, self.schema)

    def read_rows(self, queries):
        return read_rows(self.begin, queries, self.schema)


def flavor_of(server):
    """MySQL and MariaDB differ, because they get different tables from the same migration."""
    return server.name.partition("-")[0]


def execute(begin, sql, schema=None):
    """Return the rows as dicts. `{}` in the SQL stands before a table's name."""
    with begin() as connection, closing(connection.cursor()) as cursor:
        cursor.execute(sql.format(f"{schema}." if schema else ""))
        if cursor.description is None:
            return []
        columns = [column[0] for column in cursor.description]
        return [dict(zip(columns, row, strict=True)) for row in cursor.fetchall()]


def read_rows(begin, queries, schema=None):
    """Return the rows of each subject's query as JSON values; each must have some."""
    rows = {}
    for subject, query in queries.items():
        rows[subject] = execute(begin, query, schema)
        assert rows[subject], f"there are no {subject}"
    return plain(rows)


def dump_sqlite(path):
    with closing(sqlite3.connect(path)) as connection:
        pragmas = [
            f"PRAGMA {name} = {connection.execute(f'PRAGMA {name}').fetchone()[0]};"
            for name in ("journal_mode", "application_id", "user_version")
        ]
        return "\n".join([*pragmas, *connection.iterdump(), ""])


def _dump_postgresql(url, schema):
    command = ["pg_dump", "--inserts", "--no-owner", "-n", schema, url]
    dump = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout.decode()
    # Comments, psql commands and session settings depend on the version of pg_dump.
    # Strings are kept whole, because they may have empty lines.
    dump = re.sub(r"(?m)^(?:--.*|\\.*|SET .*|)\n|('[^']*')", r"\1", dump)
    return dump.replace(schema, data.SCHEMA)


def _dump_mysql(url):
    def literal(value):
        return f"x'{value.hex()}'" if isinstance(value, bytes) else escape_item(value, "utf8mb4")

    query, lines = partial(mysql.query, url), []
    for (table,) in query("show tables"):
        lines.append(f"{query(f'show create table {table}')[0][1]};")
        columns = [
            row[0]
            for row in query(f"show columns from {table}")
            if "GENERATED" not in row[5].split()
        ]
        names = ", ".join(f"`{column}`" for column in columns)
        rows = [", ".join(map(literal, row)) for row in query(f"select {names} from {table}")]  # noqa: S608
        lines += [f"insert into {table} ({names}) values ({row});" for row in rows]  # noqa: S608
    return "\n".join([*lines, ""])


@contextmanager
def _sqlite(_server, dump, clock):
    with TemporaryDirectory() as folder:
        path = restore_sqlite(dump, Path(folder)) if dump else Path(folder) / "store.db"
        with closing(sqlite3_transactions(path)) as begin:
            yield Database(
                flavor="sqlite",
                store=SqliteStore(path, clock=clock),
                clock=clock,
                begin=begin,
                dump=partial(dump_sqlite, path),
            )


@contextmanager
def _postgresql(server, dump, clock):
    schema = f"compat_{uuid4().hex}"
    begin = partial(data.postgresql_transaction, server.url)
    if dump:
        with begin() as connection:
            connection.execute(load(dump).replace(data.SCHEMA, schema))
    try:
        yield Database(
            flavor="postgresql",
            store=PostgresqlStore(server.url, schema=schema, clock=clock),
            clock=clock,
            begin=begin,
            dump=partial(_dump_postgresql, server.url, schema),
            schema=schema,
        )
    finally:
        execute(begin, f"drop schema if exists {schema} cascade")


@contextmanager
def _mysql(server, dump, clock):
    with mysql.database(server.url) as url:
        if dump:
            script(url, load(dump))
        yield Database(
            flavor=flavor_of(server),
            store=MysqlStore(url, clock=clock),
            clock=clock,
            begin=partial(data.mysql_transaction, url),
            dump=partial(_dump_mysql, url),
        )


def created(server, *, dump=None, now=data.START):
    """Return the context manager of a new database, empty or from a dump; its store is closed."""
    create = {"sqlite": _sqlite, "postgresql": _postgresql, "mysql": _mysql, "mariadb": _mysql}
    return create[flavor_of(server)](server, dump, ManualClock(now))


@asynccontextmanager
async def migrated(server, *, dump=None, now=data.START):
    """Like `created`, but the store is open and has all migrations."""
    with created(server, dump=dump, now=now) as database:
        async with data.opened(database.store):
            await database.store.migrate()
            yield database


def restored(release, subject, server, *, now):
    """Like `migrated`, with the rows that the release has recorded for a subject."""
    return migrated(server, dump=release / f"{flavor_of(server)}-{subject}.sql", now=now)


def upgrade(database, version):
    """Create the tables of an earlier schema version."""
    if database.flavor == "sqlite":
        database.store.path.touch()
    with database.begin() as connection:
        cursor = connection.cursor()

        def fetch(sql):
            cursor.execute(sql)
            return cursor.fetchall() if cursor.description else []

        tables = tables_for(database.store.name, schema=database.schema)
        for step in tables.upgrade(version, fetch, concurrently=False):
            step.run(fetch)
