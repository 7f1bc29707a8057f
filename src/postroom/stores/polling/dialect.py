"""Run the shared SQL procedures on a polling store."""

from collections.abc import Sequence
from typing import TypeVar, cast

from postroom.message import State
from postroom.stores.polling import transaction
from postroom.stores.polling.pool import Pool
from postroom.stores.polling.server import Mode
from postroom.stores.sql import stored_rows
from postroom.stores.sql.dialect import Match, Procedure, Transaction
from postroom.stores.sql.queries import Migration

T = TypeVar("T")


class PollingDialect:
    """The `Dialect` of MySQL and SQL Server."""

    def __init__(self, pool: Pool, location: str) -> None:
        self._pool = pool
        self.location = location

    async def read(
        self, procedure: Procedure[T], *, admin: bool = False, checked: bool = True
    ) -> T:
        """Run the procedure on one snapshot."""
        return await self._pool.run(Mode.READ, procedure, slow=admin, checked=checked)

    async def write(self, procedure: Procedure[T], *, admin: bool = False) -> T:
        """Run the procedure and commit."""
        return await self._pool.run(Mode.WRITE, procedure, slow=admin)

    async def alter(self, procedure: Procedure[T]) -> T:
        """Run a procedure that changes the schema, under the migration lock."""
        return await self._pool.run(Mode.ALTER, procedure, slow=True, checked=False)

    async def build_index(self, migration: Migration) -> None:
        """Run the migration, which must do nothing if its index exists."""
        await self.alter(lambda tx: tx.script(migration.sql))

    async def reset_versions(self, tx: Transaction, seqs: Sequence[int]) -> None:
        """Lower the key versions of the handled messages among these rows."""
        await stored_rows.reset_versions(tx, seqs)

    async def replay(self, tx: Transaction, matches: Sequence[Match]) -> int:
        """Make these rows ready, and delete their inbox rows and start counts."""
        await stored_rows.unmark(tx, [match.seq for match in matches])
        if sent := sorted(one.seq for one in matches if one.state == State.SENT):
            # A separate statement: MySQL may assign `state` before another assignment reads it.
            await tx.change("mark-replayed", seqs=sent)
        kept = {one.seq for one in matches if one.blocks or one.state == State.WAITING}
        count = await tx.change("replay-in-place", seqs=sorted(kept)) if kept else 0
        if moved := [one.seq for one in matches if one.seq not in kept]:
            new_seqs = await cast("transaction.Transaction", tx).new_seqs(len(moved))
            pairs = list(zip(moved, new_seqs, strict=True))
            count += await tx.change("replay-at-end", pairs=pairs)
        return count

    async def discard(
        self,
        tx: Transaction,
        matches: Sequence[Match],
        states: Sequence[State],  # noqa: ARG002 - no row changes its state in a locked lane
    ) -> int:
        """Delete these rows, and mark stored messages in their consumer's inbox."""
        seqs = [one.seq for one in matches]
        await tx.change_many(
            "mark-discarded", [row.mark for row in await stored_rows.lock(tx, seqs)]
        )
        return await tx.change("delete", seqs=seqs)

    async def delete_old(
        self, tx: Transaction, query: str, *, after: int, **values: object
    ) -> tuple[int, int]:
        """Delete one batch; return the count, and the time of the last row found for it."""
        own = cast("transaction.Transaction", tx)
        count, found = await own.find_and_change(query, after=after, **values)
        return count, found[-1][0] if found else after
