"""Copy a consumer's ids and versions, pass on its stored messages, and delete its records."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from postroom._internal.clock import nearest_moment, to_micros
from postroom.message import Entry
from postroom.store import Addressed, Kept, consumer_of, inbox_route
from postroom.store.moving import InboxRow, VersionRow
from postroom.store.reserved_ids import all_workers
from postroom.stores.rows import digest, error_columns, micros, new_row, text_of
from postroom.stores.sql.dialect import Dialect, Transaction
from postroom.stores.sql.reconciling import unmarked

_KEYS_PER_QUERY = 200


@dataclass(frozen=True, slots=True)
class SqlConsumerTables:
    """The `ConsumerTables` of an SQL store; that protocol describes the methods."""

    dialect: Dialect
    keep_in: Callable[[Transaction, Sequence[Kept]], Awaitable[int]]
    delete_workers: Callable[[Collection[str]], Awaitable[None]]

    async def _fetch(self, query: str, **values: object) -> Sequence[Any]:
        return await self.dialect.read(lambda tx: tx.fetch(tx.sql[query], values), admin=True)

    async def _change_each(self, query: str, rows: Sequence[Mapping[str, object]]) -> int:
        async def write(tx: Transaction) -> int:
            return sum([await tx.change(query, **row) for row in rows])

        return await self.dialect.write(write, admin=True)

    async def count_ids(self, consumer: str) -> tuple[int, int]:
        """Count the inbox rows and key versions."""
        ((ids, versions),) = await self._fetch("count-ids", consumer=consumer)
        return ids, versions

    async def inbox_rows(
        self, consumer: str, *, after: InboxRow | None, limit: int
    ) -> Sequence[InboxRow]:
        """Return the next inbox rows."""
        handled_at, message_key, _ = after or (-(2**63), b"", "")
        rows = await self._fetch(
            "inbox-page", consumer=consumer, after=handled_at, message_key=message_key, limit=limit
        )
        return [InboxRow(at, key, text_of(message_id)) for at, key, message_id in rows]

    async def version_rows(
        self, consumer: str, *, after: VersionRow | None, limit: int
    ) -> Sequence[VersionRow]:
        """Return the next key versions."""
        last_hash = after.key_hash if after else b""
        rows = await self._fetch("version-page", consumer=consumer, key_hash=last_hash, limit=limit)
        return [
            VersionRow(key_hash, text_of(key), version, bool(gapless), at)
            for key_hash, key, version, gapless, at in rows
        ]

    async def handled_times(self, consumer: str, ids: Collection[str]) -> Mapping[str, datetime]:
        """Look the ids up in the inbox."""
        return await self.dialect.read(lambda tx: _handled_times(tx, consumer, ids), admin=True)

    async def types_of(self, ids: Collection[str]) -> Sequence[tuple[str, str, str]]:
        """Look the ids up in the outbox."""
        return await self._fetch("types-of-ids", ids=list(ids)) if ids else ()

    async def add_inbox_rows(self, consumer: str, rows: Sequence[InboxRow]) -> None:
        """Add inbox rows."""
        await self.dialect.write(lambda tx: _add(tx, "add-inbox-rows", consumer, rows), admin=True)

    async def add_version_rows(self, consumer: str, rows: Sequence[VersionRow]) -> None:
        """Add key versions."""
        query = "add-version-rows"
        await self.dialect.write(lambda tx: _add(tx, query, consumer, rows), admin=True)

    async def store_messages(self, consumer: str, kept: Sequence[Kept]) -> None:
        """Store the new messages; not every dialect's `keep` query leaves out duplicates."""
        by_id = {row.message.id: row for row in kept}

        async def write(tx: Transaction) -> None:
            new = await unmarked(tx, consumer, list(by_id))
            new -= await _stored_ids(tx, inbox_route(consumer), new)
            if new:
                await self.keep_in(tx, [row for row in by_id.values() if row.message.id in new])

        await self.dialect.write(write, admin=True)

    async def take_over_rows(
        self, rows: Sequence[Entry], *, in_place: bool, unmark: Mapping[str, datetime]
    ) -> None:
        """Reroute or copy the rows."""
        route = rows[0].route
        consumer = consumer_of(route) or ""
        numbers = sorted({row.lane for row in rows})
        lanes = [{"route": route, "number": number} for number in numbers]

        async def write(tx: Transaction) -> None:
            if not tx.single_writer:
                await tx.change_many("lock-lanes", lanes)
            await _unmark(tx, consumer, unmark)
            duplicates = await _stored_ids(tx, route, [row.message.id for row in rows])
            for row in rows:
                if row.message.id not in duplicates:
                    await tx.change("reroute" if in_place else "copy-row", **_columns(row))
                elif in_place:
                    await tx.change("delete-copy", seq=row.seq, route=route)
            if "nudge-lane" in tx.sql:  # the rows may be below the lanes' marks
                for lane in lanes:
                    await tx.change("nudge-lane", seq=min(row.seq for row in rows), **lane)

        await self.dialect.write(write, admin=True)

    async def unmark(self, consumer: str, ids: Mapping[str, datetime]) -> None:
        """Delete the inbox rows that are older than their times."""
        await self.dialect.write(lambda tx: _unmark(tx, consumer, ids), admin=True)

    async def delete_rows(self, seqs: Sequence[int]) -> None:
        """Delete outbox rows."""
        await self._change_each("delete-row", [{"seq": seq} for seq in seqs])

    async def delete_ids(self, consumer: str, *, limit: int) -> int:
        """Delete the oldest inbox rows or, once there are none, key versions."""
        if ids := await self.inbox_rows(consumer, after=None, limit=limit):
            values = {"consumer": consumer, "until": ids[-1].handled_at}
            return await self._change_each("delete-inbox-rows", [values])
        if versions := await self.version_rows(consumer, after=None, limit=limit):
            values = {"consumer": consumer, "key_hash": versions[-1].key_hash}
            return await self._change_each("delete-versions", [values])
        return 0

    async def delete_schedules(self, consumer: str, names: Collection[str]) -> None:
        """Delete the records of periodic tasks."""
        rows = [{"consumer": consumer, "name": name} for name in names]
        await self._change_each("delete-schedule", rows)

    async def delete_consumer(self, consumer: str, workers: Collection[str]) -> None:
        """Delete the small records."""

        async def write(tx: Transaction) -> None:
            for query in (
                "delete-starts",
                "delete-retention",
                "delete-bucket",
                "delete-cutoffs",
                "delete-server",
            ):
                await tx.change(query, consumer=consumer)

        await self.dialect.write(write, admin=True)
        await self.delete_workers([*workers, all_workers(consumer)])


async def _handled_times(
    tx: Transaction, consumer: str, ids: Collection[str]
) -> dict[str, datetime]:
    by_key = {digest(message_id): message_id for message_id in ids}
    keys, times = sorted(by_key), {}
    for start in range(0, len(keys), _KEYS_PER_QUERY):
        # One parameter each, because the dialects have no common form for a list of bytes.
        page = keys[start : start + _KEYS_PER_QUERY]
        values = {f"key_{index}": key for index, key in enumerate(page)}
        sql = f"{tx.sql['inbox-times']} and message_key in (:{', :'.join(values)})"
        for key, at in await tx.fetch(sql, {"consumer": consumer, **values}):
            times[by_key[key]] = nearest_moment(at)
    return times


async def _unmark(tx: Transaction, consumer: str, ids: Mapping[str, datetime]) -> None:
    for message_id, marked_at in (await _handled_times(tx, consumer, ids)).items():
        if marked_at < ids[message_id]:
            await tx.change("delete-inbox-row", consumer=consumer, message_key=digest(message_id))


async def _add(
    tx: Transaction, query: str, consumer: str, rows: Sequence[InboxRow] | Sequence[VersionRow]
) -> None:
    """A dialect's query may take all rows as one JSON array."""
    if ":rows" not in tx.sql[query]:
        await tx.change_many(query, [{"consumer": consumer, **row._asdict()} for row in rows])
    elif rows:
        await tx.change(query, consumer=consumer, rows=[list(map(_for_json, row)) for row in rows])


def _for_json(value: object) -> object:
    """The drivers write bytes in hexadecimal, which no character set of a server can change."""
    if isinstance(value, str):
        return value.encode()
    return int(value) if isinstance(value, bool) else value


async def _stored_ids(tx: Transaction, route: str, ids: Collection[str]) -> set[str]:
    rows = await tx.rows("seqs-of-ids", ids=list(ids)) if ids else ()
    return {message_id for row_route, message_id, _ in rows if row_route == route}


def _columns(row: Entry) -> dict[str, object]:
    created_at = 0 if row.created_at is None else to_micros(row.created_at)
    return {
        **new_row(Addressed(row.route, row.message), created_at),
        "seq": row.seq,
        "state": str(row.state),
        "blocks": row.blocks,
        "attempts": row.attempts,
        "due_at": micros(row.due_at),
        "settled_at": micros(row.settled_at),
        **error_columns(row),
    }
