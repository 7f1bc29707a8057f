"""Read the pages that `reconcile` compares, and keep the gaps that brokers have shown."""

from collections.abc import Sequence
from datetime import datetime
from secrets import token_hex

from postroom.store import GapRecord, Query
from postroom.store.reconciling import UNSENT, SentRow
from postroom.stores.actions import gap_audit
from postroom.stores.rows import digest, micros, storable, text_of
from postroom.stores.sql import admin
from postroom.stores.sql.admin import filtered
from postroom.stores.sql.dialect import Transaction


async def sent_seqs(tx: Transaction, since: datetime | None) -> range:
    """Return a range with the seqs of all rows that were sent since then."""
    query = "first-seq" if since is None else "first-sent-since"
    first = await tx.value(query, since=micros(since))
    last = await tx.value("last-seq-before", before_seq=2**63 - 1)
    return range(0) if first is None or last is None else range(first, last + 1)


async def ordered_rows(tx: Transaction, query: Query, limit: int) -> list[SentRow]:
    """Return the matching rows that are neither scheduled nor dead."""
    sql, values = filtered(tx.sql, "ordered-rows", query, query.states, page="ordered-page")
    rows = await tx.fetch(sql, {**values, "limit": limit, "unsent": UNSENT})
    return [SentRow._make(map(text_of, row)) for row in rows]


async def unmarked(tx: Transaction, consumer: str, message_ids: Sequence[str]) -> set[str]:
    """Return those of the ids that the consumer's inbox does not have."""
    if not (ids := {digest(message_id): message_id for message_id in message_ids}):
        return set()
    sql, keys = tx.sql["marked-among"], sorted(ids)  # in the order of the index
    values = {"packed": b"".join(keys)} if ":packed" in sql else {"keys": keys}
    for (key,) in await tx.raw("marked-among", consumer=consumer, **values):
        ids.pop(key, None)
    return set(ids.values())


async def add_gap(tx: Transaction, gap: GapRecord, actor: str) -> None:
    """Add the record, and its line in the audit log."""
    await tx.change(
        "add-gap",
        id=token_hex(16),
        group_name=storable(gap.group),
        topic=storable(gap.topic),
        log_name=storable(gap.log),
        first_position=gap.start,
        end_position=gap.end,
        is_certain=gap.is_certain,
        is_cleared=gap.is_cleared,
    )
    action, detail, count = gap_audit(gap)
    await admin.record(tx, action, actor, detail, count)


async def gaps(tx: Transaction) -> list[GapRecord]:
    """Return all records of gaps."""
    return [
        GapRecord(group, topic, log, start, end, bool(is_certain), bool(is_cleared))
        for group, topic, log, start, end, is_certain, is_cleared in await tx.rows("gaps")
    ]
