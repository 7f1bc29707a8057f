"""Run the shared SQL procedures on a polling store."""

import asyncio
from typing import cast

from postroom.connections.failures.mysql_errors import LOCK_TIMEOUT
from postroom.connections.failures.outages import mysql_number
from postroom.errors import StoreUnavailable
from postroom.stores.polling import transaction
from postroom.stores.polling.actions import StepwiseActions
from postroom.stores.polling.pool import Pool
from postroom.stores.polling.server import Mode
from postroom.stores.sql.dialect import Batch, Procedure, Transaction
from postroom.stores.sql.queries import Migration

_ALTER_RETRIES = 30
_RETRY_DELAY = 1.0


class PollingDialect(StepwiseActions):
    """The `Dialect` of MySQL and SQL Server."""

    def __init__(self, pool: Pool, location: str) -> None:
        self._pool = pool
        self.location = location

    async def read[T](
        self, procedure: Procedure[T], *, admin: bool = False, checked: bool = True
    ) -> T:
        """Run the procedure on one snapshot."""
        return await self._pool.run(Mode.READ, procedure, slow=admin, checked=checked)

    async def write[T](self, procedure: Procedure[T], *, admin: bool = False) -> T:
        """Run the procedure and commit."""
        return await self._pool.run(Mode.WRITE, procedure, slow=admin)

    async def alter[T](self, procedure: Procedure[T]) -> T:
        """Run a procedure that changes the schema, under the migration lock.

        A migration waits only briefly for a table that is in use, so it is tried again.
        """
        for _ in range(_ALTER_RETRIES):
            try:
                return await self._pool.run(Mode.ALTER, procedure, slow=True, checked=False)
            except StoreUnavailable as error:
                if mysql_number(error.__cause__ or error) != LOCK_TIMEOUT:
                    raise
            await asyncio.sleep(_RETRY_DELAY)
        raise StoreUnavailable(
            f"{self.location}: a migration could not get its lock; end the long transaction that "
            "uses Postroom's tables, then run `postroom init` again"
        )

    async def build_index(self, migration: Migration) -> None:
        """Run the migration, which must do nothing if its index exists."""
        await self.alter(lambda tx: tx.script(migration.sql))

    async def delete_old(
        self, tx: Transaction, query: str, *, after: int, **values: object
    ) -> Batch:
        """Delete one batch; the first column of its `find-` query is the time."""
        own = cast("transaction.Transaction", tx)
        deleted, rows = await own.find_and_change(query, after=after, **values)
        return Batch(deleted=deleted, found=len(rows), last=rows[-1][0] if rows else after)
