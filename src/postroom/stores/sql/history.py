"""Record and read a message's failed attempts, and count activity."""

from collections import Counter
from collections.abc import Sequence

from postroom._internal.clock import nearest_moment
from postroom.store import KEPT_FAILURES, Activity, Failure, consumer_of
from postroom.stores.intervals import Intervals
from postroom.stores.rows import digest, micros, storable
from postroom.stores.sql.dialect import Transaction


async def record(tx: Transaction, failures: Sequence[Failure]) -> None:
    """Add the failures, and delete those that exceed the cap of their message and route."""
    rows = [
        {
            "failed_at": micros(one.at),
            "attempt": one.attempt,
            "message_key": digest(one.message_id),
            "route": one.route,
            "outcome": one.outcome,
            "error": storable(one.error),
        }
        for one in failures
    ]
    await tx.change_many("record-failure", rows)
    places = dict.fromkeys((row["message_key"], row["route"]) for row in rows)
    await tx.change_many(
        "trim-failures",
        [{"message_key": key, "route": route, "kept": KEPT_FAILURES} for key, route in places],
    )


async def failures(tx: Transaction, message_id: str) -> list[Failure]:
    """Return the message's failures, oldest first."""
    rows = await tx.rows("failures", message_key=digest(message_id))
    return [
        Failure(
            message_id=message_id,
            route=route,
            at=nearest_moment(at),
            outcome=outcome,
            error=error,
            attempt=attempt,
        )
        for route, at, outcome, error, attempt in rows
    ]


async def activity(tx: Transaction, intervals: Intervals) -> list[Activity]:
    """Count the rows of each interval, through the indexes of their times."""
    bounds = {"since": intervals.since, "until": intervals.until, "step": intervals.step}
    sent: Counter[int] = Counter()
    for number, route, count in await tx.rows("activity-sent", **bounds):
        if consumer_of(route) is None:
            sent[number] += count
    marked: Counter[int] = Counter()
    # The index starts with the consumer.
    for consumer, _, last in await tx.rows("inboxes"):
        if not isinstance(last, int) or last >= intervals.since:
            marked.update(dict(await tx.rows("activity-handled", consumer=consumer, **bounds)))
    failed = await tx.rows("activity-failed", **bounds)
    return intervals.activity(sent=sent, handled=marked, failed=dict(failed))
