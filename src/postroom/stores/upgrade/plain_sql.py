"""Statements without parameters, so that Django's and Alembic's connections can run them too."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Any

from postroom.stores.rows import storable, text_of

type Value = str | int | bool | None

_TEXT = {
    "postgresql": "convert_from(decode('{}', 'hex'), 'UTF8')",
    "sqlite": "cast(x'{}' as text)",
    "mysql": "x'{}'",
    "mssql": "0x{}",
}
_NOW = {
    "postgresql": "cast(date_part('epoch', clock_timestamp()) * 1000000 as bigint)",
    "sqlite": "cast((julianday('now') - 2440587.5) * 86400000000 as integer)",
    "mysql": "timestampdiff(microsecond, '1970-01-01', utc_timestamp(6))",
    "mssql": "datediff_big(microsecond, '19700101', sysutcdatetime())",
}
_QUOTED = {"mysql": "`{}`", "mssql": "[{}]"}
_ROWS_PER_INSERT = 200


@dataclass(frozen=True, slots=True)
class PlainSql:
    """One database's tables, by their names without the prefix."""

    driver: str
    table: Callable[[str], str]
    """Returns a table's name for use in SQL."""
    run: Callable[[str], Awaitable[Sequence[Sequence[Any]]]]

    def literal(self, value: Value) -> str:
        """Return the value as SQL. Text is in hex, which no client or setting reinterprets."""
        if isinstance(value, str):
            return _TEXT[self.driver].format(storable(value).encode().hex())
        if isinstance(value, bool):
            return str(value if self.driver == "postgresql" else int(value))
        return "null" if value is None else str(value)

    def column(self, name: str) -> str:
        """Return the quoted name, for a column such as `key`."""
        return _QUOTED.get(self.driver, '"{}"').format(name)

    async def now(self) -> int:
        """Return the database's time in microseconds."""
        return int((await self.run(f"select {_NOW[self.driver]}"))[0][0])

    async def select(self, table: str, columns: str, where: str = "1 = 1") -> list[tuple[Any, ...]]:
        """Return the rows, with bytes as text."""
        rows = await self.run(f"select {columns} from {self.table(table)} where {where}")
        return [tuple(map(text_of, row)) for row in rows]

    async def audit(self, *actions: str) -> list[tuple[Any, ...]]:
        """Return the time, actor, action, detail and count of these records, oldest first."""
        where = f"action in ({', '.join(map(self.literal, actions))}) order by number"
        return await self.select("audit", "at, actor, action, detail, count", where)

    async def insert(self, table: str, rows: Iterable[Mapping[str, Value]]) -> None:
        """Add rows that all have the same columns."""
        for batch in batched(rows, _ROWS_PER_INSERT, strict=False):
            columns = ", ".join(map(self.column, batch[0]))
            values = ", ".join(f"({', '.join(map(self.literal, row.values()))})" for row in batch)
            await self.run(f"insert into {self.table(table)} ({columns}) values {values}")

    async def fill(self, table: str, rows: Iterable[Mapping[str, Value]]) -> None:
        """Replace the rows of a new table, which an interrupted conversion may have written."""
        await self.delete(table, "1 = 1")
        await self.insert(table, rows)

    async def update(self, table: str, assignments: str, where: str) -> None:
        """Change rows."""
        await self.run(f"update {self.table(table)} set {assignments} where {where}")

    async def delete(self, table: str, where: str) -> None:
        """Delete rows."""
        await self.run(f"delete from {self.table(table)} where {where}")
