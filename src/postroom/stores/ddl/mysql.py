"""The steps on MySQL and MariaDB. Each can be repeated, because DDL commits at once."""

import re
from collections.abc import Iterator

from postroom.errors import OperationError
from postroom.stores.ddl.tables import Fetch, Step, Tables, table_names
from postroom.stores.sql.migrations import record
from postroom.stores.sql.queries import Migration, load_migrations, load_queries

_PACKAGE = "postroom.stores.mysql"
_COMMENT = re.compile(r"^\s*--.*\n", re.MULTILINE)
_END = re.compile(r";\s*$", re.MULTILINE)


class MysqlTables(Tables):
    """The tables in the connection's default database."""

    def __init__(self, prefix: str) -> None:
        super().__init__("mysql", prefix, load_migrations(_PACKAGE, prefix))

    def _exists(self, fetch: Fetch, table: str) -> bool:
        return bool(
            fetch(
                "select 1 from information_schema.tables "
                f"where table_schema = database() and table_name = '{self._name(table)}'"
            )
        )

    def _lock(self, fetch: Fetch) -> None:
        """Take no lock: two migrations can run the same steps at the same time."""

    def _unsent(self, fetch: Fetch) -> int:
        # A locking read waits for transactions that have put a message.
        unsent = f"select count(*) from {self._name('outbox')} where state <> 'sent'"
        return int(fetch(f"{unsent} lock in share mode")[0][0])

    def _steps(
        self,
        migration: Migration,
        fetch: Fetch | None,  # noqa: ARG002
        *,
        concurrently: bool,  # noqa: ARG002 - the indexes are part of their tables
    ) -> Iterator[Step]:
        statements = [sql.strip() for sql in _END.split(_COMMENT.sub("", migration.sql))]
        # The version table comes first: without it, a rerun would not adopt the others.
        first = f"create table if not exists {self._name('schema')} "
        statements.sort(key=lambda sql: not sql.startswith(first))
        yield from map(Step, filter(None, statements))
        if not migration.converts:
            row = record(migration, load_queries(_PACKAGE, self._prefix)["migrated"], now="null")
            yield Step(f"{row} on duplicate key update version = version")

    def _drop(self, *, force: bool, checked: bool) -> list[Step]:
        if not (force or checked):
            raise OperationError(
                "a script for MySQL cannot stop if the outbox has unsent messages",
                fix="run the migration on a connection, or pass force=True to delete them too",
            )
        names = sorted(table_names(self._prefix), key=lambda name: name == self._name("schema"))
        return [Step(f"drop table if exists {', '.join(names)}")]
