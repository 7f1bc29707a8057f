"""Tell a long attempt from a hung one, and from a backlog."""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from postroom._internal import shell
from postroom._internal.clock import span
from postroom.message import Entry, State
from postroom.operations.running import RunningMessage
from postroom.operations.status.model import UNSENT, ConsumerStatus, RouteStatus
from postroom.operations.status.problems import ProblemCode, StatusFinding
from postroom.store import Query, Store

_SAMPLED = 100
"""How many rows are read, besides the running ones, to find the oldest that waits."""


def hung_attempts(
    inbox: ConsumerStatus, now: datetime, default: timedelta, options: Sequence[str]
) -> Iterator[StatusFinding]:
    """Yield the attempts past their own limit or, without one, past `default`."""
    about = f"consumer {inbox.name}"
    for attempt in inbox.attempts:
        age = now - attempt.started_at
        limit = default if attempt.limit is None else timedelta(seconds=attempt.limit)
        if age <= limit:
            continue
        beyond = "" if attempt.limit is None else f", beyond its limit of {span(limit)}"
        separator = ["--"] if attempt.message_id.startswith("-") else []
        yield StatusFinding(
            code=ProblemCode.HANDLER_SLOW,
            about=about,
            problem=f"a handler has been running for {span(age)}{beyond}: "
            f"{attempt.handler} in {attempt.process}",
            command=("cancel", *options, *separator, shell.quote(attempt.message_id)),
            task=attempt.handler,
        )
    if inbox.unlisted_since and (age := now - inbox.unlisted_since) > default:
        problem = f"a handler has been running for {span(age)}"
        fix = "set `timeout` on it if it can hang"
        yield StatusFinding(code=ProblemCode.HANDLER_SLOW, about=about, problem=problem, fix=fix)


async def oldest_waiting(
    store: Store, route: RouteStatus, attempts: Sequence[RunningMessage], now: datetime
) -> datetime | None:
    """Return since when the oldest stored message has waited.

    A running message and those of its key do not age during the attempt. Their earlier wait counts,
    or a key whose attempts follow each other could fall behind unnoticed.
    """
    by_id = {attempt.message_id: attempt for attempt in attempts}
    by_key = {attempt.key: attempt for attempt in attempts if attempt.key is not None}

    def due_at(row: Entry) -> datetime:
        return max(filter(None, (row.created_at, row.message.deliver_at)), default=now)

    def waiting_since(row: Entry) -> datetime:
        attempt = by_id.get(row.message.id) or by_key.get(row.message.key or "")
        if attempt is None:
            return due_at(row)
        return min(due_at(row) + (now - attempt.started_at), now)

    limit = _SAMPLED + len(attempts)
    times = []
    # One query for all states would read the sent rows too, and so may held rows of one route.
    for state in UNSENT if route.counts[State.HELD] else (State.READY, State.WAITING):
        query = Query(states=(state,), route=None if state is State.HELD else route.name)
        rows = await store.find(query, limit=limit)
        times += [waiting_since(row) for row in rows if row.route == route.name]
        if len(rows) == limit:
            times.append(due_at(rows[-1]))  # an unread row can be this old
    return max(min(times), route.oldest_at) if times and route.oldest_at else route.oldest_at
