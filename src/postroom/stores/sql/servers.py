"""Record which server each consumer works with, and refuse outcomes from another server.

A server must keep its identity in every release, or an upgrade would be taken for a failover.
"""

from collections import defaultdict
from collections.abc import Sequence

from postroom._internal.clock import nearest_moment
from postroom.store import consumer_of, inbox_route
from postroom.store.failover import (
    PAUSE_ACTOR,
    PAUSE_REASON,
    CommitsLostError,
    HandledOn,
    OtherServerError,
    ServerRecord,
    unrecorded_change,
)
from postroom.store.outcome import Settled
from postroom.store.statement import Statement
from postroom.stores.sql import pauses, reconciling
from postroom.stores.sql.dialect import Transaction
from postroom.stores.sql.store import SqlStore


class ServerStore(SqlStore):
    """A store on a database server, which can be replaced; a subclass adds `server`."""

    def on_server(self, server: str) -> Statement:
        """Return the statement that counts 1 on this server, and 0 on others."""
        return self._statement("on-server", [{"server": server}])

    async def record_server(
        self, consumer: str, server: str, *, previous: str | None, pause: bool
    ) -> str | None:
        """Record that the consumer now works with this server; return the one before, if any."""

        async def record(tx: Transaction) -> str | None:
            await _require_server(tx, server)
            remembered = None if await _is_former_name(tx, previous, server) else previous
            replaced = await _update_record(tx, consumer, server, remembered)
            if pause and replaced is not None:
                await pauses.add(tx, inbox_route(consumer), "failover", PAUSE_ACTOR, PAUSE_REASON)
            return replaced or remembered

        return await self._dialect.write(record)

    async def server_records(self, *, consumer: str | None = None) -> Sequence[ServerRecord]:
        """Return the records of the relays and of all consumers."""
        return await self._dialect.read(lambda tx: _records(tx, consumer))

    async def _require_commits(self, tx: Transaction, settled: Sequence[Settled]) -> None:
        await require_commits(tx, settled)


async def require_commits(tx: Transaction, settled: Sequence[Settled]) -> None:
    """Raise unless this server has the commits of the handled messages among these."""
    servers: set[str] = set()
    ids_by_route: dict[str, list[str]] = defaultdict(list)
    for row in settled:
        if isinstance(row.outcome, HandledOn):
            if row.outcome.server is not None:
                servers.add(row.outcome.server)
            if row.outcome.has_inbox_row:
                ids_by_route[row.entry.route].append(row.entry.message.id)
    for server in servers:
        await _require_server(tx, server)
    for route, ids in ids_by_route.items():
        lost = await reconciling.unmarked(tx, consumer_of(route) or route, ids)
        if lost:
            raise CommitsLostError(f"the database lacks the commits of {len(lost)} messages")


async def _require_server(tx: Transaction, server: str) -> None:
    if await tx.value("server") != server:
        raise OtherServerError(f"the store is no longer connected to {server}")


async def _is_former_name(tx: Transaction, identity: str | None, server: str) -> bool:
    """Return whether only a restart has changed this identity, to that of the current server."""
    return identity not in {None, server} and bool(await tx.value("was-server", server=identity))


async def _update_record(
    tx: Transaction, consumer: str, server: str, previous: str | None
) -> str | None:
    await tx.change("lock-leases")  # only one process may report the change as new
    recorded = await tx.value("recorded-server", consumer=consumer)
    if await _is_former_name(tx, recorded, server):
        # The server may forget its former identity, as MariaDB does with its binary log.
        await tx.change("rename-server", consumer=consumer, server=server)
        recorded = server
    replaced = unrecorded_change(recorded, previous, server)
    if recorded is None:
        await tx.change("add-server", consumer=consumer, server=server)
    if replaced is not None:
        await tx.change("change-server", consumer=consumer, server=server, previous=replaced)
    return replaced


async def _records(tx: Transaction, consumer: str | None) -> list[ServerRecord]:
    rows = await tx.rows("server-records")
    records = [
        ServerRecord(server, previous, nearest_moment(at))
        for name, server, previous, at in rows
        if consumer in {None, name}
    ]
    for name in {record.server for record in records}:
        if await tx.value("was-server", server=name):
            current = await tx.value("server")
            records = [_renamed(record, name, current) for record in records]
    return records


def _renamed(record: ServerRecord, former: str, current: str) -> ServerRecord:
    if record.server != former:
        return record
    previous = current if record.previous == former else record.previous
    return ServerRecord(current, previous, record.since)
