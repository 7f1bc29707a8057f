"""The steps on SQLite. They can be resumed, because `sqlite3` often commits DDL at once."""

import re
import sqlite3
from collections.abc import Iterator

from postroom.errors import OperationError
from postroom.stores.ddl.tables import Fetch, Step, Tables, table_names
from postroom.stores.sql.migrations import record
from postroom.stores.sql.queries import Migration, load_migrations, load_queries

_PACKAGE = "postroom.stores.sqlite"
_NOW = "cast(strftime('%s', 'now') as integer) * 1000000"
_CREATE = re.compile(r"^create (table|index|trigger) ", re.MULTILINE)
_ADD_COLUMN = re.compile(r"alter table (\w+) add column (\w+)")
_FIND_COLUMN = r"select 1 from pragma_table_info('\1') where name = '\2'"


class SqliteTables(Tables):
    """The tables in an SQLite file. The store switches it to WAL mode when it first uses it."""

    def __init__(self, prefix: str) -> None:
        super().__init__("sqlite", prefix, load_migrations(_PACKAGE, prefix))

    def _exists(self, fetch: Fetch, table: str) -> bool:
        name = self._name(table)
        return bool(fetch(f"select 1 from sqlite_master where name = '{name}' collate nocase"))

    def _lock(self, fetch: Fetch) -> None:
        if self._exists(fetch, "schema"):
            fetch(f"update {self._name('schema')} set version = version where 0")

    def _steps(
        self,
        migration: Migration,
        fetch: Fetch | None,
        *,
        concurrently: bool,  # noqa: ARG002 - SQLite cannot build an index concurrently
    ) -> Iterator[Step]:
        for sql in _split(_CREATE.sub(r"create \1 if not exists ", migration.sql)):
            added = _ADD_COLUMN.match(sql)
            if not (added and fetch and fetch(added.expand(_FIND_COLUMN))):
                yield Step(sql)
        if not migration.converts:
            row = record(migration, load_queries(_PACKAGE, self._prefix)["migrated"], now=_NOW)
            yield Step(f"{row} on conflict do nothing")

    def _drop(self, *, force: bool, checked: bool) -> list[Step]:
        if not (force or checked):
            # The `sqlite3` shell goes on after a failed statement.
            raise OperationError(
                "a script for SQLite cannot stop if the outbox has unsent messages",
                fix="run the migration on a connection, or pass force=True to delete them too",
            )
        names = reversed(table_names(self._prefix))
        return [Step(f"drop table if exists {name}") for name in names]


def _split(script: str) -> Iterator[str]:
    statement = ""
    for line in script.splitlines(keepends=True):
        if not line.startswith("--"):
            statement += line
        if sqlite3.complete_statement(statement):
            yield statement.strip().removesuffix(";")
            statement = ""
