"""Tell a long attempt from a hung one, and from a backlog."""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from postroom._internal import shell
from postroom._internal.clock import span
from postroom.broker import QueueStatus
from postroom.message import Entry, State
from postroom.operations.groups import consumer_of_group
from postroom.operations.running import RunningMessage, running_messages
from postroom.operations.status.model import UNSENT, ConsumerStatus, RouteStatus, Status
from postroom.operations.status.problems import ProblemCode, StatusFinding
from postroom.policies.long_attempts import is_overdue
from postroom.store import Query, Store
from postroom.store.workers import Worker

SET_CONCURRENCY = (
    "set `concurrency=8`, if its handlers lock the shared rows that they read and then change"
)
_SAMPLED = 100
"""How many rows are read, besides the running ones, to find the oldest that waits."""


def hung_attempts(
    inbox: ConsumerStatus, now: datetime, default: timedelta, options: Sequence[str]
) -> Iterator[StatusFinding]:
    """Yield the attempts past their own limit or, without one, past `default`."""
    about = f"consumer {inbox.name}"
    for attempt in inbox.attempts:
        age, silent = now - attempt.started_at, now - attempt.active_at
        if not is_overdue(age.total_seconds(), silent.total_seconds(), attempt.limit, default):
            continue
        limit = attempt.limit
        beyond = "" if limit is None else f", beyond its limit of {span(timedelta(seconds=limit))}"
        separator = ["--"] if attempt.message_id.startswith("-") else []
        yield StatusFinding(
            code=ProblemCode.HANDLER_SLOW,
            about=about,
            problem=f"a handler has been running for {span(age)}{beyond}: "
            f"{attempt.handler} in {attempt.process}",
            fix="if it hangs, restart its worker, which runs the message again; if the same "
            "message hangs again, and its key may continue without it, make it a dead letter",
            command=("cancel", *options, *separator, shell.quote(attempt.message_id)),
            task=attempt.handler,
            message_id=attempt.message_id,
        )


def is_within_own_limit(attempt: RunningMessage, now: datetime) -> bool:
    """Return whether the attempt has a limit and has not passed it, so that waits are expected."""
    return attempt.limit is not None and (now - attempt.started_at).total_seconds() <= attempt.limit


def queue_waiting_since(queue: QueueStatus, status: Status, outbox: str | None) -> datetime | None:
    """Return `oldest_at`, plus the time of the consumer's longest attempt within its own limit.

    A broker does not tell whether its oldest message is that attempt's, or waits behind it.
    """
    name = consumer_of_group(outbox, queue.group)
    for attempt in status.attempts if queue.consumers != 0 else ():
        if attempt.consumer == name and is_within_own_limit(attempt, status.at):
            return _not_aging(queue.oldest_at or status.at, attempt, status.at)
    return queue.oldest_at


def _not_aging(since: datetime, attempt: RunningMessage, now: datetime) -> datetime:
    return min(since + (now - attempt.started_at), now)


async def oldest_waiting(
    store: Store, route: RouteStatus, workers: Sequence[Worker], now: datetime
) -> datetime | None:
    """Return since when the oldest stored message has waited.

    A running message and those of its key do not age during the attempt, and none does while
    attempts within their own limits fill all slots. The earlier wait counts, or a consumer whose
    attempts follow each other could fall behind unnoticed.
    """
    attempts = running_messages(workers)
    expected = [attempt for attempt in attempts if is_within_own_limit(attempt, now)]
    slots = sum(worker.concurrency for worker in workers if worker.is_alive)
    in_last_slot = expected[-1] if 0 < slots <= len(expected) else None
    by_id = {attempt.message_id: attempt for attempt in attempts}
    by_key = {attempt.key: attempt for attempt in attempts if attempt.key is not None}

    def due_at(row: Entry) -> datetime:
        return max(filter(None, (row.created_at, row.message.deliver_at)), default=now)

    def waiting_since(row: Entry) -> datetime:
        attempt = by_id.get(row.message.id) or by_key.get(row.message.key or "") or in_last_slot
        if attempt is None:
            return due_at(row)
        return _not_aging(due_at(row), attempt, now)

    limit = _SAMPLED + len(attempts)
    times = []
    # One query for all states would read the sent rows too, and so may held rows of one route.
    for state in UNSENT if route.counts[State.HELD] else (State.READY, State.WAITING):
        query = Query(states=(state,), route=None if state is State.HELD else route.name)
        rows = await store.find(query, limit=limit)
        times += [waiting_since(row) for row in rows if row.route == route.name]
        if len(rows) == limit and rows[-1].route != route.name:
            times.append(due_at(rows[-1]))  # an unread row can be this old
    return max(min(times), route.oldest_at) if times and route.oldest_at else route.oldest_at
