"""Copy a consumer's ids and versions, pass on its stored messages, and delete its records."""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any

from postroom._internal.clock import nearest_moment, to_micros
from postroom.abilities.moving import InboxRow, VersionRow
from postroom.abilities.reserved_rows import all_workers, bucket_key, retention_key
from postroom.message import Entry
from postroom.store import Addressed, consumer_of
from postroom.stores.rows import digest, marked_error, micros, new_row, seen_key, text_of
from postroom.stores.sql import workers
from postroom.stores.sql.dialect import Transaction

_KEYS_PER_QUERY = 200


async def inbox_rows(
    tx: Transaction, consumer: str, after: InboxRow | None, limit: int
) -> list[InboxRow]:
    """Return the next inbox rows, by their time."""
    handled_at, message_key, _ = after or (-(2**63), b"", "")
    values = {"consumer": consumer, "after": handled_at, "message_key": message_key, "limit": limit}
    rows = await tx.fetch(tx.sql["inbox-page"], values)
    return [InboxRow(at, key, text_of(message_id)) for at, key, message_id in rows]


async def version_rows(
    tx: Transaction, consumer: str, after: VersionRow | None, limit: int
) -> list[VersionRow]:
    """Return the next key versions, by their hash."""
    values = {"consumer": consumer, "key_hash": after.key_hash if after else b"", "limit": limit}
    return [
        VersionRow(key_hash, text_of(key), version, bool(gapless), at)
        for key_hash, key, version, gapless, at in await tx.fetch(tx.sql["version-page"], values)
    ]


async def handled_times(
    tx: Transaction, consumer: str, ids: Collection[str]
) -> dict[str, datetime]:
    """Return when the consumer marked those of the ids that its inbox has."""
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


async def add_rows(
    tx: Transaction, query: str, consumer: str, rows: Sequence[InboxRow] | Sequence[VersionRow]
) -> None:
    """Run `add-inbox-rows` or `add-version-rows`, which may take all rows as one JSON array."""
    if ":rows" not in tx.sql[query]:
        await tx.change_many(query, [{"consumer": consumer, **row._asdict()} for row in rows])
    elif rows:
        await tx.change(query, consumer=consumer, rows=[list(map(_for_json, row)) for row in rows])


def _for_json(value: Any) -> object:
    """The drivers write bytes in hexadecimal, which no character set of a server can change."""
    if isinstance(value, str):
        return value.encode()
    return int(value) if isinstance(value, bool) else value


async def stored_ids(tx: Transaction, route: str, ids: Collection[str]) -> set[str]:
    """Return those of the ids that have a row on this route."""
    rows = await tx.rows("seqs-of-ids", ids=list(ids)) if ids else ()
    return {message_id for row_route, message_id, _ in rows if row_route == route}


async def take_over_rows(
    tx: Transaction, rows: Sequence[Entry], *, in_place: bool, unmark: Mapping[str, datetime]
) -> None:
    """See `MovesConsumers.take_over_rows`."""
    route = rows[0].route
    lanes = [{"route": route, "number": number} for number in sorted({row.lane for row in rows})]
    if not tx.single_writer:
        await tx.change_many("lock-lanes", lanes)
    consumer = consumer_of(route) or ""
    for message_id, marked_at in (await handled_times(tx, consumer, unmark)).items():
        if marked_at < unmark[message_id]:
            await tx.change("delete-inbox-row", consumer=consumer, message_key=digest(message_id))
    duplicates = await stored_ids(tx, route, [row.message.id for row in rows])
    for row in rows:
        if row.message.id not in duplicates:
            await tx.change("reroute" if in_place else "copy-row", seq=row.seq, **_columns(row))
        elif in_place:
            await tx.change("delete-copy", seq=row.seq, route=route)
    if "nudge-lane" in tx.sql:  # the rows may be below the lanes' marks
        for lane in lanes:
            await tx.change("nudge-lane", seq=min(row.seq for row in rows), **lane)


def _columns(row: Entry) -> dict[str, object]:
    created_at = 0 if row.created_at is None else to_micros(row.created_at)
    return {
        **new_row(Addressed(row.route, row.message), created_at),
        "state": str(row.state),
        "blocks": row.blocks,
        "attempts": row.attempts,
        "due_at": micros(row.due_at),
        "settled_at": micros(row.settled_at),
        "error": None if row.error is None else marked_error(row, row.error),
    }


async def delete_ids(tx: Transaction, consumer: str, limit: int) -> int:
    """Delete the oldest inbox rows or, once there are none, key versions; return how many."""
    if ids := await inbox_rows(tx, consumer, None, limit):
        return await tx.change("delete-inbox-rows", consumer=consumer, until=ids[-1].handled_at)
    if versions := await version_rows(tx, consumer, None, limit):
        return await tx.change("delete-versions", consumer=consumer, key_hash=versions[-1].key_hash)
    return 0


async def delete_consumer(tx: Transaction, consumer: str, names: Collection[str]) -> None:
    """Delete these workers, and the consumer's small records."""
    await tx.change("delete-starts", consumer=consumer)
    for key in (retention_key(consumer), bucket_key(consumer)):
        await tx.change("delete-version", **seen_key(*key))
    if "may-read-servers" in tx.sql and await tx.value("may-read-servers"):
        await tx.change("delete-server", consumer=consumer)
    if await tx.value("may-read-workers"):
        await workers.delete(tx, [*names, all_workers(consumer)])
