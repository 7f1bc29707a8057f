"""Run named queries on an asyncpg connection."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from postroom.connections.paramstyle import translate
from postroom.stores.rows import columns_of


@dataclass(frozen=True, slots=True)
class Transaction:
    """The connection, queries and time that the store's functions use in one transaction."""

    connection: Any
    """An asyncpg connection."""
    sql: Mapping[str, str]
    now: int | None
    """The time from an injected clock in microseconds, or None to use the database's clock."""
    timeout: float
    """The timeout for one query, in seconds."""
    prepared: Mapping[str, Any] = field(default_factory=dict)
    """The statements prepared on this connection, by query name."""
    single_writer = False

    async def rows(self, query: str, **values: object) -> Sequence[Any]:
        """Return the rows of the named query."""
        if (statement := self.prepared.get(query)) is not None:
            _, given = self._bound(self.sql[query], values)
            rows: Sequence[Any] = await statement.fetch(*given, timeout=self.timeout)
            return rows
        return await self.fetch(self.sql[query], values)

    async def value(self, query: str, **values: object) -> Any:
        """Return the first column of the first row of the named query, or None."""
        rows = await self.fetch(self.sql[query], values)
        return rows[0][0] if rows else None

    async def change(self, query: str, **values: object) -> int:
        """Run the named statement; return how many rows it affected."""
        text, given = self._bound(self.sql[query], values)
        status = await self.connection.execute(text, *given, timeout=self.timeout)
        return int(status.rpartition(" ")[2])

    async def change_many(self, query: str, rows: Sequence[Mapping[str, object]]) -> int:
        """Run the named statement once, with each column as an array; return the affected rows."""
        return await self.change(query, **columns_of(rows)) if rows else 0

    async def insert(self, query: str, **values: object) -> int:
        """Run the named INSERT, which returns the generated key."""
        return int(await self.value(query, **values))

    async def prepare(self, query: str) -> Any:
        """Prepare the named query and return the statement; the session must not be shared."""
        text, _ = translate(self.sql[query], "numeric_dollar")
        # Named, because the next statement would replace an unnamed one.
        name = f"postroom_{query}"
        statement = await self.connection.prepare(text, name=name, timeout=self.timeout)
        # After preparing, asyncpg leaves the transaction open and the tables locked until the next
        # statement, which may come only after a long broker outage.
        await self.script("select")
        return statement

    async def prepare_with(
        self, query: str, **values: object
    ) -> Callable[[], Awaitable[Sequence[Any]]]:
        """Prepare the named query; return a function that runs it with these values."""
        statement = await self.prepare(query)
        _, given = self._bound(self.sql[query], values)
        return partial(statement.fetch, *given, timeout=self.timeout)

    async def fetch(self, sql: str, values: Mapping[str, object]) -> Sequence[Any]:
        """Return the rows of a query given as SQL text."""
        text, given = self._bound(sql, values)
        rows: Sequence[Any] = await self.connection.fetch(text, *given, timeout=self.timeout)
        return rows

    async def script(self, sql: str) -> None:
        """Run several statements without parameters."""
        await self.connection.execute(sql, timeout=self.timeout)

    def _bound(self, sql: str, values: Mapping[str, object]) -> tuple[str, list[object]]:
        text, names = translate(sql, "numeric_dollar")
        return text, [self.now if name == "now" else values[name] for name in names]
