"""Keep the heartbeats of workers, the requests to cancel, and the rows that are handed over.

Invariant: a worker changes a row that it has handed over only under its lane's lock, and only while
the row waits with that worker's name. A sweep that makes the row ready thus fences the worker off.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import assert_never

from postroom._internal.clock import nearest_moment, span_micros
from postroom.message import State
from postroom.store.outcome import Dead, Retry, Sent, Settled
from postroom.store.workers import HandOver, Worker, fingerprint, handed_over
from postroom.stores import worker_records
from postroom.stores.rows import error_columns, micros, storable
from postroom.stores.sql.dialect import Transaction


async def record(tx: Transaction, worker: Worker, forget: Collection[str]) -> None:
    """Write the heartbeat, and delete the named workers."""
    values = {"name": worker.name, "report": worker_records.encode(worker)}
    if not await tx.change("change-worker", **values):
        await tx.change("add-worker", **values)
    await delete(tx, forget)


async def clear(tx: Transaction, worker: str, fingerprints: Collection[str]) -> None:
    """Delete requests to cancel."""
    for attempt in sorted(fingerprints):
        await tx.change("delete-cancel", worker=worker, fingerprint=attempt)


async def delete(tx: Transaction, names: Collection[str]) -> None:
    """Delete the workers and their requests."""
    for name in sorted(names):
        await tx.change("delete-worker", name=name)
        await tx.change("delete-cancels", worker=name)


async def read(tx: Transaction) -> tuple[list[tuple[str, datetime]], datetime]:
    """Return each worker's JSON with the time of its heartbeat, and the store's time."""
    records = [(report, nearest_moment(seen_at)) for report, seen_at in await tx.rows("workers")]
    return records, nearest_moment(await tx.value("store-time"))


async def request_cancel(tx: Transaction, worker: str, message_id: str, actor: str) -> None:
    """Add the request, unless the attempt has one."""
    if not tx.single_writer:
        await tx.change("lock-leases")  # two operators may add it at once
    requests = dict(await tx.rows("cancels", worker=worker))
    attempt = fingerprint(message_id)
    if attempt not in requests:
        await tx.change("add-cancel", worker=worker, fingerprint=attempt, actor=storable(actor))


async def hand_over(tx: Transaction, rows: Sequence[HandOver], lease: timedelta) -> frozenset[int]:
    """Make the rows wait for `lease` from now; return the seqs of those that were changed."""
    await _lock_lanes(tx, rows)
    ours, now = await _ours(tx, rows)
    by_worker: dict[str, list[int]] = defaultdict(list)
    for row in ours:
        by_worker[row.worker].append(row.entry.seq)
    due_at = now + span_micros(lease)
    for worker, seqs in by_worker.items():
        values = _failure(handed_over(worker, lease))
        await tx.change("set-waiting", seqs=seqs, due_at=due_at, **values)
    return frozenset(row.entry.seq for row in ours)


async def settle_handed_over(
    tx: Transaction, row: HandOver, settled: Settled, *, keep: bool
) -> bool:
    """Record the outcome; return False if the row is no longer this worker's."""
    await _lock_lanes(tx, [row])
    ours, now = await _ours(tx, [row])
    if not ours:
        return False
    entry = row.entry
    match outcome := settled.outcome:
        case Sent():
            await tx.change("set-sent" if keep else "delete-row", seq=entry.seq)
        case Retry():
            due_at = now + span_micros(outcome.delay)
            # Never in the past, where a sweep on PostgreSQL would find it late.
            due_at = max(min(due_at, micros(entry.message.expires_at) or due_at), now)
            await tx.change("set-waiting", seqs=[entry.seq], due_at=due_at, **_failure(outcome))
        case Dead():
            await tx.change("set-dead", seq=entry.seq, **_failure(outcome))
        case _:
            assert_never(outcome)
    if "note-orphaned" in tx.sql:
        await tx.change_many("note-orphaned", [{"route": entry.route, "number": entry.lane}])
    return True


def _failure(outcome: Retry | Dead) -> dict[str, object]:
    return {
        "blocks": outcome.blocks,
        "attempts": int(outcome.attempted),
        **error_columns(outcome),
    }


async def _lock_lanes(tx: Transaction, rows: Sequence[HandOver]) -> None:
    if not tx.single_writer:
        lanes = sorted({(row.entry.route, row.entry.lane) for row in rows})
        await tx.change_many("lock-lanes", [{"route": route, "number": n} for route, n in lanes])


async def _ours(tx: Transaction, rows: Sequence[HandOver]) -> tuple[list[HandOver], int]:
    """Return the rows that the worker may change and, if there are any, the store's time."""
    by_seq = {row.entry.seq: row for row in rows}
    stored = await tx.rows("row-owners", seqs=sorted(by_seq)) if rows else ()
    ours = []
    for seq, message_id, state, reason, worker, epoch, _ in stored:
        row = by_seq[seq]
        is_waiting = state == State.WAITING and (reason, worker) == ("running", row.worker)
        is_in_lane = state == State.READY and row.lane is not None and epoch == row.lane.epoch
        if message_id == row.entry.message.id and (is_waiting or is_in_lane):
            ours.append(row)
    return ours, int(stored[0][-1]) if stored else 0
