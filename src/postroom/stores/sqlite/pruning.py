"""Delete rows that are past their retention period, in small batches."""

from dataclasses import dataclass
from datetime import datetime

from postroom.stores.actions import Plan
from postroom.stores.rows import micros
from postroom.stores.sqlite.desk import record
from postroom.stores.sqlite.session import Session


@dataclass(slots=True)
class Progress:
    """The progress of one prune."""

    sent: int = 0
    inbox: int = 0
    inboxes: list[tuple[str, datetime]] | None = None
    """The consumers left to prune, with their cutoffs; None before the first step."""
    record: int | None = None
    done: bool = False


def count(session: Session, plan: Plan) -> tuple[int, int]:
    """Return how many sent rows and inbox rows the plan would delete."""
    with session.reading():
        return (
            0
            if plan.sent_before is None
            else session.value("count-sent-before", before=micros(plan.sent_before)),
            sum(
                session.value("count-inbox-before", consumer=consumer, before=micros(before))
                for consumer, before in _inboxes(session, plan)
            ),
        )


def step(session: Session, plan: Plan, progress: Progress, limit: int) -> None:
    """Delete at most `limit` rows and count them in one audit record; needs the write lock."""
    sent = _delete(session, "prune-sent", plan.sent_before, limit)
    inbox = _forget(session, plan, progress, limit - sent)
    progress.sent += sent
    progress.inbox += inbox
    beside = [
        _delete(session, query, plan.beside_before, limit)
        for query in ("prune-starts", "prune-versions")
    ]
    progress.done = limit <= 0 or max(sent + inbox, *beside) < limit
    if sent + inbox == 0:
        return
    if progress.record is None:
        progress.record = record(session, "prune", plan.actor, plan.detail, sent + inbox)
    else:
        session.change("record-more", number=progress.record, count=sent + inbox)


def _inboxes(session: Session, plan: Plan) -> list[tuple[str, datetime]]:
    return plan.inboxes(consumer for consumer, _, _ in session.rows("inboxes"))


def _forget(session: Session, plan: Plan, progress: Progress, limit: int) -> int:
    """Delete inbox rows, one consumer at a time; return how many."""
    if progress.inboxes is None:
        progress.inboxes = _inboxes(session, plan)
    gone = 0
    while progress.inboxes and gone < limit:
        consumer, before = progress.inboxes[0]
        gone += session.change(
            "prune-inbox", consumer=consumer, before=micros(before), limit=limit - gone
        )
        if gone < limit:
            del progress.inboxes[0]
    return gone


def _delete(session: Session, query: str, before: datetime | None, limit: int) -> int:
    if before is None or limit <= 0:
        return 0
    return session.change(query, before=micros(before), limit=limit)
