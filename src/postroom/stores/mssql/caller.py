"""Run the store's statements in a caller's transaction, whatever its client and SET options."""

from collections.abc import Sequence
from typing import Any

from postroom.connections.failures.outages import duplicate
from postroom.stores.mssql.binding import COUNTED, call
from postroom.stores.polling.steps import Caller
from postroom.stores.sql.statements import Values


class MssqlCaller(Caller):
    """Gets every result as rows, including counts."""

    async def change(self, sql: str, values: Values) -> int:
        """Run a statement; return how many rows it affected."""
        try:
            ((count,),) = await self.rows(sql + COUNTED, values)
        except Exception as error:
            if sql.startswith(self.sql["unless-duplicate"]) and duplicate(error):
                return 0
            raise
        return int(count)

    async def insert(self, sql: str, values: Values) -> int:
        """Run an INSERT of one row; return 0 if it is a duplicate."""
        return await self.change(sql, values)

    async def rows(self, sql: str, values: Values) -> Sequence[Sequence[Any]]:
        """Return the rows of a query."""
        return await self.executor.rows(*call(sql, {"now": self.now, **values}))
