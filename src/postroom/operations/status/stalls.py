"""Report a consumer that finishes nothing although work waits, and say what holds it up.

A pause, a rate limit, and an attempt that reports progress or is within its `timeout` or
`time_limit` are no stall. A wait for a database lock is also reported while other keys continue:
after 45 seconds or, if the handler has a time limit, when its retry waits for the lock. Cancelling
does not help then, because the next message waits for the same lock. Any other attempt that holds
up its key is reported after 90 seconds.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from enum import Enum, auto

from postroom._internal import shell
from postroom._internal.clock import span
from postroom._internal.printable import printable
from postroom.broker import QueueStatus
from postroom.errors import StoreError
from postroom.message import State
from postroom.observe.worker_reports import WATCH
from postroom.operations.groups import consumer_of_group
from postroom.operations.notices import counted
from postroom.operations.running import RunningMessage, pausing_messages
from postroom.operations.sources import Sources
from postroom.operations.status.attempts import SET_CONCURRENCY, is_within_own_limit
from postroom.operations.status.model import ConsumerStatus, Status
from postroom.operations.status.problems import ProblemCode, StatusFinding
from postroom.store import Query, inbox_route
from postroom.store.lock_holders import LockHolders
from postroom.store.workers import Worker

STALLED_AFTER = timedelta(seconds=45)
_KEY_STALLED_AFTER = 2 * STALLED_AFTER
_MAX_KEYS = 5
_IF_SLOW = (
    "if handlers may take that long, let them call `context.report_progress`, or give them a "
    "`timeout`; if they hang, restart the worker, which runs their messages again"
)
_TIMEOUT = 3.0
"""Seconds for the database to tell who holds a lock."""
_HEARTBEAT_DELAY = timedelta(seconds=5)


class _Case(Enum):
    PAUSED = auto()
    """Also without a worker; other findings report both."""
    WORKING = auto()
    STUCK = auto()
    """Messages wait behind handlers that do not finish."""
    MOSTLY_STUCK = auto()
    """The same for most slots, as after an operator has freed one."""
    IDLE = auto()
    """Messages wait, and no handler runs. They may be new, so a later reading decides."""
    MAYBE_LOCKED = auto()
    """A stall only if a database lock explains it."""


class _SharedStall(StatusFinding):
    """A stall whose cause lies outside the running messages: a lock, or all of them hang."""


class Stalls:
    """Finds the stalled consumers in consecutive readings."""

    def __init__(self) -> None:
        self._idle: dict[tuple[str | None, str], tuple[float, int]] = {}
        """By outbox and consumer: since when it starts nothing, and how many messages wait."""
        self.undecided = False
        """Set when only a later reading can tell whether a consumer starts its work."""

    async def find(self, status: Status, sources: Sources) -> list[StatusFinding]:
        """Return a finding for each stall; only a suspected one causes a query."""
        findings: list[StatusFinding] = []
        for inbox in status.consumers:
            if inbox.operator_pause:
                continue
            pausing = list(_pausing_findings(inbox, status.at, sources))
            findings += pausing
            if not pausing and (finding := await self._stall(inbox, status, sources)):
                findings.append(finding)
        return findings

    async def _stall(
        self, inbox: ConsumerStatus, status: Status, sources: Sources
    ) -> StatusFinding | None:
        key = sources.postroom.name, inbox.name
        earlier = self._idle.pop(key, None)
        queues = _queues_of(inbox.name, status, sources.postroom.name)
        waiting = _waiting(inbox, queues)
        case, since = _classify(inbox, queues, waiting, status.at)
        if case is _Case.PAUSED:
            return None
        if case is _Case.WORKING:
            return await _partial_stall(inbox, status.at, sources)
        if case is _Case.IDLE:
            seen_at = earlier[0] if earlier and waiting >= earlier[1] else time.monotonic()
            self._idle[key] = seen_at, waiting
            if time.monotonic() - seen_at < WATCH:
                self.undecided = True
                return None
        age = status.at - min([since, *_unlimited_starts(inbox, status.at)])
        locks = await _lock_holders(inbox, sources, age)
        if case is _Case.MAYBE_LOCKED and not locks.is_cause:
            return None
        problem = f"nothing has been handled for {span(status.at - since)}"
        if case is _Case.MOSTLY_STUCK:
            problem = f"most of its handlers have not finished in {span(status.at - since)}"
        if waiting:
            problem += f", and {counted(waiting, 'message')} {'wait' if waiting > 1 else 'waits'}"
        return _stall_finding(inbox, problem, locks, sources)


def _classify(
    inbox: ConsumerStatus, queues: Sequence[QueueStatus], waiting: int, now: datetime
) -> tuple[_Case, datetime]:
    """Return the first case that fits one reading, and since when the consumer is in that case."""
    workers = [worker for worker in inbox.workers if worker.is_alive]
    # A lock timeout pauses the consumer, between attempts that wait for the same lock.
    if not workers or (inbox.paused and not any(worker.is_paused_by_lock for worker in workers)):
        return _Case.PAUSED, now
    finished_at = _last_progress(inbox.workers, with_failures=True)
    succeeded_at = _last_progress(inbox.workers, with_failures=False)
    starts = _unlimited_starts(inbox, now)
    arrivals = filter(None, [inbox.oldest_at, *(queue.oldest_at for queue in queues)])
    since = max(finished_at, min(starts or arrivals, default=finished_at))
    is_overdue = now - since >= STALLED_AFTER
    has_overdue_work = is_overdue and waiting and not inbox.paused
    only_fails = finished_at > succeeded_at and now - succeeded_at >= STALLED_AFTER
    has_more_work = waiting or inbox.counts[State.WAITING] or inbox.paused
    slots = sum(worker.concurrency for worker in workers)
    is_full = len(inbox.attempts) >= slots
    hung = [start for start in starts if now - start >= STALLED_AFTER]
    most_hang = len(hung) > max(slots / 2, 1) and waiting and not inbox.paused
    cases = (
        (has_overdue_work and starts, _Case.STUCK, since),
        (has_overdue_work and not (inbox.attempts or _may_wait(workers)), _Case.IDLE, since),
        (most_hang, _Case.MOSTLY_STUCK, max(hung, default=now)),
        # Timeouts free the slots without any progress.
        (only_fails and inbox.attempts and has_more_work, _Case.MAYBE_LOCKED, succeeded_at),
        # A broker may not count the messages that it has delivered in advance.
        (is_overdue and starts and queues and is_full, _Case.MAYBE_LOCKED, since),
    )
    return next(((case, at) for fits, case, at in cases if fits), (_Case.WORKING, now))


def _unlimited_starts(inbox: ConsumerStatus, now: datetime) -> list[datetime]:
    """Return the start or last progress of each attempt that is not within a limit of its own."""
    return [one.active_at for one in inbox.attempts if not is_within_own_limit(one, now)]


def with_stalls(
    findings: Sequence[StatusFinding], stalls: Sequence[StatusFinding]
) -> Iterator[StatusFinding]:
    """Yield both, but a slow handler once: as a shared stall, or else as its own finding."""
    slow = {
        (one.consumer, one.message_id) for one in findings if one.code is ProblemCode.HANDLER_SLOW
    }
    yield from (stall for stall in stalls if (stall.consumer, stall.message_id) not in slow)
    explained = {stall.consumer for stall in stalls if isinstance(stall, _SharedStall)}
    for finding in findings:
        if finding.code is not ProblemCode.HANDLER_SLOW or finding.consumer not in explained:
            yield finding


def _queues_of(name: str, status: Status, outbox: str | None) -> list[QueueStatus]:
    return [
        queue
        for broker in status.brokers
        for queue in broker.queues or ()
        if queue.group and consumer_of_group(outbox, queue.group) == name
    ]


def _waiting(inbox: ConsumerStatus, queues: Sequence[QueueStatus]) -> int:
    """Return how many messages are due, and neither run nor wait behind a failed one."""
    due = inbox.counts[State.READY] + sum(queue.ready for queue in queues)
    if inbox.attempts:
        due += sum(queue.out for queue in queues)
        if not (inbox.counts[State.WAITING] or inbox.counts[State.DEAD]):
            due += inbox.counts[State.HELD]
    # A running message is either stored or in the broker, where it may not be counted.
    running = len(inbox.attempts) if any(queue.out for queue in queues) else inbox.started
    return max(due - running, 0)


def _last_progress(workers: Sequence[Worker], *, with_failures: bool) -> datetime:
    """Return the last finished or skipped message or progress report, or the workers' start."""
    times = [min(worker.started_at for worker in workers if worker.is_alive)]
    for worker in workers:
        times += [skipped.last_at for skipped in worker.skipped]
        times += filter(None, (attempt.progress_at for attempt in worker.running))
        times += filter(None, (stats.last_success_at for stats in worker.handlers))
        if with_failures:
            times += [attempt.finished_at for attempt in worker.finished]
    return max(times)


def _may_wait(workers: Sequence[Worker]) -> bool:
    """Return whether the workers may have a reason to start nothing."""
    if any(worker.delays_starts or worker.awaiting_turn for worker in workers):
        return True
    return all(worker.is_standing_by or worker.state == "stopping" for worker in workers)


async def _partial_stall(
    inbox: ConsumerStatus, now: datetime, sources: Sources
) -> StatusFinding | None:
    """Return a finding if a lock or a handler holds up some keys while the others continue."""
    suspects = [attempt for attempt in inbox.attempts if _may_be_blocked(attempt, now)]
    if not suspects:
        return None
    oldest = suspects[0]
    age = now - oldest.started_at
    locks = await _lock_holders(inbox, sources, age)
    if not locks.is_cause:
        return await _stalled_key(inbox, now, sources)
    problem = f"attempt {oldest.attempt} of {oldest.handler} has been running for {span(age)}"
    return _stall_finding(inbox, problem, locks, sources)


async def _stalled_key(
    inbox: ConsumerStatus, now: datetime, sources: Sources
) -> StatusFinding | None:
    """Return a finding for the oldest silent attempt behind which stored messages wait."""
    store = sources.inbox(inbox.name).store
    for attempt in inbox.attempts[:_MAX_KEYS]:
        is_silent = now - attempt.active_at >= _KEY_STALLED_AFTER
        if attempt.key is None or not is_silent or is_within_own_limit(attempt, now):
            continue
        query = Query(
            states=(State.READY, State.HELD), route=inbox_route(inbox.name), key=attempt.key
        )
        if any(row.message.id != attempt.message_id for row in await store.find(query, limit=2)):
            problem = (
                f"{attempt.handler} has been running for {span(now - attempt.started_at)} in "
                f"{attempt.process}, and later messages of its key wait"
            )
            finding = _finding(inbox, problem, _IF_SLOW, sources)
            return replace(finding, message_id=attempt.message_id)
    return None


def _may_be_blocked(attempt: RunningMessage, now: datetime) -> bool:
    # With a timeout, a lock shows as one long retry after another.
    if attempt.attempt > 1:
        return True
    return now - attempt.active_at >= STALLED_AFTER and not is_within_own_limit(attempt, now)


async def _lock_holders(inbox: ConsumerStatus, sources: Sources, age: timedelta) -> LockHolders:
    store = sources.inbox(inbox.name).store
    try:
        async with asyncio.timeout(_TIMEOUT):
            return await store.lock_holders(within=age + _HEARTBEAT_DELAY)
    except StoreError, TimeoutError:
        return LockHolders(has_failed=True)


def _stall_finding(
    inbox: ConsumerStatus, problem: str, locks: LockHolders, sources: Sources
) -> StatusFinding:
    if locks.is_cause:
        problem += f". Sessions of its database wait for {locks.lock}"
        fix = locks.remedy
    elif inbox.attempts:
        oldest = inbox.attempts[0]
        problem += f". Its longest attempt is {oldest.handler} in {oldest.process}"
        fix = _IF_SLOW
        if all(worker.concurrency == 1 for worker in inbox.workers if worker.is_alive):
            problem += ", and its handlers run one at a time"
            fix += f"; to run other keys beside a slow handler, {SET_CONCURRENCY}"
    else:
        problem += ". No handler has started"
        fix = "see its workers' logs; if their pools have no free connection, restart the workers"
    if locks.holders and not locks.is_cause:
        problem += f". If handlers open connections of their own, those may wait for {locks.lock}"
    if locks.missing_grant:
        hidden = "the session's age" if locks.holders else "whether it waits for a lock"
        problem += f". This role may not see {hidden}: grant it {locks.missing_grant}"
    elif locks.has_failed:
        problem += ". The database did not tell whether it waits for a lock"
    kind = _SharedStall if locks.is_cause or len(inbox.attempts) > 1 else StatusFinding
    return _finding(inbox, problem, fix, sources, kind=kind)


def _pausing_findings(
    inbox: ConsumerStatus, now: datetime, sources: Sources
) -> Iterator[StatusFinding]:
    for message in pausing_messages(inbox.workers):
        problem = (
            f"message {printable(message.message_id)} has paused it {message.pauses} times in "
            f"{span(now - message.first_at)}, because {message.handler} raises {message.error}"
        )
        fix = "restore what the error names"
        finding = _finding(inbox, problem, fix, sources)
        finding = replace(finding, quoted=message.error, message_id=message.message_id)
        if message.others_succeed:
            fix += (
                ', or take it out of errors={...: "pause"} so that the message is retried, or make '
                "the message a dead letter, which later messages of its key pass"
            )
            yield replace(finding, fix=fix, command=_cancel(inbox, message.message_id, sources))
        else:  # it may be an outage, which must not fire a second alert
            fix += "; if only this message causes the error, see `postroom cancel --help`"
            yield replace(finding, code=ProblemCode.CONSUMER_PAUSED, fix=fix)


def _cancel(inbox: ConsumerStatus, message_id: str, sources: Sources) -> tuple[str, ...]:
    separator = ["--"] if message_id.startswith("-") else []
    option = sources.consumer_option(inbox.name)
    return "cancel", "--from", inbox.name, *option, *separator, shell.quote(message_id)


def _finding(
    inbox: ConsumerStatus,
    problem: str,
    fix: str,
    sources: Sources,
    *,
    kind: type[StatusFinding] = StatusFinding,
) -> StatusFinding:
    home = sources.discovered.get(inbox.name)
    return kind(
        code=ProblemCode.CONSUMER_STALLED,
        about=f"consumer {inbox.name} is stalled",
        problem=problem,
        fix=fix,
        consumer=inbox.name,
        store=None if home is None else home.url or "URL",
    )
