"""Decide, when a stored tick is about to start, whether it still runs.

Invariant: a tick is audited before it is skipped, and one that has been attempted or replayed is
never skipped. Like a discarded message, a skipped tick gets an inbox row, so it cannot run later.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import cast

from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.failures import reason_of, warning
from postroom.consumer.scheduler import pause_of, skip_warning
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.consumer.task_rules import TaskRules
from postroom.consumer.transactions.executor import Transaction, Work
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import SENSITIVE
from postroom.policies.schedule import Missed, Schedule, is_skipped
from postroom.store.lane import Lane, Pause
from postroom.store.tasks import is_replayed, skip_detail, tick_time

_GRANTS = "its role needs select on postroom_schedule, and insert on postroom_audit"


@dataclass(slots=True)
class _Task:
    """What this process remembers of one periodic task."""

    audited: set[Row] = field(default_factory=set)
    """The queued ticks that the last audit record covers."""
    awaits_successor_of: datetime | None = None
    """Its last tick, if that was skipped for one that had not been put yet."""
    recovered_in: Lane | None = None
    """The lane, with its epoch, in which a dead owner's call was last repeated."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Policy:
    """Which of a task's ticks are skipped at one moment."""

    missed: Missed
    now: datetime
    pause: Pause | None
    latest: datetime | None
    """The tick that `missed="latest"` keeps; None if that is still to be put."""

    def skips(self, tick: datetime) -> bool:
        if self.pause is not None:
            return self.missed != "all" or tick >= self.pause.since
        is_latest = self.latest is not None and tick >= self.latest
        return is_skipped(tick, self.now, self.missed, is_latest=is_latest)


class StaleTicks:
    """Applies `missed`, and the pause of a task, to stored ticks."""

    def __init__(self, parts: SharedParts, ahead: ReadAhead) -> None:
        self._consumer = parts.options.name
        self._handlers = parts.options.handlers
        self._store = parts.options.store
        self._database = parts.database
        self._stats = parts.running.stats
        self._skips = parts.skips
        self._emit = parts.observers.emit
        self._ahead = ahead
        self._tasks: dict[str, _Task] = {}
        self._has_warned = False

    async def skip(self, row: Row, admission: Admission) -> bool:
        """Skip the tick if it must not run; return whether it was skipped."""
        message = row.entry.message
        rules = self._handlers.matcher.task_of(message)
        if rules is None or rules.schedule is None:
            return False
        if rules.sensitive and SENSITIVE not in message.headers:
            # An operator who triggers a task may not have its declaration.
            message = message.with_headers({**message.headers, SENSITIVE: "true"})
            row.entry = replace(row.entry, message=message)
        task = self._tasks.setdefault(rules.name, _Task())
        tick = _unattempted_tick(row)
        if tick is None:
            return False
        if row not in task.audited and not await self._audit_if_stale(row, rules, tick, admission):
            task.awaits_successor_of = None
            return False
        if await self._database.run(self._mark(row)):
            self._stats.note(message, f"{rules.name} skipped this tick, and did not run")
            self._skips.add_intended(message, "stale")
        return True

    async def _audit_if_stale(
        self, row: Row, rules: TaskRules, tick: datetime, admission: Admission
    ) -> bool:
        """Return whether the tick is to be skipped; one record covers the stale ones behind it."""
        task = self._tasks[rules.name]
        try:
            policy = await self._policy(rules, tick)
            if not policy.skips(tick):
                if self._handlers.uses_inbox(row.entry.message):
                    return False
                # Its attempt would not see the inbox row of a skip whose settle was lost.
                return not await self._database.executor.dry_run(self._mark(row))
            if not await self._database.executor.dry_run(self._mark(row)):
                return True  # it has run or was skipped, and only its settle is missing
            # Without admission, its attempt is refused too.
            if not admission.is_open() or self._is_interrupted_call(row, task):
                return False
            stale = _stale_run([row, *self._ahead.queued_behind(row)], policy)
            times = sorted(stale.values())
            detail = skip_detail(rules.name, times)
            audit = self._store
            await audit.record("skip", actor=self._consumer, detail=detail, count=len(times))
        except StoreError as error:
            self._warn(error)
            return False
        task.audited = set(stale)
        task.awaits_successor_of = times[-1] if policy.latest is None else None
        if policy.pause is None:
            self._emit(skip_warning(self._consumer, rules.name, times))
        return True

    def _is_interrupted_call(self, row: Row, task: _Task) -> bool:
        """Return whether a dead process may have been calling it; true once for each takeover."""
        registration = self._handlers.find(row.entry.message)
        is_call = registration is not None and not registration.transaction
        if is_call and row.is_recovered and task.recovered_in != row.lane:
            task.recovered_in = row.lane
            return True
        return False

    def _mark(self, row: Row) -> Work[int]:
        """Return work that writes the inbox row, unless a failover may have lost the audit."""
        statement = self._store.mark(self._consumer, row.entry.message.id)

        async def work(transaction: Transaction) -> int:
            count = await transaction.joined.run(statement)
            await self._database.fence.require(transaction.joined)
            if row.is_forgotten:  # the fence has already accepted the new server
                raise StoreUnavailable("the database's server has changed since a tick was read")
            return count

        return work

    async def _policy(self, rules: TaskRules, tick: datetime) -> _Policy:
        pause = await pause_of(self._store, self._consumer, rules.name)
        now = await self._store.now()
        policy = _Policy(missed=rules.missed, now=now, pause=pause, latest=None)
        if rules.missed != "latest" or pause is not None or not policy.skips(tick):
            return policy
        for record in await self._store.schedules():
            if (record.consumer, record.name) == (self._consumer, rules.name):
                following = cast("Schedule", rules.schedule).next_after(record.covered_until)
                is_due = following is not None and following <= now
                # Behind a lasting backlog, each tick has a due successor when its turn comes.
                skipped = self._tasks[rules.name].awaits_successor_of
                has_waited = skipped is not None and tick > skipped
                may_wait = self._handlers.puts_ticks and not has_waited
                latest = None if is_due and may_wait else record.last_tick or tick
                return replace(policy, latest=latest)
        return replace(policy, latest=tick)

    def _warn(self, error: StoreError) -> None:
        """Raise an outage; after any other error the tick runs, so that no other task waits."""
        if isinstance(error, StoreUnavailable):
            raise error
        if not self._has_warned:
            self._has_warned = True
            problem = f"it runs ticks that it may have to skip: {reason_of(error)}"
            self._emit(warning(self._consumer, problem, _GRANTS))


def _unattempted_tick(row: Row) -> datetime | None:
    entry = row.entry
    # A worker without the task has left it to the others, and has not started it.
    has_started = entry.error is not None and entry.wait_reason != "no_handler"
    if entry.attempts or has_started or is_replayed(entry.message):
        return None
    return tick_time(entry.message)


def _stale_run(rows: Iterable[Row], policy: _Policy) -> dict[Row, datetime]:
    """Return the first rows that are ticks to skip, with their times."""
    stale: dict[Row, datetime] = {}
    for row in rows:
        tick = _unattempted_tick(row)
        if tick is None or not policy.skips(tick):
            break
        stale[row] = tick
    return stale
