"""SQL as a value, so that sync and async callers share the code that writes it."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

Scalar = int | str | bytes | None
Value = Scalar | Sequence[Scalar]
"""A parameter value; a sequence is an array, on databases that support arrays."""
Row = Mapping[str, Value]


class Executor(Protocol):
    """Runs SQL with `:name` parameters in the caller's transaction, for `Statement.steps`."""

    async def change(self, sql: str, values: Row) -> int:
        """Run the statement; return how many rows it affected."""
        ...

    async def insert(self, sql: str, values: Row) -> int:
        """Run an INSERT of one row; return 0 if it is a duplicate, and keep the transaction."""
        ...

    async def rows(self, sql: str, values: Row) -> Sequence[Sequence[Any]]:
        """Return the rows of the query, with their columns by position."""
        ...


@dataclass(frozen=True, slots=True)
class Statement:
    """SQL text with `:name` parameters, executed once for each of `rows`, in order."""

    sql: str
    rows: Sequence[Row]
    name: str = ""
    """The statement's name (`insert`, `mark`), which identifies it in stores without SQL."""
    place: str = ""
    """The location of the store's database, for errors on a connection to a different one."""
    steps: Callable[[Executor], Awaitable[int]] | None = field(default=None, compare=False)
    """Runs in place of `sql` and returns the count, where one SQL statement cannot do the job.

    It awaits only the executor. With more than one of `rows`, it must run in a savepoint. Only the
    MySQL and SQL Server stores set it.
    """
    sensitive: bool = field(default=False, kw_only=True)
    """Whether `rows` has a sensitive payload, which errors and query logs must not show."""

    def __repr__(self) -> str:
        """Show the fields, except for sensitive rows."""
        rows = "<hidden>" if self.sensitive else repr(self.rows)
        return f"Statement(sql={self.sql!r}, rows={rows}, name={self.name!r}, place={self.place!r})"
