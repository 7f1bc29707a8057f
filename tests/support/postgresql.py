"""A schema or a database of its own for a test, and how callers connect to PostgreSQL."""

import atexit
import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, cast
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine

from postroom.stores.postgresql import PostgresqlStore

AWKWARD = 'It\'s "a" schema: %s, {0} {conditions} '
"""A legal name that breaks whatever is put together without quoting."""

_VERSIONS = """
    with members as (
        select objid from pg_depend
        where refclassid = 'pg_namespace'::regclass and refobjid = to_regnamespace(%(path)s)
    ), relations as (
        select objid as oid from members
        union all select indexrelid from pg_index join members on indrelid = objid
    )
    select array(select objid from members order by 1),
        array(select xmin::text from pg_namespace where oid = to_regnamespace(%(path)s)),
        array(
            select concat_ws(' ', oid, xmin, reltuples,
                array(select xmin from pg_attribute where attrelid = c.oid order by attnum),
                array(select xmin from pg_constraint where conrelid = c.oid order by oid),
                array(select xmin from pg_trigger where tgrelid = c.oid order by oid),
                (select xmin from pg_index where indexrelid = c.oid),
                (select xmin from pg_sequence where seqrelid = c.oid))
            from pg_class c where oid = any(array(select oid from relations)) order by oid
        ),
        array(
            select xmin::text from pg_proc
            where oid = any(array(select objid from members)) order by oid
        )
"""
"""The result changes with any DDL in the schema, and when a table is vacuumed or analyzed."""
_RELATIONS = """
    select relkind = 'r', oid, quote_ident(relname) from pg_class
    where relnamespace = %s::regnamespace and relkind in ('r', 'S') and relname <> 'postroom_schema'
"""


@dataclass(frozen=True, slots=True)
class Sandbox:
    """A schema with the tables of Postroom; removed when the test is over."""

    url: str
    schema: str
    watcher: psycopg.Connection[Any]
    """Somebody else's connection: sees only what is committed."""

    @property
    def store(self) -> PostgresqlStore:
        """The store, not opened: a put needs nothing but its SQL."""
        return PostgresqlStore(self.url, schema=self.schema)

    @property
    def path(self) -> str:
        """The search path on which the application finds its own tables."""
        return '"{}"'.format(self.schema.replace('"', '""'))

    @property
    def options(self) -> str:
        """The same as what libpq calls `options`."""
        return "-c search_path=" + self.path.replace("\\", "\\\\").replace(" ", "\\ ")

    def query(self, sql: str, *values: object) -> list[Any]:
        """Ask on the watcher's connection; values are written as `%s`."""
        cursor = self.watcher.execute(cast("Any", sql), values or None)
        return cursor.fetchall() if cursor.description else []

    def engine(self, driver: str, **options: Any) -> sa.Engine:
        """Return an engine on psycopg or psycopg2."""
        return sa.create_engine(
            self._address(driver), connect_args={"options": self.options}, **options
        )

    def async_engine(self, driver: str, **options: Any) -> AsyncEngine:
        """Return an engine on asyncpg or psycopg."""
        return create_async_engine(
            self._address(driver),
            connect_args={"server_settings": {"search_path": self.path}}
            if driver == "asyncpg"
            else {"options": self.options},
            **options,
        )

    def _address(self, driver: str) -> str:
        return self.url.replace("postgresql:", f"postgresql+{driver}:", 1)


@contextmanager
def database(url: str, options: str = "") -> Iterator[str]:
    """Make an empty database on that server; give its address, and remove it at the end."""
    name = f"postroom_{uuid4().hex[:12]}"
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"create database {name} {options}".encode())
        try:
            yield urlsplit(url)._replace(path=f"/{name}").geturl()
        finally:
            connection.execute(f"drop database {name} with (force)".encode())


@contextmanager
def sandbox(url: str, *tables: str) -> Iterator[Sandbox]:
    """Make the schema with these tables beside those of Postroom, and remove it at the end."""
    with _connect(url) as watcher:
        made = Sandbox(url, AWKWARD + uuid4().hex[:8], watcher)
        try:
            _create(made, tables)
            yield made
        finally:
            _drop(made)


@dataclass(frozen=True, slots=True)
class _Reusable:
    """A schema that tests take turns in."""

    schema: str
    state: list[Any]
    """What `_state` returned when it was new."""
    reset: str


_unused: defaultdict[tuple[int, str, tuple[str, ...]], list[_Reusable]] = defaultdict(list)
"""By process id, server and tables."""


@contextmanager
def reused_sandbox(url: str, *tables: str) -> Iterator[Sandbox]:
    """Like `sandbox`, but keep the emptied schema for a later test, unless more than rows changed.

    Creating and dropping the tables takes longer than most tests. The statements of `tables` that
    start with `insert` are repeated for each test. The server's counters, such as those in
    `pg_stat_user_tables`, include the earlier tests.
    """
    unused = _unused[os.getpid(), url, tables]
    kept = unused.pop() if unused else None
    with _connect(url) as watcher:
        made = Sandbox(url, kept.schema if kept else AWKWARD + uuid4().hex[:8], watcher)
        is_reusable = False
        try:
            if kept:
                inserts = [sql for sql in tables if sql.startswith("insert")]
                made.query(";".join([f"set search_path = {made.path}", *inserts]))
            else:
                _create(made, tables)
                kept = _Reusable(made.schema, _state(made), _reset_script(made))
            yield made
            with suppress(psycopg.errors.UndefinedTable, psycopg.errors.InvalidSchemaName):
                if _state(made) == kept.state:
                    made.query(kept.reset)
                    unused.append(kept)
                    is_reusable = True
        finally:
            if not is_reusable:
                _drop(made)


@atexit.register
def _drop_unused() -> None:
    for (pid, url, _), schemas in _unused.items():
        for kept in schemas if pid == os.getpid() else ():
            with suppress(psycopg.OperationalError), _connect(url) as watcher:  # the server ended
                _drop(Sandbox(url, kept.schema, watcher))


def _state(made: Sandbox) -> list[Any]:
    catalog = made.watcher.execute(_VERSIONS, {"path": made.path}).fetchall()
    return catalog + made.query(f"select xmin::text, * from {made.path}.postroom_schema")  # noqa: S608


def _reset_script(made: Sandbox) -> str:
    relations = made.query(_RELATIONS, made.path)
    names = [f"{made.path}.{name}" for is_table, _, name in relations if is_table]
    sequences = [oid for is_table, oid, _ in relations if not is_table]
    # In one statement, the order of the tables does not matter to foreign keys.
    deletes = ", ".join(f"t{n} as (delete from {name})" for n, name in enumerate(names))  # noqa: S608
    # The lock waits for open transactions, as a drop does.
    return f"""
        lock {", ".join(names)};
        with {deletes}
        select setval(seqrelid, seqstart, false) from pg_sequence
        where seqrelid = any(array{sequences}::oid[])
    """  # noqa: S608


def _connect(url: str) -> psycopg.Connection[Any]:
    return psycopg.connect(url, autocommit=True, options="-c client_min_messages=warning")


def _create(made: Sandbox, tables: tuple[str, ...]) -> None:
    for sql in (made.store.schema(), f"set search_path = {made.path}", *tables):
        made.query(sql)


def _drop(made: Sandbox) -> None:
    made.query(f"drop schema if exists {made.path} cascade")
