"""Implement the store contract on SQL Server.

Beside what `queries.sql` explains, it relies on these pages of Microsoft's Transact-SQL reference:

- SET TRANSACTION ISOLATION LEVEL: with READ_COMMITTED_SNAPSHOT a query takes no locks, and SNAPSHOT
  gives a transaction one snapshot.
- CREATE SEQUENCE: sessions draw from one sequence outside their transactions, and a crash skips
  cached numbers but repeats none.
- NEXT VALUE FOR: a default that uses a sequence of the same owner needs no permission on it.
- SET XACT_ABORT: while it is off, a violated constraint undoes only its statement. The page shows
  that for a foreign key.
- CREATE INDEX: a key has at most 900 bytes if clustered, and otherwise 1,700.
- ALTER TABLE: LOCK_ESCALATION = DISABLE prevents table locks in most cases.
- CAST and CONVERT: style 2 converts between hex and bytes.
"""

from collections.abc import Collection, Sequence
from functools import partial

from postroom._internal.logs import get_logger
from postroom.diagnostics import Problem
from postroom.message import Entry
from postroom.store.lane import Lane
from postroom.stores.mssql.caller import MssqlCaller
from postroom.stores.mssql.drift import find_drift
from postroom.stores.mssql.sequences import MssqlSequences
from postroom.stores.mssql.server import MssqlServer
from postroom.stores.passwords import Password
from postroom.stores.polling.server import Timeouts as Timeouts  # noqa: PLC0414 - exported
from postroom.stores.polling.store import PollingStore
from postroom.stores.sql import migrations, sequences

_PACKAGE = "postroom.stores.mssql"
_log = get_logger(_PACKAGE)


class MssqlStore(PollingStore):
    """An outbox and inbox in the application's SQL Server database.

    Experimental: not yet run against a server. It shares its procedures with the MySQL store.
    """

    name = "mssql"
    _how_to_free_space = (
        "enlarge the disk or the file's MAXSIZE, or back up the transaction log; then prune "
        "again, and new rows reuse the space"
    )
    _package = _PACKAGE
    _longest_prefix = 100
    """Names have at most 128 characters."""
    _caller = MssqlCaller
    _warned = False

    def _configure(self, url: str, timeouts: Timeouts, password: Password | None) -> MssqlServer:
        self._sequences: MssqlSequences = MssqlSequences(self.prefix)
        return MssqlServer(url, self._sql, timeouts=timeouts, password=password)

    async def open(self) -> None:
        """Connect; idempotent. The first call logs a warning."""
        if not self._warned:
            self._warned = True
            _log.warning(
                "the SQL Server store is experimental: not yet run against a server; "
                "docs/drivers/mssql.md shows how to test it on yours"
            )
        await super().open()

    def schema(self) -> str:
        """Return the SQL of all migrations, to be run manually."""
        begin = "set xact_abort on;\nbegin transaction"
        sql = migrations.script(self._migrations, self._sql["migrated"], begin=begin, now="null")
        return f"-- This store is experimental: not yet run against a server.\n{sql}"

    async def diagnose(self) -> Sequence[Problem]:
        """Return how the tables differ from the migrations."""
        applied = await self._applied()
        # Not on a snapshot, because the catalog has no row versions.
        drift = await self._pool.run(None, lambda tx: find_drift(tx, applied))
        return drift or await self.server_problems()

    async def _sequence_lags(self) -> Sequence[sequences.Lag]:
        return await self._pool.run(None, partial(sequences.find, sequences=self._sequences))

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Return ready rows; raises SchemaMismatch while the sequence is below the rows."""
        entries = await super().read(
            lanes, limit=limit, per_lane=per_lane, max_bytes=max_bytes, skip=skip
        )
        find_lag = partial(self._sequences.lag, table=sequences.OUTBOX)
        if entries and (lag := await self._pool.run(None, find_lag)):
            raise lag.error(self.url)
        return entries
