"""Delete rows that are past their retention period, in small batches."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple

from postroom.connections.outages import caused_by_setup
from postroom.stores.actions import Cutoffs
from postroom.stores.rows import micros
from postroom.stores.sql.admin import record
from postroom.stores.sql.dialect import Dialect, Transaction

_ALL_CONSUMERS = ""
_START = -(2**63)
_PRUNE_CLAIMS = ("prune-claims", "prune-debounces")


class _Deletion(NamedTuple):
    """The old start counts or key versions of one consumer, or of all for `_ALL_CONSUMERS`."""

    query: str
    consumer: str
    before: datetime
    after: int = _START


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
    deletions: Sequence[_Deletion] = ()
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
        progress.deletions = [
            _Deletion(query, consumer, before)
            for consumer, before in cutoffs.inboxes([_ALL_CONSUMERS])
            for query in ("prune-starts", "prune-versions")
        ]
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
    versions, progress.deletions = await _delete(tx, dialect, progress.deletions, limit)
    failures = await delete_failures(tx, cutoffs.sent_before, limit)
    # Versions are not counted, but they stop duplicates too, so the guards need their cutoff.
    if sent + inbox + versions and progress.record is None:
        detail = cutoffs.record.detail
        progress.record = await record(tx, "prune", cutoffs.actor, detail, sent + inbox)
    elif sent + inbox:
        await tx.change("record-more", number=progress.record, count=sent + inbox)
    progress.sent += sent
    progress.inbox += inbox
    # Last, because puts wait for these rows until the commit.
    claims = max([await _delete_claims(tx, query, limit) for query in _PRUNE_CLAIMS])
    progress.done = max(sent + inbox, failures, claims) < limit and not progress.deletions
    return progress


async def delete_failures(tx: Transaction, before: datetime | None, limit: int) -> int:
    """Delete at most `limit` old records of failed attempts; return how many."""
    if before is None or not await tx.value("may-prune-failures"):
        return 0
    return await tx.change("prune-failures", before=micros(before), limit=limit)


async def _delete_claims(tx: Transaction, query: str, limit: int) -> int:
    """Delete at most `limit` expired claims of unique puts; none without their table or grants."""
    if not await tx.value(f"may-{query}"):
        return 0
    try:
        return await tx.change(query, limit=limit)
    except Exception as error:
        if caused_by_setup(error):  # MySQL's catalog does not show a role's DELETE
            return 0
        raise


async def _delete(
    tx: Transaction, dialect: Dialect, deletions: Sequence[_Deletion], limit: int
) -> tuple[int, Sequence[_Deletion]]:
    """Delete at most `limit` rows; return how many were versions, and the unfinished deletions."""
    versions = 0
    for index, deletion in enumerate(deletions):
        deleted, after = await dialect.delete_old(
            tx,
            deletion.query,
            after=deletion.after,
            consumer=deletion.consumer,
            all_consumers=int(deletion.consumer == _ALL_CONSUMERS),
            before=micros(deletion.before),
            limit=limit,
        )
        if deletion.query == "prune-versions":
            versions += deleted
        if (limit := limit - deleted) <= 0:
            return versions, [deletion._replace(after=after), *deletions[index + 1 :]]
    return versions, ()


async def _inboxes(tx: Transaction, cutoffs: Cutoffs) -> Sequence[tuple[str, datetime]]:
    return cutoffs.inboxes([consumer for consumer, _, _ in await tx.rows("inboxes")])
