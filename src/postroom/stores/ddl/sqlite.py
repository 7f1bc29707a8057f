"""The steps on SQLite. Each can be repeated, because `sqlite3` often commits DDL at once."""

import re
import sqlite3
from collections.abc import Iterator, Sequence

from postroom.errors import OperationError
from postroom.stores.ddl.tables import Fetch, Step, Tables, table_names
from postroom.stores.sql.migrations import record
from postroom.stores.sql.queries import Migration, load_migrations, load_queries

_PACKAGE = "postroom.stores.sqlite"
_NOW = "cast(strftime('%s', 'now') as integer) * 1000000"
_CREATE = re.compile(r"^create (table|index) ", re.MULTILINE)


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

    def _upgrade(
        self,
        pending: Sequence[Migration],
        fetch: Fetch | None,  # noqa: ARG002
        *,
        concurrently: bool,  # noqa: ARG002 - SQLite cannot build an index concurrently
    ) -> list[Step]:
        migrated = load_queries(_PACKAGE, self._prefix)["migrated"]
        steps: list[Step] = []
        for migration in pending:
            steps += map(Step, _split(_CREATE.sub(r"create \1 if not exists ", migration.sql)))
            steps.append(Step(f"{record(migration, migrated, now=_NOW)} on conflict do nothing"))
        return steps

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
