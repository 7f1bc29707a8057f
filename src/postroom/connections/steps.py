"""Run the statements of the MySQL and SQL Server stores, which may have several steps.

A client supplies one `Execute` function. A synchronous one never suspends; see `at_once`.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass
from itertools import count
from typing import Any, NamedTuple

from postroom.connections.failures.outages import duplicate, note_origin
from postroom.connections.savepoints import ENDED
from postroom.store.statement import Row, Statement


class Result(NamedTuple):
    """The outcome of one SQL statement."""

    affected: int
    rows: Sequence[Sequence[Any]] = ()


Execute = Callable[[str, Row], Awaitable[Result]]
"""Runs SQL with `:name` parameters on the caller's connection."""


class SavepointSql(NamedTuple):
    """A database's savepoint statements, with `{}` for the name."""

    begin: str
    undo: str
    release: str


_numbers = count()


def savepoint_name() -> str:
    """Return an unused name: a second savepoint with the same name would replace the first."""
    return f"postroom_{next(_numbers)}"


@dataclass(frozen=True, slots=True)
class Steps:
    """The `Executor` on the caller's connection."""

    execute: Execute
    savepoints: SavepointSql

    async def run(self, statement: Statement) -> int:
        """Run the statement, in a savepoint if it has several rows; return its count."""
        if not statement.rows:
            return 0
        try:
            async with self.savepoint() if len(statement.rows) > 1 else nullcontext():
                if statement.steps is not None:
                    return await statement.steps(self)
                return sum([await self.change(statement.sql, row) for row in statement.rows])
        except Exception as error:
            note_origin(error, is_ours=True)
            raise

    async def change(self, sql: str, values: Row) -> int:
        """Run the statement; return how many rows it affected."""
        return max((await self.execute(sql, values)).affected, 0)

    async def insert(self, sql: str, values: Row) -> int:
        """Run an INSERT of one row; return 0 if it is a duplicate."""
        try:
            await self.execute(sql, values)
        except Exception as error:
            if duplicate(error):
                return 0
            raise
        return 1

    async def rows(self, sql: str, values: Row) -> Sequence[Sequence[Any]]:
        """Return the rows of the query."""
        return (await self.execute(sql, values)).rows

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[None]:
        """Roll back only the block's changes if it raises."""
        name = savepoint_name()
        begin, undo, release = (sql.format(name) for sql in self.savepoints)
        await self.execute(begin, {})
        try:
            yield
            await self.execute(release, {})
        except BaseException as error:
            try:
                await self.execute(undo, {})
            except Exception:  # noqa: BLE001 - a deadlock or a lost connection ended the transaction
                error.add_note(ENDED)
            raise
