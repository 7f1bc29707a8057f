"""Run the shared SQL procedures on the SQLite worker thread."""

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from sqlite3 import Cursor, complete_statement
from typing import Any

from postroom.connections.at_once import at_once
from postroom.stores.polling.actions import StepwiseActions
from postroom.stores.rows import text_of
from postroom.stores.sql.dialect import Batch, Procedure, Transaction
from postroom.stores.sql.queries import Migration
from postroom.stores.sqlite.file import File
from postroom.stores.sqlite.session import Session


@dataclass(frozen=True, slots=True)
class SqliteTransaction:
    """A `Transaction` whose methods never suspend, so that `at_once` can run a procedure."""

    session: Session
    single_writer = True

    @property
    def sql(self) -> Mapping[str, str]:
        """The queries by name."""
        return self.session.sql

    async def rows(self, query: str, **values: object) -> Sequence[Any]:
        """Return the rows of the named query; text that is not UTF-8 is escaped."""
        return [tuple(map(text_of, row)) for row in await self.fetch(self.sql[query], values)]

    async def raw(self, query: str, **values: object) -> Sequence[Any]:
        """Return the rows of the named query; text that is not UTF-8 is returned as bytes."""
        return await self.fetch(self.sql[query], values)

    async def union(
        self, query: str, parts: Sequence[Mapping[str, object]], **common: object
    ) -> Sequence[Any]:
        """Run the named query for each set of values; return all raw rows."""
        return [row for part in parts for row in await self.raw(query, **part, **common)]

    async def value(self, query: str, **values: object) -> Any:
        """Return the first column of the first row of the named query, or None."""
        row = self._execute(query, values).fetchone()
        return None if row is None else row[0]

    async def change(self, query: str, **values: Any) -> int:
        """Run the named statement; return how many rows it affected.

        A statement for one `:seq` runs for each of `seqs`, or of `pairs` of a seq and a new one.
        Given a list instead, SQLite may scan the table if its statistics are old.
        """
        if "seqs" in values and ":seqs" not in self.sql[query]:
            return await self.change_many(query, [{"seq": seq} for seq in values["seqs"]])
        if "pairs" in values and ":pairs" not in self.sql[query]:
            rows = [{"seq": seq, "new_seq": new_seq} for seq, new_seq in values["pairs"]]
            return await self.change_many(query, rows)
        return self._execute(query, values).rowcount

    async def change_many(self, query: str, rows: Sequence[Mapping[str, object]]) -> int:
        """Run the named statement for each set of values; return the total of affected rows."""
        now = self.session.now()
        bound = [{"now": now, **row} for row in rows]
        return max(self.session.connection.executemany(self.sql[query], bound).rowcount, 0)

    async def insert(self, query: str, **values: object) -> int:
        """Run the named INSERT; return the generated key."""
        return self._execute(query, values).lastrowid or 0

    async def fetch(self, sql: str, values: Mapping[str, object]) -> Sequence[Any]:
        """Return the rows of a query given as SQL text."""
        return list(self.session.fetch(sql, self._bound(values)))

    async def script(self, sql: str) -> None:
        """Run several statements without parameters."""
        # `executescript` would commit the open transaction.
        statement = ""
        for line in sql.splitlines(keepends=True):
            statement += line
            if line.rstrip().endswith(";") and complete_statement(statement):
                self.session.connection.execute(statement)
                statement = ""

    async def new_seqs(self, count: int) -> Sequence[int]:
        """Reserve seqs at the end of the order, ascending; needs the write lock."""
        if not await self.change("reserve-seqs", count=count):  # sqlite_sequence was emptied
            await self.change("restore-sequence")
            await self.change("reserve-seqs", count=count)
        last = int(await self.value("last-seq"))
        return range(last - count + 1, last + 1)

    def _execute(self, query: str, values: Mapping[str, object]) -> Cursor:
        return self.session.connection.execute(self.sql[query], self._bound(values))

    def _bound(self, values: Mapping[str, object]) -> dict[str, object]:
        lists = {name: json.dumps(one) for name, one in values.items() if isinstance(one, list)}
        return {"now": self.session.now(), **values, **lists}


type SqliteProcedure[T] = Callable[[SqliteTransaction], Awaitable[T]]


class SqliteDialect(StepwiseActions):
    """The `Dialect` of an SQLite file."""

    _mark_discarded = "mark"

    def __init__(self, file: File, location: str) -> None:
        self._file = file
        self.location = location

    async def read[T](
        self,
        procedure: Procedure[T],
        *,
        admin: bool = False,  # noqa: ARG002 - SQLite has no statement timeout
        checked: bool = True,
    ) -> T:
        """Run the procedure on one snapshot."""

        def job(session: Session) -> T:
            with session.reading():
                return run(session, procedure)

        return await self._file.run(job, checked=checked)

    async def write[T](
        self, procedure: SqliteProcedure[T], *, admin: bool = False, checked: bool = True
    ) -> T:
        """Run the procedure under the write lock, and commit.

        A relay's changes need not be durable: after a power failure it owns no lanes, and resends
        whatever is not recorded as sent.
        """

        def job(session: Session) -> T:
            with session.writing(durable=admin):
                return run(session, procedure)

        return await self._file.run(job, checked=checked)

    async def alter[T](self, procedure: Procedure[T]) -> T:
        """Run a procedure that changes the schema, under the write lock."""
        return await self.write(procedure, admin=True, checked=False)

    async def build_index(self, migration: Migration) -> None:
        """Build the migration's index. Writers wait: SQLite cannot build it concurrently."""

        async def build(tx: Transaction) -> None:
            if not await tx.value("catalog-index", name=migration.index):
                await tx.script(migration.sql)

        await self.alter(build)

    async def delete_old(
        self, tx: Transaction, query: str, *, after: int, **values: object
    ) -> Batch:
        """Delete one batch; `after` advances only where other consumers' rows share the index."""
        if f"first-{query}" in tx.sql:
            if (first := await tx.value(f"first-{query}", after=after, **values)) is None:
                return Batch(deleted=0, found=0, last=after)
            after = first
        deleted = await tx.change(query, after=after, **values)
        return Batch(deleted=deleted, found=deleted, last=after)


def run[T](session: Session, procedure: SqliteProcedure[T]) -> T:
    """Run a shared procedure in the session's current transaction."""

    async def call() -> T:
        return await procedure(SqliteTransaction(session))

    return at_once(call())
