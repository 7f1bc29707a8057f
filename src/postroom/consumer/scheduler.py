"""Put the ticks of a consumer's periodic tasks into its inbox.

Every process tries, and there is no leader: a tick commits together with the next revision of the
task's record, which only one process can write. While a task's last tick is unfinished, its next
ones are not put, unless all must run; so a stuck task does not fill the inbox.

The record says how far the ticks are covered, and no tick is stored ahead of time. So a changed or
removed schedule leaves nothing to cancel.

After a schedule changes, the first new process begins with the ticks that are still due under the
old schedule, and the workers warn while their schedules differ. An old worker leaves the ticks of a
new task to the new processes. A task counts as no longer declared once a tick has passed for which
no process declared it. If it is declared again more than a day after that tick, it begins anew,
without missed ticks.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta

from postroom._internal.tasks import wait_at_most
from postroom.consumer import shared_schedules
from postroom.consumer.failures import reason_of, warning
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.task_rules import TaskRules, tick_id
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.events import Warned
from postroom.events.observers import Observers
from postroom.message import Entry, State
from postroom.policies.schedule import MISSED_AFTER, DueTicks, Schedule
from postroom.store import Kept, Pause, Query, Store, inbox_route, periodic_route
from postroom.store.tasks import ScheduleRecord
from postroom.store.workers import Worker

_SHORTEST_WAIT = timedelta(milliseconds=10)
_UNUSED_WAIT = timedelta(minutes=5)
"""Between two looks for abandoned schedules, while the consumer has none at all."""
_LONGEST_WAIT = timedelta(seconds=15)
_ABANDONED_AFTER = MISSED_AFTER / 2
"""A record that is overdue by this much has no running process with its declaration."""
_RECHECK_AFTER = timedelta(seconds=1)
"""How often a due tick looks whether the previous one has finished."""
_REMOVED_AFTER = timedelta(days=1)
"""A task that no process has declared for less than this may only have been down or rolled back."""
_COMPARE_EVERY = timedelta(minutes=10)
"""How often the other workers are read, to find another service with the same task."""
_NO_TICKS = DueTicks([], [])


class Scheduler:
    """Follows the database's clock, so the clocks of the processes need not agree."""

    def __init__(self, options: ConsumerOptions, observers: Observers) -> None:
        self._options = options
        self._observers = observers
        self._periodic = {
            rules.name: (rules, rules.schedule)
            for rules in options.handlers.tasks.values()
            if rules.schedule is not None
        }
        self._started: set[str] = set()
        """The tasks whose schedule this process has recorded; a peer may replace it later."""
        self._rivals: set[tuple[str, str, str]] = set()
        """The other schedules of its tasks that it has warned of."""
        self._shared: set[str] = set()
        """The tasks that it has warned of, because another service has them too."""
        self._compared_at: datetime | None = None
        self._waits_for_runs = True
        self._problem: str | None = None

    async def run(self, stop: asyncio.Event) -> None:
        """Put ticks until `stop` is set; survives every error of the store."""
        while not stop.is_set():
            try:
                wait = max(await self.step(), _SHORTEST_WAIT)
                self._problem = None
            except StoreUnavailable:
                wait = self._options.poll  # the consumer reports the outage
            except StoreError as error:
                self._warn(error)
                wait = _LONGEST_WAIT
            await wait_at_most(stop.wait(), wait.total_seconds())

    async def catch_up(self) -> None:
        """Put all ticks that are due now; raises StoreUnavailable."""
        store = self._options.store
        self._waits_for_runs = False  # there is no later chance to put them
        try:
            now = await store.now()
            while not await self.step(now):
                pass
        except StoreUnavailable:
            raise
        except StoreError as error:
            self._warn(error)

    async def step(self, now: datetime | None = None) -> timedelta:
        """Put ticks that are due; return the time until the next step, zero after a change."""
        store = self._options.store
        records = {
            record.name: record
            for record in await store.schedules()
            if record.consumer == self._options.name
        }
        if not records and not self._periodic:
            return _UNUSED_WAIT
        now = now or await store.now()
        wait = _LONGEST_WAIT
        for name, (rules, schedule) in self._periodic.items():
            own = records.get(name)
            if own and own.covered_until > now + MISSED_AFTER and await _rewind(store, own):
                return timedelta(0)
            wait = min(wait, await self._advance(store, rules, schedule, own, now))
        for record in records.values():
            if record.name not in self._periodic and _is_abandoned(record, now):
                await store.advance_schedule(replace(record, next_tick=None), (), ())
        if self._periodic and (not self._compared_at or now - self._compared_at > _COMPARE_EVERY):
            self._compared_at = now
            self._warn_of_other_services(await store.workers())
        return wait

    async def _advance(
        self,
        store: Store,
        rules: TaskRules,
        schedule: Schedule,
        record: ScheduleRecord | None,
        now: datetime,
    ) -> timedelta:
        """Make at most one change; return zero after it, or else the time until the next tick."""
        if record is None:
            await self._keep_pause(store, rules)
            record = ScheduleRecord(
                name=rules.name,
                consumer=self._options.name,
                expression=schedule.expression,
                timezone=schedule.timezone,
                created_at=now,
                covered_until=now,
            )
        elif undeclared := _ticks_while_removed(record, now):
            record = replace(record, covered_until=now)
            await self._write(store, rules, schedule, record, DueTicks(undeclared, []))
            return timedelta(0)
        is_same = (record.expression, record.timezone) == (schedule.expression, schedule.timezone)
        if not is_same and rules.name not in self._started:
            await self._replace_schedule(store, rules, schedule, record, now)
            return timedelta(0)
        self._started.add(rules.name)
        if not is_same:
            self._warn_of_rival(record, schedule)
        due = schedule.due(record.covered_until, now, rules.missed)
        if any(due) and (pause := await pause_of(store, record.consumer, record.name)):
            earlier = schedule.due(record.covered_until, min(pause.since, now), "all").to_put
            due = DueTicks([], earlier) if rules.missed == "all" else DueTicks(earlier, [])
            if not earlier:  # the audit log has the pause, in place of its ticks
                record = replace(record, covered_until=now)
            await self._write(store, rules, schedule, record, due)
            return timedelta(0)
        may_wait = self._waits_for_runs and rules.missed != "all"
        if any(due) and may_wait and await unfinished_tick(store, record):
            await _keep_declared(store, schedule, record, now)
            return _RECHECK_AFTER
        next_tick = schedule.next_after(record.covered_until)
        is_unserved = record.next_tick is None or _is_abandoned(record, now)
        if any(due) or (is_unserved and record.next_tick != next_tick):
            await self._write(store, rules, schedule, record, due)
            return timedelta(0)
        return _LONGEST_WAIT if next_tick is None else next_tick - now

    async def _keep_pause(self, store: Store, rules: TaskRules) -> None:
        """A new task with the same function name has renamed this one, which must stay paused."""
        consumer = self._options.name
        if rules.short_name != rules.name:
            pause = await pause_of(store, consumer, rules.short_name)
            if pause is not None:
                route = periodic_route(consumer, rules.name)
                await store.pause(route, actor=pause.actor, reason=pause.reason)

    async def _replace_schedule(
        self,
        store: Store,
        rules: TaskRules,
        schedule: Schedule,
        record: ScheduleRecord,
        now: datetime,
    ) -> None:
        """Finish the due ticks of the recorded schedule; the new one then starts now."""
        # This process may not know the recorded time zone.
        with suppress(SettingsError):
            previous = Schedule.stored(record.expression, record.timezone)
            due = previous.due(record.covered_until, now, rules.missed)
            if any(due):
                await self._write(store, rules, previous, record, due)
                return
        record = replace(record, covered_until=max(record.covered_until, now))
        await self._write(store, rules, schedule, record, _NO_TICKS)

    async def _write(
        self,
        store: Store,
        rules: TaskRules,
        schedule: Schedule,
        record: ScheduleRecord,
        due: DueTicks,
    ) -> None:
        consumer = self._options.name
        covered_until = max([record.covered_until, *due.skipped, *due.to_put])
        changed = replace(
            record,
            expression=schedule.expression,
            timezone=schedule.timezone,
            covered_until=covered_until,
            last_tick=max(due.to_put, default=record.last_tick),
            next_tick=schedule.next_after(covered_until),
        )
        ticks = [Kept(consumer, rules.tick_message(record, tick)) for tick in due.to_put]
        if await store.advance_schedule(changed, ticks, due.skipped) and due.skipped:
            self._observers.emit(skip_warning(consumer, rules.name, due.skipped))

    def _warn_of_other_services(self, workers: Sequence[Worker]) -> None:
        consumer, handlers = self._options.name, self._options.handlers
        own = {kind: handlers.module_of(kind) for kind in handlers.names()}
        for name, (rules, _) in self._periodic.items():
            other = shared_schedules.other_service(rules.message_type, own, consumer, workers)
            if other is not None and name not in self._shared:
                self._shared.add(name)
                problem = shared_schedules.describe(name, other)
                self._observers.emit(warning(consumer, problem, shared_schedules.FIX))

    def _warn_of_rival(self, record: ScheduleRecord, schedule: Schedule) -> None:
        rival = record.name, record.expression, record.timezone
        if rival in self._rivals:
            return
        self._rivals.add(rival)
        problem = (
            f"{record.name} has the schedule {schedule.expression} ({schedule.timezone}) here, but "
            f"{record.expression} ({record.timezone}) in another process, and both tick"
        )
        fix = (
            "unless a deploy is under way, declare the same schedule in every process, or give "
            "each service a consumer of its own"
        )
        self._observers.emit(warning(self._options.name, problem, fix))

    def _warn(self, error: StoreError) -> None:
        problem = f"its periodic tasks do not run: {reason_of(error)}"
        if not self._periodic or problem == self._problem:
            return
        self._problem = problem
        fix = (
            "it keeps trying; its role needs select, insert and update on postroom_schedule, and "
            "insert on postroom_outbox"
        )
        self._observers.emit(warning(self._options.name, problem, fix))


def skip_warning(consumer: str, task: str, skipped: Sequence[datetime]) -> Warned:
    """Return the event for ticks that were skipped."""
    problem = (
        f"{task} skips {len(skipped)} of its ticks, up to {skipped[-1].isoformat()}, "
        "because they could not start in time"
    )
    return warning(consumer, problem, 'declare it with missed="all" if every tick must run')


async def pause_of(store: Store, consumer: str, task: str) -> Pause | None:
    """Return an operator's pause of a periodic task."""
    pauses = await store.pauses()
    route = periodic_route(consumer, task)
    return next((pause for pause in pauses if pause.route == route), None)


async def unfinished_tick(store: Store, record: ScheduleRecord) -> Entry | None:
    """Return the row of the last tick that was put, unless it is handled or dead."""
    if record.last_tick is None:
        return None
    query = Query(route=inbox_route(record.consumer), ids=[tick_id(record, record.last_tick)])
    rows = await store.find(query, limit=1)
    return next((row for row in rows if row.state not in {State.SENT, State.DEAD}), None)


async def _keep_declared(
    store: Store, schedule: Schedule, record: ScheduleRecord, now: datetime
) -> None:
    """Move `next_tick` on while ticks wait, or a process without the task would retire it."""
    if record.next_tick is None or record.next_tick <= now:
        await store.advance_schedule(replace(record, next_tick=schedule.next_after(now)), (), ())


async def _rewind(store: Store, record: ScheduleRecord) -> bool:
    """Move a schedule back that a wrong clock has left in the future; False if it is not.

    A tick that has run early keeps its id, so the inbox drops it when its time comes.
    """
    now = await store.now()  # the time of `catch_up` may be old
    if record.covered_until <= now + MISSED_AFTER:
        return False
    rewound = replace(
        record,
        covered_until=max(now - MISSED_AFTER, min(record.created_at, now)),
        last_tick=None,
        next_tick=None,
    )
    await store.advance_schedule(rewound, (), ())
    return True


def _ticks_while_removed(record: ScheduleRecord, now: datetime) -> list[datetime]:
    """Return the first batch of a task's ticks since its removal, if it must begin anew."""
    if record.next_tick is not None:
        return []
    try:
        schedule = Schedule.stored(record.expression, record.timezone)
    except SettingsError:
        return []
    ticks = schedule.due(record.covered_until, now, "all").to_put
    return ticks if ticks and now - ticks[0] > _REMOVED_AFTER else []


def _is_abandoned(record: ScheduleRecord, now: datetime) -> bool:
    return record.next_tick is not None and now - record.next_tick > _ABANDONED_AFTER
