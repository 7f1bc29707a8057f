"""Delete chosen sent rows, and add rows from an archive."""

from collections.abc import Sequence

from postroom.message import Entry
from postroom.store import Addressed, Query
from postroom.stores.actions import Cutoffs, audit_detail
from postroom.stores.rows import micros, new_row
from postroom.stores.sql import admin, positions, retention
from postroom.stores.sql.dialect import Transaction

BATCH = 1000


async def delete_sent(
    tx: Transaction, seqs: Sequence[int], cutoffs: Cutoffs, *, archived: bool
) -> int:
    """Delete those of the rows that are still old and sent."""
    before, horizon = micros(cutoffs.sent_before), cutoffs.horizon
    if count := await tx.change("prune-rows", seqs=list(seqs), before=before, horizon=horizon):
        for subject in ("archived", "sent") if archived else ("sent",):
            await retention.record_cutoff(tx, subject, "", before)
        detail = cutoffs.detail + (", archived" if archived else "")
        await admin.record(tx, "prune", cutoffs.actor, detail, count)
    return count


async def restore(tx: Transaction, rows: Sequence[Entry], actor: str) -> int:
    """Add the rows in this order; each keeps its age, which the guards against duplicates need."""
    query = Query(ids=[row.message.id for row in rows])
    present = {(row.route, row.message.id) for row in await admin.find(tx, query, 2**31 - 1)}
    absent = [row for row in rows if (row.route, row.message.id) not in present]
    for row in absent:
        values = new_row(Addressed(row.route, row.message), micros(row.created_at) or 0)
        await tx.change("restore", replayed=True, **values)
    if absent:
        keyed = [row for row in absent if row.message.key is not None]
        kept = await positions.keep(tx, {(row.route, row.message.id): row.seq for row in keyed})
        detail = audit_detail(Query(ids=[row.message.id for row in absent]), positions_kept=kept)
        await admin.record(tx, "replay", actor, detail, len(absent))
    return len(absent)
