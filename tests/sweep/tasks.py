"""Enter ticks and failure hooks into the journal as puts, so that all rules apply to them."""

import asyncio
import math
import re
from contextlib import nullcontext
from datetime import datetime, timedelta
from unittest.mock import patch

from postroom.message import REPLAY, State, made_at
from postroom.message.derived_ids import REPROCESS
from postroom.store.outcome import Dead
from tests.sweep.checker import MISSED_AFTER
from tests.sweep.faults import process
from tests.sweep.journal import Put, TickRead
from tests.sweep.loop import LoopClock
from tests.sweep.plan import TASKS

PERIODIC = "tick"
_START = LoopClock().now()
_HOOK = "-hook-"
_CATCH_UP = 90
"""Seconds after which the checker reports the ticks that are still not put."""


def missing_ticks_early(plan):
    """Count a tick as missed after seconds, so that the faults of a history are long enough."""
    if plan.tasks is None:
        return nullcontext()
    return patch("postroom.policies.schedule.MISSED_AFTER", timedelta(seconds=MISSED_AFTER))


def _seconds(moment):
    return (moment - _START).total_seconds()


def tick_label(moment):
    return f"t{_seconds(moment):g}"


def _skipped_span(detail):
    """Return the first and the last tick of an audit record; None if it is about no skip."""
    span = re.fullmatch(f"missed ticks of {PERIODIC}, (.+) to (.+)", detail)
    return span and [_seconds(datetime.fromisoformat(text)) for text in span.groups()]


def hook_label(journal, message_id, task_label):
    """Return the label of a hook's message; an unknown one if no dead letter of the task has it."""
    put = journal.puts.get(message_id)
    is_owed = put is not None and put.label.startswith(task_label + _HOOK)
    return put.label if is_owed else f"a hook of {task_label} without a dead letter"


class TaskRecorder:
    def __init__(self, tenant):
        self._tenant = tenant
        self._plan = tenant.plan.tasks
        self._journal = tenant.journal
        self._triggered = set()
        tenant.database.after_call["advance_schedule"].append(self._note_ticks)
        tenant.database.after_call["read"].append(self._note_reads)
        tenant.database.after_call["find"].append(self._note_unfinished_ticks)
        tenant.database.on_audit = self._note_skip
        if self._plan.hook_behaviour:
            tenant.database.after_call["settle"].append(self._note_hooks)
            tenant.database.after_call["settle_handed_over"].append(self._note_own_hook)

    def _note_skip(self, detail):
        if span := _skipped_span(detail):
            first, last = span
            pairs = {(TASKS, f"t{tick:g}") for tick in self._plan.ticks if first <= tick <= last}
            self._tenant.commits.note_skipped(pairs)

    def _note_own_hook(self, is_done, _row, settled):
        self._note_hooks([settled.entry.seq] if is_done else [], (), [settled])

    def _note_ticks(self, is_written, _record, ticks, _skipped):
        journal = self._journal
        for tick in ticks if is_written else ():
            moment = datetime.fromisoformat(tick.message.headers["task-tick"])
            seconds, label = _seconds(moment), tick_label(moment)
            behaviour = self._plan.tick_behaviour if seconds == self._plan.ticks[1] else "works"
            duration = self._plan.tick_seconds if seconds in self._plan.ticks[:2] else 0.01
            journal.puts[tick.message.id] = Put(label, TASKS, PERIODIC, TASKS, behaviour, duration)
            if made_at(tick.message.id) is not None:
                self._triggered.add(tick.message.id)
                continue
            journal.stored_ticks.append(seconds)
            # A tick that a restore or failover has lost is put again.
            for excused in (journal.undone, journal.given_up, journal.unordered):
                excused.discard((TASKS, label))

    def _note_reads(self, rows, _lanes):
        for row in rows:
            if row.message.key == PERIODIC and row.message.id in self._journal.puts:
                label = self._journal.puts[row.message.id].label
                was_attempted = row.error is not None or REPLAY in row.message.headers
                read = TickRead(self._tenant.clock.elapsed(), label, process.get(), was_attempted)
                self._journal.tick_reads.append(read)

    def _note_unfinished_ticks(self, rows, _query):
        finished = State.SENT, State.DEAD
        if any(row.message.key == PERIODIC and row.state not in finished for row in rows):
            self._journal.ticks_unfinished_at.append(self._tenant.clock.elapsed())

    def _note_hooks(self, done, _lanes, settled):
        puts = self._journal.puts
        for row in settled:
            task = puts.get(row.entry.message.id)
            is_task = task is not None and task.route == TASKS and _HOOK not in task.label
            # A reprocessed call has succeeded before, so it is owed no hook.
            is_owed = is_task and REPROCESS not in row.entry.message.headers
            if is_owed and isinstance(row.outcome, Dead) and row.entry.seq in done:
                self._note_hook(row.entry.message.id, getattr(row.outcome, "hook", None))
                if row.outcome.error.startswith("expired"):
                    _, label = self._journal.stored_hooks[-1]
                    self._journal.hooks_of_expired.add(label)

    def _note_hook(self, call_id, hook):
        """A hook that a restore or failover has lost returns with the same label and id."""
        journal, puts = self._journal, self._journal.puts
        deaths = sum(dead_id == call_id for dead_id, _ in journal.stored_hooks)
        label = f"{puts[call_id].label}{_HOOK}{deaths}"
        hook_id = hook.message.id if hook else label
        for other_id, put in list(puts.items()):
            if (other_id == hook_id) != (put.label == label):
                if not journal.has_deleted_records:
                    journal.errors.append(f"{put.label} and {label} disagree on their ids")
                self._retire(other_id, label)
        puts[hook_id] = Put(label, TASKS, None, TASKS, self._plan.hook_behaviour, 0.01)
        journal.stored_hooks.append((call_id, label))
        for excused in (journal.undone, journal.given_up, journal.unordered):
            excused.discard((TASKS, label))

    def _retire(self, hook_id, new_label):
        """A hook's id is used again after its inbox row was pruned."""
        put = self._journal.puts.pop(hook_id)
        if put.label != new_label:
            self._journal.puts[put.label] = put
        for run in self._journal.runs:
            if run.label == put.label:
                run.follow_up_id = None

    def hooks_of(self, call_ids):
        """Return the ids of these calls' hooks, oldest first."""
        ids = {put.label: message_id for message_id, put in self._journal.puts.items()}
        return [ids[label] for call_id, label in self._journal.stored_hooks if call_id in call_ids]

    def undone_ids(self):
        """Return the ticks and hooks that a restore or failover has lost, and that may return."""
        stored = {f"t{seconds:g}" for seconds in self._journal.stored_ticks}
        stored |= {label for _, label in self._journal.stored_hooks}
        return {
            message_id
            for message_id, put in self._journal.puts.items()
            if (put.key == PERIODIC or _HOOK in put.label) and put.label not in stored
            if message_id not in self._triggered
        }

    async def wait_for_last_tick(self):
        for _ in range(_CATCH_UP if self._plan.ticks else 0):
            for record in await self._tenant.store.schedules():
                if _seconds(record.covered_until) >= self._plan.ticks[-1]:
                    return
            await asyncio.sleep(1)

    async def note_schedule(self):
        store, journal = self._tenant.store, self._journal
        for record in await store.schedules():
            journal.schedule_began = _seconds(record.created_at)
            if _seconds(record.covered_until) < max(self._plan.ticks, default=0):
                await asyncio.sleep(2)  # it has waited for an unfinished tick, and advances late
        journal.skips = []
        journal.task_pauses = []
        for entry in reversed(await store.audit(limit=10_000)):
            at = _seconds(entry.at)
            if entry.action == "pause" and f"periodic:{TASKS}:" in entry.detail:
                journal.task_pauses.append((at, math.inf))
            if entry.action == "resume" and f"periodic:{TASKS}:" in entry.detail:
                journal.task_pauses[-1] = journal.task_pauses[-1][0], at
            if span := _skipped_span(entry.detail):
                journal.skips.append((*span, entry.count, at))
