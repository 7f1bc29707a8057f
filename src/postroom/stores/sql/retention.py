"""Delete rows that are past their retention period, in small batches."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from postroom.stores.actions import Cutoffs
from postroom.stores.rows import micros
from postroom.stores.sql.admin import record
from postroom.stores.sql.dialect import Dialect, Transaction

_START = -(2**63)


@dataclass(slots=True)
class Progress:
    """The progress of one prune.

    Each step starts where the previous one ended. Deleted rows may stay in the index, for example
    while another transaction blocks vacuum, and would otherwise be scanned on every step.
    """

    sent: int = 0
    inbox: int = 0
    sent_after: int = _START
    inbox_after: int = _START
    inboxes: Sequence[tuple[str, datetime]] | None = None
    """The consumers left to prune, with their cutoffs; None before the first step."""
    record: int | None = None
    """The number of the prune's audit record."""
    done: bool = False


async def count(tx: Transaction, cutoffs: Cutoffs) -> tuple[int, int]:
    """Return how many sent rows and inbox rows a prune would delete."""
    sent = inbox = 0
    if cutoffs.sent_before is not None:
        sent = await tx.value(
            "count-sent-before", before=micros(cutoffs.sent_before), horizon=cutoffs.horizon
        )
    for consumer, before in await _inboxes(tx, cutoffs):
        inbox += await tx.value("count-inbox-before", consumer=consumer, before=micros(before))
    return sent, inbox


async def step(
    tx: Transaction, dialect: Dialect, cutoffs: Cutoffs, previous: Progress, limit: int
) -> Progress:
    """Delete at most `limit` rows and add them to the audit record; return the new progress."""
    # A copy, because the transaction may be rolled back and run again.
    progress = replace(previous)
    if limit <= 0:
        return replace(progress, done=True)
    sent = inbox = 0
    if cutoffs.sent_before is not None:
        sent, progress.sent_after = await dialect.delete_old(
            tx,
            "prune-sent",
            after=progress.sent_after,
            before=micros(cutoffs.sent_before),
            horizon=cutoffs.horizon,
            limit=limit,
        )
    if progress.inboxes is None:
        progress.inboxes = await _inboxes(tx, cutoffs)
    while progress.inboxes and (room := limit - sent - inbox):
        consumer, before = progress.inboxes[0]
        deleted, progress.inbox_after = await dialect.delete_old(
            tx,
            "prune-inbox",
            after=progress.inbox_after,
            consumer=consumer,
            before=micros(before),
            limit=room,
        )
        inbox += deleted
        if deleted < room:
            progress.inboxes, progress.inbox_after = progress.inboxes[1:], _START
    batches = [sent + inbox, *await _prune_uncounted(tx, cutoffs, limit)]
    if sent + inbox and progress.record is None:
        progress.record = await record(tx, "prune", cutoffs.actor, cutoffs.detail, sent + inbox)
    elif sent + inbox:
        await tx.change("record-more", number=progress.record, count=sent + inbox)
    progress.sent += sent
    progress.inbox += inbox
    progress.done = max(batches) < limit
    return progress


async def _prune_uncounted(tx: Transaction, cutoffs: Cutoffs, limit: int) -> list[int]:
    """Delete one batch each of start counts, key versions and failures; return their sizes."""
    befores: dict[str, datetime] = {}
    if (earliest := cutoffs.earliest_inbox) is not None:
        befores |= {"prune-starts": earliest, "prune-versions": earliest}
    if cutoffs.sent_before is not None and await tx.value("may-prune-failures"):
        befores["prune-failures"] = cutoffs.sent_before
    return [await tx.change(query, before=micros(at), limit=limit) for query, at in befores.items()]


async def _inboxes(tx: Transaction, cutoffs: Cutoffs) -> Sequence[tuple[str, datetime]]:
    return cutoffs.inboxes([consumer for consumer, _, _ in await tx.rows("inboxes")])
