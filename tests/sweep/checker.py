"""The guarantees, as rules over a journal. It imports nothing from Postroom.

Beside loss, repeated effects and order, it checks these rules:

- A relay publishes, and a call starts, only under a valid lease. No lane moves during a publish, an
  awaited call ends with its lease, and a call commits only while its process owns the lane.
- A delivery is acknowledged only once its inbox row or its stored message is committed.
- A confirmed message is published again, and a successful call repeated, only after a crash, a lost
  lease, a failover or an operator's command.
- Only a handler's own failure is an attempt, a failed run has no effect, and `RetryAfter` is
  obeyed.
- No paused or expired message is published or started. A paused consumer receives nothing unless
  its broker has a delivery limit, and in the pause after a failover stores nothing.
- A stored message behind a waiting or parked one is held.
- A key's versions only rise, and no gap is skipped before its patience is over.
- A replay from before a prune is refused, as is a replay or discard without a filter. A replay
  after its key has continued gives a warning, and no repeated settle undoes a replay.
- Each tick takes effect once and in order, or is in the audit log as skipped.
- Each time a task becomes a dead letter, its hook takes effect once; no other hook runs.
- A cancelled message does not start until it is replayed, whatever delivers it again.
- A unique value has one message in each window, and a put that rolled back suppresses none.
- Waiting returns a message to its broker only while it has used less than half of its deliveries.
- If a message has no effect, a dead letter, a count or a problem in `status` says so.
- A sensitive message leaves no row once it is done, and its secret is in no event, error, header,
  audit record or archive.
"""

import math
from collections import Counter
from itertools import groupby, zip_longest

TASKS = "tasks"
LEASE = 6
MAX_ATTEMPTS = 4
RETRY_AFTER = 4
PATIENCE = 10
TIME_LIMIT = 7.5
LISTED_AFTER = 2
MISSED_AFTER = 2
_CANCELLED_WITHIN = 2.5
_STOPPED_WITHIN = 4
"""Seconds after which a handler that ignores an interruption has its thread stopped."""
_HANDED_OVER_WITHIN = 5
_RECOVERY = 3 * LEASE
"""Seconds after a fault in which work may still be slow."""
_STANDSTILL = 30
_IDLE_SAMPLES = 5
_UNHELD_SAMPLES = 3
DELIVERY_LIMIT = "the broker's delivery limit"
NOTICE = "notice"
"""Stands for the consumer in the effect of a handler's unique put."""
_CLAIM_TOLERANCE = 0.01
"""Seconds around the end of a window in which either result of a unique put is right."""
_ROUND = 2.5
"""Seconds for which a relay may go on publishing what it has read."""
_EXPIRY_GRACE = 1.1
_LEASE_CHECK = 1.1
_SHORTEST_TIMEOUT = 7.4
_UNCOUNTED = 10
"""Seconds for which an error that may be an outage counts no attempt."""
_STALLS = {"delay", "freeze", "timeout"}
_HEARTBEAT_LOSSES = {*_STALLS, "kill", "outage", "refusal", "deadlock", "failover"}
_COUNT_LOSSES = {"kill", "failover"}
_LOST_REPLIES = {*_COUNT_LOSSES, "outage", "timeout"}
_LEASE_LOSSES = {"kill", "freeze", "renewal", "failover"}
"""The kinds of faults after which another process may repeat what one has done."""


def problems_in(plan, journals):
    """Yield each violation as `kind: detail`."""
    all_runs = [run for journal in journals for run in journal.runs]
    for journal in journals:
        yield from _problems_of_tenant(plan, journal, all_runs)


def _problems_of_tenant(plan, journal, all_runs):
    yield from (f"error: {error}" for error in journal.errors)
    left = journal.samples[-1].unfinished
    if left:
        yield f"stuck: {sorted(left)[:5]} after {len(journal.crashes)} crashes"
    yield from _health(plan, journal)
    if any(not checked and not warned for checked, warned in journal.comparisons):
        yield "empty check: reconcile passed, and had checked nothing"
    yield from (f"secret shown: in {place}" for place in sorted(journal.leaks))
    yield from (f"not refused: {command}" for command in journal.unrefused)
    yield from (
        f"call without a lease: {label} in {name}" for name, label in journal.unleased_calls
    )
    yield from (f"no warning: {label} in {name}" for name, label in sorted(journal.unwarned))
    yield from _acknowledgements(journal)
    yield from _settles(journal)
    yield from _publishes(plan, journal)
    yield from _unique_puts(journal)
    yield from () if left else _edits(journal)
    if plan.tasks:
        yield from _TickRules(plan.tasks, journal).problems()
    for consumer in plan.consumers:
        rules = _ConsumerRules(plan, consumer, journal, all_runs)
        yield from () if left else rules.losses()
        for rule in (rules.repeats, rules.order, rules.dead_letters, rules.starts, rules.pauses):
            yield from rule()
        for rule in (rules.cancellations, rules.deliveries_in_pauses, rules.holds):
            yield from rule()
        yield from (*rules.forced_ends(), *rules.stays_cancelled(), *rules.waits_for_long_calls())
        for rule in (rules.follow_ups, rules.commits, rules.reruns, rules.attempts, rules.versions):
            yield from rule()
        yield from (*rules.returns(), *rules.reports())
        if plan.unique and consumer.puts:
            yield from rules.notices()
        if consumer.options["rate_limit"]:
            yield from rules.rate_limit()


def _is_disturbed(journal, start, end, kinds=None):
    """Return whether a fault, of any kind or of one of these, overlaps the period."""
    return any(
        began <= end and start <= ended and (kinds is None or kind in kinds)
        for kind, began, ended in journal.faults
    )


def _has_stopped_in_outage(journal):
    """Return whether a process may have stopped while it could not write its last heartbeat."""
    return any(
        kind == "restart" and _is_disturbed(journal, began, ended, {"outage"})
        for kind, began, ended in journal.faults
    )


def _may_be_forgotten(journal, start, end):
    """Return whether a process may have lost its lanes before it could record its work."""
    start -= LEASE
    if _is_disturbed(journal, start, end, _LEASE_LOSSES):
        return True
    if any(start <= at <= end for _, at in journal.crashes):
        return True
    failures = {"outage", "deadlock", "refusal", "timeout"}
    return all(_is_disturbed(journal, start, end, kinds) for kinds in ({"restart"}, failures))


def _acknowledgements(journal):
    for (name, label), at in journal.unrecorded_acks:
        is_undone = _is_disturbed(journal, at - 3 * LEASE, at, {"failover"})
        if not (is_undone or journal.has_deleted_records):
            yield f"acknowledged without a record: {label} in {name}"


def _settles(journal):
    for at in journal.unowned_settles:
        if not _is_disturbed(journal, 0, at, {"failover"}):  # a standby grants an epoch again
            yield f"settled without its lane: at {at:.1f} s"
    dead_at = {}
    for label, at in journal.dead_settles:
        last, dead_at[label] = dead_at.get(label), at
        if last is None or _is_disturbed(journal, last, at, {"failover"}):
            continue
        if not any(other.label == label and last < other.at < at for other in journal.publishes):
            yield f"replay undone: {label} at {at:.1f} s"


def _publishes(plan, journal):
    puts = {put.label: put for put in journal.puts.values()}
    confirmed_at, failures = {}, Counter()
    for publish in journal.publishes:
        label, at = publish.label, publish.at
        put = puts[label]
        may_lose_lane = _is_disturbed(journal, at - LEASE, at + LEASE, _LEASE_LOSSES)
        # A failover ends a lease at once, also while a slow call is on its way to the broker.
        is_slow = _is_disturbed(journal, at, at, {"delay"})
        was_sent_earlier = is_slow and _is_disturbed(journal, at - 1, at, {"failover"})
        if not ((publish.is_leased or was_sent_earlier) and (publish.kept_lane or may_lose_lane)):
            yield f"published without a lease: {label} at {at:.1f} s"
        is_repeat = label in confirmed_at and label not in journal.resent
        if is_repeat and not _may_be_forgotten(journal, confirmed_at[label], at):
            yield f"published again: {label} at {at:.1f} s"
        if _is_long_after(journal, put.expires_at, at):
            yield f"published after its expiry: {label} at {at:.1f} s"
        for pause in journal.pauses:
            applies = (pause.consumer, pause.process) == (f"route {put.route}", publish.process)
            if applies and at < pause.ended and _is_long_after(journal, pause.began, at):
                yield f"published in a pause: {label} at {at:.1f} s"
        if publish.answer == "confirmed":
            confirmed_at[label] = at
        failures[label] += publish.answer in {"RefusedForNow", "OutcomeUnknown"}
    for label in sorted(journal.dead_in_outbox):
        if failures[label] < plan.publish_attempts and puts[label].refusal != "too-large":
            yield f"false dead letter: {label} in the outbox"


def _skips_delay(last, run):
    if last.outcome == "retry-after":
        return run.began < last.ended + RETRY_AFTER - 0.01
    if last.outcome == "fatal":
        return run.outcome == "fatal"  # a replay would have fixed it
    return last.outcome == "fails-once" and run.attempt <= last.attempt == 1


def _is_long_after(journal, start, at):
    return at > start + _ROUND and not _is_disturbed(journal, start, at, _STALLS)


def _health(plan, journal):
    # A message that waits for a version is checked again after up to 30 seconds.
    has_gaps = any(consumer.options["versions"] == "park-gaps" for consumer in plan.consumers)
    limit = _STANDSTILL + LEASE * has_gaps
    for (unfinished, is_healthy), group in groupby(journal.samples, lambda sample: sample[1:3]):
        times = [sample.at for sample in group]
        if unfinished and is_healthy and times[-1] - times[0] > limit:
            yield f"healthy while work stood still: from {times[0]:.0f} s"


def _unique_puts(journal):
    """The rules of the consumers then show that only the written ones take effect."""
    window_ends = {}
    for put in journal.unique_puts:
        remaining = window_ends.get(put.claim, -1) - put.at
        if put.is_written and remaining > _CLAIM_TOLERANCE:
            yield f"not unique: {put.label}"
        if not put.is_written and remaining < -_CLAIM_TOLERANCE:
            yield f"suppressed: {put.label}"
        if put.is_written:
            window_ends[put.claim] = put.at + put.window


def _edits(journal):
    """A run of the debounced call starts after each edit, unless an operator deleted its call."""
    for edit in journal.edits:
        if (TASKS, edit.call) not in journal.given_up and not _has_run_after(journal, edit):
            yield f"edit not seen: {edit.label}"


def _has_run_after(journal, edit):
    """A later edit's call does not count, unless a replay may have put it first."""
    is_replayed = (TASKS, edit.call) in journal.dead
    edits = journal.edits if is_replayed else journal.edits[: journal.edits.index(edit) + 1]
    calls = {other.call for other in edits}
    return any(
        run.label in calls and (run.has_committed_put or run.outcome == "ignored")
        for run in journal.runs[edit.runs_before :]
    )


class _TickRules:
    """The rules of the consumers then show that each other stored tick takes effect once."""

    def __init__(self, tasks, journal):
        self._tasks = tasks
        self._journal = journal
        self._is_calm = not (journal.faults or journal.crashes)
        self._due = [tick for tick in tasks.ticks if tick > journal.schedule_began]
        self._runs = {
            tick: [run for run in journal.runs if (run.consumer, run.label) == _tick_pair(tick)]
            for tick in self._due
        }

    def problems(self):
        for rule in (self.puts, self.skips_at_start, self.starts, self.backlog):
            yield from rule()

    def puts(self):
        """Each tick is stored, audited as skipped, or in a pause of its task."""
        journal, stored = self._journal, self._journal.stored_ticks
        if self._tasks.ticks and journal.schedule_began > 1 and self._is_calm:
            yield f"late schedule: from {journal.schedule_began:.1f} s"
        skipped = []
        for first, last, count, at in journal.skips:
            covered = [tick for tick in self._due if first <= tick <= last]
            if first in stored:
                continue
            # A process that has not noticed a failover may audit a tick that was lost in it.
            if self._is_repeated_after_failover(at, first):
                continue
            skipped += covered
            if count != len(covered) or not all(self._may_skip(tick, at) for tick in covered):
                yield f"wrong skip: {count} ticks from {first:.0f} s"
            has_waited = any(last < time <= at for time in journal.ticks_unfinished_at)
            if self._is_calm and not (has_waited or self._is_paused(at)):
                yield f"wrong skip: {covered} without a fault or an unfinished tick"
        expected = [
            tick for tick in self._due if tick in stored + skipped or not self._is_paused(tick)
        ]
        if sorted(stored + skipped) != expected or stored != sorted(stored):
            yield f"wrong ticks: {stored} stored and {skipped} skipped, of {self._due}"

    def skips_at_start(self):
        for tick, at in _skips_at_start(self._journal):
            if not self._may_skip(tick, at):
                yield f"wrong skip: the stored tick of {tick:.0f} s at {at:.1f} s"
            began = min((run.began for run in self._runs[tick]), default=math.inf)
            has_crashed = any(began <= crashed <= at for _, crashed in self._journal.crashes)
            # A run that ends in an outage counts as no attempt.
            is_outage = any(began <= reported <= at for reported in self._journal.reported_outages)
            is_excused = has_crashed or is_outage or _is_disturbed(self._journal, began, at)
            if began < at and not is_excused:
                yield f"wrong skip: the tick of {tick:.0f} s, which has started"

    def starts(self):
        """A tick does not start if it was stale when it was read, or when an earlier run ended."""
        journal = self._journal
        for tick, following in zip_longest(self._due, self._due[1:], fillvalue=math.inf):
            for run in self._runs[tick][:1]:
                if not self._must_be_judged(run):
                    continue
                is_paused = any(began < tick < end - 0.1 for began, end in journal.task_pauses)
                if is_paused and not _is_disturbed(journal, tick, run.began):
                    yield f"tick in a pause: {tick:.0f} s"
                if self._earliest_start(run) > self._stale_from(tick, following) + 0.1:
                    yield f"stale tick: that of {tick:.0f} s at {run.began:.1f} s"

    def _must_be_judged(self, run):
        """A tick also runs after an attempt, an error of the store, or a call's takeover."""
        read = self._last_read(run)
        if read.was_attempted or _is_disturbed(self._journal, read.at, run.began, {"refusal"}):
            return False
        return not (run.is_call and _may_be_forgotten(self._journal, 0, run.began))

    def _last_read(self, run):
        return max(
            read
            for read in self._journal.tick_reads
            if (read.label, read.process) == (run.label, run.process) and read.at <= run.began
        )

    def _earliest_start(self, run):
        others = (other for runs in self._runs.values() for other in runs)
        ends = [other.ended for other in others if other.process == run.process]
        return max([self._last_read(run).at, *(end for end in ends if end < run.began)])

    def _stale_from(self, tick, following):
        missed = self._tasks.missed
        if missed == "skip":
            return tick + MISSED_AFTER
        # After a skip, the latest tick runs even if its own successor is due.
        if missed == "all" or self._follows_skip(tick) or self._is_dropped_by_pause(following):
            return math.inf
        return max(tick + MISSED_AFTER, following)

    def backlog(self):
        """Only the ticks that were put together wait, and those that an operator has replayed."""
        for sample in self._journal.samples if self._tasks.missed != "all" else ():
            waiting = [
                tick
                for tick, runs in self._runs.items()
                if f"t{tick:g} in inbox:{TASKS}" in sample.unfinished
                if not any(run.began <= sample.at for run in runs)
            ]
            if waiting and waiting[-1] - waiting[0] > MISSED_AFTER:
                yield f"ticks pile up: {waiting} at {sample.at:.1f} s"

    def _may_skip(self, tick, at):
        if self._is_paused(at) or self._is_paused(tick):
            return True
        if self._tasks.missed == "all" or at - tick <= MISSED_AFTER:
            return False
        return self._tasks.missed == "skip" or any(tick < other <= at for other in self._due)

    def _is_repeated_after_failover(self, at, tick):
        journal = self._journal
        # A record of stored ticks may span one that was never stored, without counting it.
        unstored = [skip for skip in journal.skips if skip[0] not in journal.stored_ticks]
        times = [time for first, last, _, time in unstored if first <= tick <= last]
        return at < max(times) and _is_disturbed(self._journal, at - LEASE, at, {"failover"})

    def _follows_skip(self, tick):
        earlier = [other for other in self._journal.stored_ticks if other < tick]
        return any(not self._runs[other] for other in earlier[-3:])

    def _is_dropped_by_pause(self, tick):
        """A pause also drops a tick that was due before it, and waited for an unfinished one."""
        skips = [at for first, last, _, at in self._journal.skips if first <= tick <= last]
        is_stored = tick in self._journal.stored_ticks
        return self._is_paused(tick) or (not is_stored and any(map(self._is_paused, skips)))

    def _is_paused(self, at):
        return any(began <= at <= ended for began, ended in self._journal.task_pauses)


def _tick_pair(tick):
    return TASKS, f"t{tick:g}"


def _is_skipped_tick(journal, pair):
    return any(pair == _tick_pair(tick) for tick, _ in _skips_at_start(journal))


def _skips_at_start(journal):
    """Return the stored ticks that the audit log lists as skipped, each with the time of that."""
    stored = journal.stored_ticks
    return [
        (tick, at)
        for first, last, _, at in journal.skips
        if first in stored
        for tick in stored
        if first <= tick <= last
    ]


class _ConsumerRules:
    def __init__(self, plan, consumer, journal, all_runs):
        self._all_runs = all_runs
        """Those of all tenants: after a crash, a process runs its suspects one at a time."""
        self._plan = plan
        self._consumer = consumer
        self._name = consumer.name
        self._options = consumer.options
        self._journal = journal
        self._puts = {p.label: p for p in journal.puts.values() if p.route == consumer.route}
        self._runs = [run for run in journal.runs if run.consumer == self._name]
        self._effects = Counter(label for name, label in journal.effects if name == self._name)

    def losses(self):
        for label, put in self._puts.items():
            if label not in self._effects and not self._may_have_no_effect(put):
                yield f"lost: {label} in {self._name}"

    def _may_have_no_effect(self, put):
        pair = self._name, put.label
        journal = self._journal
        if pair in journal.given_up or self._behaviour(put) == "ignored":
            return True
        if _is_skipped_tick(journal, pair):
            return True
        if any(put.label == edit.call for edit in journal.edits):
            return True  # the run of another call may stand for it, as `_edits` checks
        if put.expires_at < journal.samples[-1].at and pair in {*journal.dead, *journal.purged}:
            return True
        if put.is_sensitive and pair in journal.purged and self._plan.routes[put.route] != "local":
            return True  # it has no sent row to repair it from
        may_be_stale = self._options["versions"] and self._later_of_key(put)
        return may_be_stale and self._may_be_late(put)

    def returns(self):
        for name, label, count, at in self._journal.returns:
            # A refusal at the start stops a process, or one tenant's consumers, without a signal.
            is_ending = _is_disturbed(self._journal, at - 1, at + 2 * LEASE, {"kill"})
            is_late = count * 2 >= self._plan.delivery_limit
            if name == self._name and is_late and not is_ending:
                yield f"delivery spent on waiting: {label} in {name} at {at:.1f} s"

    def reports(self):
        """A process that dies takes the counts of its last seconds with it."""
        journal = self._journal
        if (report := journal.reports.get(self._name)) is None:
            return
        deleted = sum(name == self._name for name, _ in journal.deleted_unread)
        if report.lost != deleted:
            yield f"unreported: {deleted} deleted in {self._name}, and a problem for {report.lost}"
        skipped = [label for name, label in journal.skipped if name == self._name]
        may_forget = (
            journal.crashes
            or _is_disturbed(journal, 0, math.inf, _COUNT_LOSSES)
            or _has_stopped_in_outage(journal)
        )
        if report.skipped != len(skipped) and not may_forget:
            yield f"unreported: {len(skipped)} skipped in {self._name}, {report.skipped} counted"
        for label, put in self._puts.items():
            if label not in self._effects and label not in skipped and not self._is_told(put):
                yield f"unreported: {label} has no effect in {self._name}"

    def _is_told(self, put):
        """Return whether a message without an effect needs no count."""
        journal, pair = self._journal, (self._name, put.label)
        # The last two are losses that no broker shows, and deletions by an operator.
        if pair in {*journal.dead, *journal.deleted_unread, *journal.purged, *journal.given_up}:
            return True
        if _is_skipped_tick(journal, pair) or any(put.label == e.call for e in journal.edits):
            return True  # the audit log has the tick, and another call stands for the edit
        # A process cannot count a commit whose reply it did not get.
        has_crashed = any(at >= put.at for _, at in journal.crashes)
        return has_crashed or _is_disturbed(journal, put.at, math.inf, _LOST_REPLIES)

    def repeats(self):
        arrives_twice = self._plan.routes[self._consumer.route] == "both"
        has_inbox = self._consumer.handler["inbox"] or arrives_twice
        for label, count in self._effects.items():
            allowed = 1 + self._journal.reprocessed[self._name, label]
            if label not in self._puts or (self._name, label) in self._journal.undone:
                yield f"never committed: {label} in {self._name}"
            elif count > allowed and has_inbox:
                yield f"repeated: {label} in {self._name}"

    def commits(self):
        for run in self._runs:
            if run.has_committed_put and run.outcome != "returned":
                yield f"effect of a failed run: {run.label} in {self._name}"
            if run.committed_without_lane:
                yield f"committed without its lane: {run.label} in {self._name}"
            stalled = _is_disturbed(self._journal, run.began - LEASE, run.began, _STALLS)
            if run.follows_commit and not stalled:
                yield f"called after its commit: {run.label} in {self._name}"

    def cancellations(self):
        """An awaited call ends with its lease, and before that only by its timeout."""
        journal = self._journal
        for run in self._runs if self._plan.is_async else ():
            if not run.is_call or _is_disturbed(journal, run.began - LEASE, run.ended, {"freeze"}):
                continue
            if run.ended > run.lease_ended + _LEASE_CHECK:
                yield f"call outlasted its lease: {run.label} in {self._name}"
            is_early = run.outcome == "cancelled" and run.ended - run.began < _SHORTEST_TIMEOUT
            is_early &= (self._name, run.label) not in journal.cancels
            if is_early and not _is_disturbed(journal, run.began - LEASE, run.ended, _LEASE_LOSSES):
                yield f"call cancelled: {run.label} in {self._name}"

    def forced_ends(self):
        """A long attempt is listed, and ends after a cancellation or its time limit."""
        journal = self._journal
        for (name, label), at in journal.unlisted:
            if name == self._name and not _is_disturbed(journal, at - LEASE, at, _HEARTBEAT_LOSSES):
                yield f"not listed: {label} in {name} at {at:.1f} s"
        has_limit = self._options.get("time_limit") and not self._consumer.is_mixed
        for run in self._runs:
            due = run.began + TIME_LIMIT + _LEASE_CHECK if has_limit and run.is_call else run.ended
            asked = journal.cancels.get((self._name, run.label), -1)
            if run.began < asked:
                due = min(due, asked + _CANCELLED_WITHIN)
            if not self._plan.is_async:
                due += _STOPPED_WITHIN
            if run.ended > due and not _is_disturbed(journal, run.began, due, _HEARTBEAT_LOSSES):
                yield f"not ended: {run.label} in {self._name}"

    def stays_cancelled(self):
        """Until a replay it does not start, and if it was reported as cancelled, has no effect."""
        journal = self._journal
        for pair, at, outcome in journal.cancelled:
            name, label = pair
            replays = (when for other, when in journal.replays if other == pair and when >= at)
            replayed_at = min(replays, default=math.inf)
            if name != self._name or _is_disturbed(journal, at, replayed_at, {"failover"}):
                continue  # a standby may lack the cancellation
            if outcome == "cancelled" and replayed_at == math.inf and pair in journal.effects:
                yield f"committed although cancelled: {label} in {name}"
            is_late = outcome != "cancelled" and _is_disturbed(journal, at - LEASE, at + 1, _STALLS)
            known_at = at if outcome == "cancelled" else at + _CANCELLED_WITHIN
            for run in () if is_late else self._runs:
                began = run.began if run.call_began is None else run.call_began
                if run.label == label and known_at < began < replayed_at:
                    yield f"started although cancelled: {label} in {name}"

    def waits_for_long_calls(self):
        """During a stop, messages without a key go to another process."""
        journal = self._journal
        began = {run.label: run.began for run in reversed(self._runs)}
        for put in self._puts.values():
            due = put.at + _HANDED_OVER_WITHIN + 8 / (self._options["rate_limit"] or 100)
            if put.is_urgent and put.consumer == self._name and began.get(put.label, 0) > due:
                faults = [kind for kind, start, end in journal.faults if end > put.at - _RECOVERY]
                if faults.count("restart") == len(faults) == 1:
                    yield f"waited for a long call: {put.label} in {self._name}"

    def reruns(self):
        """A message runs again only for a reason, and not before its delay is over."""
        journal, last_runs = self._journal, {}
        kind = self._plan.routes[self._consumer.route]
        for run in self._runs:
            last, last_runs[run.label] = last_runs.get(run.label), run
            if last is None or _may_be_forgotten(journal, last.began, run.began):
                continue
            is_disturbed = _is_disturbed(journal, last.began - LEASE, run.began)
            if last.is_call and last.outcome == "returned" and run.attempt <= last.attempt:
                # Without an inbox row, a commit whose reply was lost cannot be told from none.
                may_repeat = kind == "broker" or is_disturbed
                sees_duplicates = may_repeat and not self._consumer.handler["inbox"]
                gave_up = is_disturbed and run.began > last.ended + 3 * LEASE
                pair = self._name, run.label
                # A call that returns just as it is cancelled is a dead letter, and is replayed.
                is_requested = journal.reprocessed[pair] or pair in journal.cancels
                if not (sees_duplicates or gave_up or is_requested):
                    yield f"called again: {run.label} in {self._name}"
            if _skips_delay(last, run):
                has_copy = kind == "broker" and self._may_arrive_twice(run.label)
                is_hurried = self._name in journal.hurried or self._options["batch"] > 1
                is_outage = any(last.began <= at <= run.began for at in journal.reported_outages)
                if not (has_copy or is_hurried or is_disturbed or is_outage):
                    yield f"retried early: {run.label} in {self._name}"

    def _may_arrive_twice(self, label):
        publishes = sum(publish.label == label for publish in self._journal.publishes)
        has_stored_copy = (self._name, label) in self._journal.delivered_after_repair
        return publishes > 1 or label in self._journal.resent or has_stored_copy

    def attempts(self):
        """Only a handler's own failure counts as an attempt."""
        if self._consumer.takes_batches:
            return  # its `RetryAfter` applies to other messages too
        failures, journal = Counter(), self._journal
        for run in self._runs:
            if run.attempt > 1 + failures[run.label] and (put := self._puts.get(run.label)):
                is_lasting = _is_disturbed(journal, put.at, run.began - _UNCOUNTED)
                kinds = {"delay", "freeze", "claim refused"}
                # The broker counts the retry of a message that it has refused to dead-letter.
                is_lasting |= self._options["mode"] == "broker" and self._behaviour(put) == "kills"
                if not (is_lasting or _is_disturbed(journal, put.at, run.began, kinds)):
                    yield f"attempt without a failure: {run.label} in {self._name}"
            failures[run.label] += run.outcome not in {"returned", None}

    def versions(self):
        if not self._options["versions"] or self._journal.has_deleted_records:
            return
        applied = Counter()
        began = {run.label: run.began for run in self._runs}
        ignored = {
            (p.key, p.version) for p in self._puts.values() if self._behaviour(p) == "ignored"
        }
        for name, label in self._journal.effects:
            put = self._puts.get(label)
            if name != self._name or put is None or put.version is None:
                continue
            if put.version <= applied[put.key]:
                yield f"stale version: {label} in {name}"
            skips = put.version > applied[put.key] + 1 and (put.key, put.version - 1) not in ignored
            is_early = began[label] < put.at + PATIENCE - 0.1
            if self._options["versions"] == "park-gaps" and skips and is_early:
                yield f"gap skipped early: {label} in {name}"
            applied[put.key] = put.version

    def follow_ups(self):
        labels = {run.follow_up_id: run.label for run in self._runs if run.follow_up_id}
        for label, count in Counter(labels.values()).items():
            if count > 1 + self._journal.reprocessed[self._name, label]:
                yield f"follow-up with a new id: {label} in {self._name}"
        for run in self._runs:
            if run.follow_up_id and labels[run.follow_up_id] != run.label:
                yield f"follow-up with another's id: {run.label} in {self._name}"

    def notices(self):
        """The handlers of a key put one unique value; failed attempts must not use it up."""
        notices = Counter(value for name, value in self._journal.effects if name == NOTICE)
        for put in filter(None, map(self._puts.get, self._effects)):
            count = notices[f"{self._name}/{put.key or put.label}"]
            if count != 1:
                kind = "not unique" if count else "suppressed"
                yield f"{kind}: the notice of {put.label} in {self._name}"

    def order(self):
        seen = set()
        for put in filter(None, map(self._puts.get, self._effects)):
            seen.add(put.label)
            if not self._may_be_late(put) and (early := seen & self._later_of_key(put)):
                yield f"reordered: {put.label} after {min(early)} in {self._name}"

    def _later_of_key(self, put):
        labels = [label for label, other in self._puts.items() if other.key == put.key]
        return set(labels[labels.index(put.label) + 1 :]) if put.key else set()

    def _may_be_late(self, put):
        pair = self._name, put.label
        if self._journal.reprocessed[pair] and _is_skipped_tick(self._journal, pair):
            return True  # its first effect is the one that an operator has asked for
        parks = self._options["on_dead"] == "park" and self._options["mode"] != "broker"
        reason = self._journal.dead.get(pair)
        # An expired message no longer parks its key.
        stays_first = parks and put.expires_at > self._journal.samples[-1].at
        return put.due_at or pair in self._journal.unordered or (reason and not stays_first)

    def dead_letters(self):
        for (name, label), reason in self._journal.dead.items():
            if name == self._name and not self._is_true(self._puts[label], reason):
                yield f"false dead letter: {label} in {name}, {reason[:70]}"

    def _is_true(self, put, reason):
        journal = self._journal
        if "expired" in reason:
            return put.expires_at < journal.samples[-1].at
        if reason == DELIVERY_LIMIT:
            return True  # `returns` checks who used it up
        if "cancelled by" in reason:
            return (self._name, put.label) in journal.cancels
        if "the process ended" in reason:
            # A last start is safe from a message that is known to crash, but not from a new cause.
            killers = {pair for pair, _ in journal.crashes}
            killed = any(kind in {"kill", "freeze"} for kind, _, _ in journal.faults)
            return (self._name, put.label) in killers or len(killers) > 1 or killed
        if "table of claims" in reason or "SchemaMismatch" in reason:
            # A missing grant on that table fails only the handlers that need it.
            return any(kind == "claim refused" for kind, _, _ in journal.faults)
        return self._behaviour(put) in {"fails", "fatal", "commits"}

    def _behaviour(self, put):
        return put.behaviour if put.consumer == self._name else "works"

    def starts(self):
        for index, run in enumerate(self._runs):
            put = self._puts.get(run.label)
            if put is None:
                continue
            if run.began < put.due_at:
                yield f"early: {run.label} in {self._name}"
            if self._is_expired(put, run):
                yield f"started after its expiry: {run.label} in {self._name}"
            running = [other for other in self._runs[:index] if other.ended > run.began]
            beside = [other for other in running if other.process == run.process]
            concurrency = self._options["concurrency"]
            transactions = sum(not other.is_call for other in (run, *beside))
            if len(beside) >= (concurrency or 8) or (concurrency is None and transactions > 1):
                yield f"over the concurrency: {self._name} at {run.began:.1f} s"
            for other in running:
                other_put = self._puts.get(other.label)
                shares_key = put.key and other_put and other_put.key == put.key
                if (shares_key or other.label == run.label) and not self._may_overlap(other, run):
                    yield f"overlap: {other.label} and {run.label} in {self._name}"

    def _is_expired(self, put, run):
        is_late = run.began > put.expires_at + _EXPIRY_GRACE and not run.continues_batch
        return is_late and not _is_disturbed(self._journal, 0, run.began, {"freeze"})

    def _may_overlap(self, earlier, later):
        """Nothing stops a frozen process, and only an awaited call is stopped with its lease."""
        if earlier.process == later.process:
            kinds = {"kill"}  # of one tenant, within the process
        elif earlier.is_call and self._plan.is_async:
            kinds = {"freeze", "failover"}
        else:
            kinds = _LEASE_LOSSES if earlier.is_call else None
        return _is_disturbed(self._journal, earlier.began - LEASE, later.began, kinds)

    def pauses(self):
        for pause in self._journal.pauses:
            for run in self._runs if pause.consumer == self._name else ():
                if pause.process is None:
                    unaware = _is_disturbed(self._journal, pause.began - LEASE, run.began)
                    applies = run.began > pause.began + LEASE and not unaware
                else:
                    applies = run.process == pause.process and run.began > pause.began + 0.1
                if applies and run.began < pause.ended and not run.continues_batch:
                    yield f"started in a pause: {run.label} in {self._name} at {run.began:.1f} s"

    def deliveries_in_pauses(self):
        """A paused consumer unsubscribes; after a failover, it does not even store what it has."""
        journal = self._journal
        for pause in journal.pauses:
            # A stored message that waits for a version is reported in the same way.
            if pause.follows_failover and self._options["versions"] != "park-gaps":
                yield from self._in_pause("stored", journal.stores, pause, _STALLS - {"delay"})
            if not self._plan.delivery_limit:
                yield from self._in_pause("received", journal.receipts, pause, {"freeze"})

    def _in_pause(self, verb, records, pause, excuses):
        for name, process, at in records if pause.consumer == self._name else ():
            applies = (name, process) == (self._name, pause.process)
            is_late = applies and pause.began + 0.1 < at < pause.ended
            if is_late and not _is_disturbed(self._journal, pause.began, at, excuses):
                yield f"{verb} in a pause: {name} at {at:.1f} s"

    def holds(self):
        """Blocked rows that stay ready would fill each read, and hide the other keys."""
        samples = self._journal.samples
        for first, last in zip(samples, samples[_UNHELD_SAMPLES:], strict=False):
            # A row is held when it is read, and a rate limit makes earlier rows delay that read.
            is_working = any(first.at <= run.began <= last.at for run in self._runs)
            if self._options["rate_limit"] and is_working:
                continue
            for name, label in sorted(first.unheld & last.unheld):
                if name == self._name and self._could_run(first.at, last.at, recovery=LEASE):
                    yield f"not held: {label} in {name} at {last.at:.1f} s"

    def rate_limit(self):
        rate = self._options["rate_limit"]
        times = [run.began for run in self._runs]
        allowed = rate + 1 + self._plan.processes  # a late start can shift into the next second
        exempt = self._journal.hooks_of_expired
        counted = [run.began for run in self._runs if run.label not in exempt]
        for first, excess in zip(counted, counted[allowed:], strict=False):
            if excess - first < 1:
                yield f"over the rate limit: {self._name} at {first:.1f} s"
        if self._options["versions"] == "park-gaps":
            return  # ready rows that wait for a version keep it busy, and start no handler
        samples = self._journal.samples
        for index in range(len(samples) - _IDLE_SAMPLES):
            window = samples[index : index + _IDLE_SAMPLES]
            start, end = window[0].at, window[-1].at
            has_work = all(self._name in sample.has_ready_rows for sample in window)
            started = sum(start <= time <= end for time in times)
            if has_work and started < rate * (end - start) / 4 and self._could_run(start, end):
                yield f"rate limit unused: {self._name} at {start:.1f} s"

    def _could_run(self, start, end, recovery=_RECOVERY):
        journal = self._journal
        waits = [
            *((began, ended + recovery) for _, began, ended in journal.faults),
            *((at, at + recovery) for _, at in journal.crashes),
            *((pause.began, pause.ended + LEASE) for pause in journal.pauses),
            *((run.began, run.ended) for run in self._all_runs if run.ended - run.began > 0.1),
            (0, LEASE * (self._plan.processes - 1)),  # the first rebalance
        ]
        return not any(began <= end and start <= ended for began, ended in waits)
