"""Run the shared SQL procedures on PostgreSQL."""

from collections.abc import Sequence

from postroom.message import State
from postroom.stores.actions import set_back
from postroom.stores.postgresql import schema
from postroom.stores.postgresql.database import Database
from postroom.stores.postgresql.names import Names
from postroom.stores.sql.dialect import Batch, Match, Procedure, Transaction
from postroom.stores.sql.queries import Migration


class PostgresqlDialect:
    """The `Dialect` of a PostgreSQL database."""

    def __init__(self, database: Database, names: Names) -> None:
        self._database = database
        self._names = names
        self.location = database.location

    async def read[T](
        self, procedure: Procedure[T], *, admin: bool = False, checked: bool = True
    ) -> T:
        """Run the procedure in a read-only transaction."""
        return await self._database.read(procedure, slow=admin, checked=checked)

    async def write[T](self, procedure: Procedure[T], *, admin: bool = False) -> T:
        """Run the procedure and commit."""
        return await self._database.write(procedure, slow=admin)

    async def alter[T](self, procedure: Procedure[T]) -> T:
        """Run a procedure that changes the schema; retries instead of making writers queue."""
        return await schema.alter(self._database, self._names, procedure)

    async def build_index(self, migration: Migration) -> None:
        """Build the migration's index with CREATE INDEX CONCURRENTLY, unless it exists."""
        await schema.build_index(self._database, self._names, migration)

    async def reset_versions(self, tx: Transaction, seqs: Sequence[int]) -> None:
        """Lower the key versions of the handled messages among these rows."""
        rows = await tx.rows("versions-among", seqs=seqs)
        await tx.change_many(
            "set-version",
            [
                {"consumer": consumer, "key_hash": key_hash, "version": version}
                for consumer, key_hash, last, gapless, replayed in rows
                if (version := set_back(last, replayed, gapless=gapless)) is not None
            ],
        )

    async def replay(self, tx: Transaction, matches: Sequence[Match]) -> int:
        """Make these rows ready, and delete their inbox rows and start counts."""
        seqs = [one.seq for one in matches]
        await tx.change("delete-marks", seqs=seqs)
        in_place: int = await tx.value("replay-in-place", seqs=seqs)
        if in_place == len(seqs):
            return in_place
        return in_place + await tx.change("replay-at-end", seqs=seqs)

    async def discard(
        self, tx: Transaction, matches: Sequence[Match], states: Sequence[State]
    ) -> int:
        """Delete these rows if still in `states`, and mark stored messages in their inbox."""
        seqs = [one.seq for one in matches]
        return int(await tx.value("discard", seqs=seqs, states=[str(state) for state in states]))

    async def delete_old(
        self, tx: Transaction, query: str, *, after: int, **values: object
    ) -> Batch:
        """Delete one batch."""
        ((deleted, found, last),) = await tx.rows(query, after=after, **values)
        return Batch(deleted=deleted, found=found, last=after if last is None else last)
