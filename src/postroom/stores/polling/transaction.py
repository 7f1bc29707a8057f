"""Run named queries on one of the store's own connections."""

import asyncio
import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from postroom.stores.polling.server import Connection, Result
from postroom.stores.rows import text_of, text_or_bytes

_BINARY = {"payload", "message_key"}
"""The columns whose bytes are not text."""
_PARAMETER = re.compile(r"(?:(?<![\w:])|(?<=\bx)):([a-z_]+)\b")


@dataclass(frozen=True, slots=True)
class Transaction:
    """The connection, queries and time of one transaction."""

    connection: Connection
    sql: Mapping[str, str]
    now: int | None
    """The time from an injected clock in microseconds, or None to use the database's clock."""
    timeout: float
    """The timeout for one statement, in seconds."""
    single_writer = False

    async def rows(self, query: str, **values: object) -> Sequence[Any]:
        """Return the rows of the named query; text that is not UTF-8 is escaped."""
        return [tuple(map(text_of, row)) for row in await self.raw(query, **values)]

    async def raw(self, query: str, **values: object) -> Sequence[Any]:
        """Return the rows of the named query, with ids, routes and keys as bytes."""
        return (await self._execute(self.sql[query], values)).rows

    async def value(self, query: str, **values: object) -> Any:
        """Return the first column of the first row of the named query, or None."""
        rows = await self.rows(query, **values)
        return rows[0][0] if rows else None

    async def union(
        self, query: str, parts: Sequence[Mapping[str, object]], **common: object
    ) -> Sequence[Any]:
        """Run the named query for each set of values, as one statement; return all raw rows."""
        sql, values = repeated(self.sql[query], " union all ", parts)
        return (await self._execute(sql, values | common)).rows

    async def change(self, query: str, **values: object) -> int:
        """Run the named statement; return how many rows it affected."""
        count, _ = await self.find_and_change(query, **values)
        return count

    async def find_and_change(self, query: str, **values: object) -> tuple[int, Sequence[Any]]:
        """Run the named statement; return the affected count and the rows found for it.

        If a query `find-<name>` exists, it runs first, and the statement gets its rows as `:found`.
        That lets a statement skip locked rows, or avoid locking a range.
        """
        found: Sequence[Any] = ()
        if f"find-{query}" in self.sql:
            if not (found := await self.raw(f"find-{query}", **values)):
                return 0, ()
            values["found"] = list(found)
        return (await self._execute(self.sql[query], values)).affected, found

    async def change_many(self, query: str, rows: Sequence[Mapping[str, object]]) -> int:
        """Run the named statement for each set of values; return the total of affected rows.

        A statement with the parameter `:numbers` runs once for all lanes of a route.
        """
        if ":numbers" in self.sql.get(f"find-{query}", self.sql[query]):
            lanes: dict[tuple[tuple[str, object], ...], list[object]] = defaultdict(list)
            for row in rows:
                lanes[tuple(one for one in row.items() if one[0] != "number")].append(row["number"])
            rows = [dict(common, numbers=numbers) for common, numbers in lanes.items()]
        return sum([await self.change(query, **row) for row in rows])

    async def insert(self, query: str, **values: object) -> int:
        """Run the named INSERT; return the generated key."""
        result = await self._execute(self.sql[query], values)
        return int(result.rows[0][0]) if result.rows else result.generated

    async def fetch(self, sql: str, values: Mapping[str, object]) -> Sequence[Any]:
        """Return the rows of a query given as SQL text; text that is not UTF-8 stays bytes."""
        result = await self._execute(sql, values)
        if not result.rows:
            return []
        columns = zip(result.columns, zip(*result.rows, strict=True), strict=True)
        decoded = (cells if name in _BINARY else _decoded(cells) for name, cells in columns)
        return list(zip(*decoded, strict=True))

    async def script(self, sql: str) -> None:
        """Run several statements without parameters."""
        async with asyncio.timeout(self.timeout):
            await self.connection.execute(sql, None)

    async def new_seqs(self, count: int) -> Sequence[int]:
        """Reserve seqs at the end of the order, ascending."""
        async with asyncio.timeout(self.timeout):
            return await self.connection.new_seqs(count)

    async def _execute(self, sql: str, values: Mapping[str, object]) -> Result:
        async with asyncio.timeout(self.timeout):
            return await self.connection.execute(sql, {"now": self.now, **values})


def repeated(
    sql: str, separator: str, parts: Sequence[Mapping[str, Any]], names: Collection[str] = ()
) -> tuple[str, dict[str, Any]]:
    """Return the SQL once for each part, and the parts' values, or only these, with numbers."""
    names = names or parts[0]
    values = {f"{name}_{n}": part[name] for n, part in enumerate(parts) for name in names}
    return _numbered(sql, separator, frozenset(names), len(parts)), values


@lru_cache(maxsize=256)
def _numbered(sql: str, separator: str, names: frozenset[str], count: int) -> str:
    marked = _PARAMETER.sub(lambda found: found[0] + "_\0" * (found[1] in names), sql)
    return separator.join(marked.replace("\0", str(number)) for number in range(count))


def _decoded(cells: Sequence[Any]) -> Sequence[Any]:
    if not isinstance(next((cell for cell in cells if cell is not None), None), bytes):
        return cells
    try:
        return list(map(bytes.decode, cells))
    except TypeError, UnicodeDecodeError:  # a null, or invalid text
        return [text_or_bytes(cell) if isinstance(cell, bytes) else cell for cell in cells]
