"""Delete rows that are past their retention period, in small batches."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from postroom.stores.actions import Plan
from postroom.stores.postgresql.desk import record
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.rows import micros

_START = -(2**63)


@dataclass(slots=True)
class Progress:
    """The progress of one prune.

    Each step starts where the previous one ended. Deleted rows stay in the index while another
    transaction blocks vacuum, and would otherwise be scanned again on every step.
    """

    sent: int = 0
    inbox: int = 0
    sent_from: int = _START
    inboxes: Sequence[tuple[str, datetime]] | None = None
    """The consumers left to prune, with their cutoffs; None before the first step."""
    inbox_from: int = _START
    record: int | None = None
    done: bool = False


async def count(tx: Transaction, plan: Plan) -> tuple[int, int]:
    """Return how many sent rows and inbox rows the plan would delete."""
    sent = inbox = 0
    if plan.sent_before is not None:
        sent = await tx.value("count-sent-before", before=micros(plan.sent_before))
    for consumer, before in await _inboxes(tx, plan):
        inbox += await tx.value("count-inbox-before", consumer=consumer, before=micros(before))
    return sent, inbox


async def step(tx: Transaction, plan: Plan, progress: Progress, limit: int) -> Progress:
    """Delete at most `limit` rows and count them in one audit record; return the new progress."""
    sent, sent_from = await _delete(tx, "prune-sent", plan.sent_before, progress.sent_from, limit)
    inbox, inboxes, inbox_from = await _forget(tx, plan, progress, limit - sent)
    beside = [
        await _forget_beside(tx, query, plan.beside_before, limit)
        for query in ("prune-starts", "prune-versions")
    ]
    number = progress.record
    if sent + inbox and number is None:
        number = await record(tx, "prune", plan.actor, plan.detail, sent + inbox)
    elif sent + inbox:
        await tx.change("record-more", number=number, count=sent + inbox)
    return Progress(
        sent=progress.sent + sent,
        inbox=progress.inbox + inbox,
        sent_from=sent_from,
        inboxes=inboxes,
        inbox_from=inbox_from,
        record=number,
        done=limit <= 0 or max(sent + inbox, *beside) < limit,
    )


async def _inboxes(tx: Transaction, plan: Plan) -> Sequence[tuple[str, datetime]]:
    return plan.inboxes([consumer for consumer, _, _ in await tx.rows("inboxes")])


async def _forget(
    tx: Transaction, plan: Plan, progress: Progress, limit: int
) -> tuple[int, Sequence[tuple[str, datetime]], int]:
    """Delete inbox rows, one consumer at a time; return the count and where to resume."""
    inboxes = progress.inboxes
    if inboxes is None:
        inboxes = await _inboxes(tx, plan)
    gone, after = 0, progress.inbox_from
    while inboxes and gone < limit:
        consumer, before = inboxes[0]
        count, after = await _delete(
            tx, "prune-inbox", before, after, limit - gone, consumer=consumer
        )
        gone += count
        if gone < limit:
            inboxes, after = inboxes[1:], _START
    return gone, inboxes, after


async def _delete(
    tx: Transaction, query: str, before: datetime | None, after: int, limit: int, **more: object
) -> tuple[int, int]:
    """Delete one batch; return the count and where to resume."""
    if before is None or limit <= 0:
        return 0, after
    ((gone, last),) = await tx.rows(query, after=after, before=micros(before), limit=limit, **more)
    return gone, after if last is None else last


async def _forget_beside(tx: Transaction, query: str, before: datetime | None, limit: int) -> int:
    """Delete old start counts or key versions; return how many."""
    if before is None or limit <= 0:
        return 0
    return await tx.change(query, before=micros(before), limit=limit)
