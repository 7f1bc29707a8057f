"""The guarantees, as rules over a journal. It imports nothing from Postroom."""

from collections import Counter
from itertools import groupby

LEASE = 6
_RECOVERY = 3 * LEASE
"""Seconds after a fault in which work may still be slow."""
_STANDSTILL = 30
_IDLE_SAMPLES = 5
NOTICE = "notice"
"""Stands for the consumer in the effect of a handler's unique put."""
_CLAIM_TOLERANCE = 0.01
"""Seconds around the end of a window in which either result of a unique put is right."""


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
    yield from _health(journal)
    if any(not checked and not warned for checked, warned in journal.comparisons):
        yield "empty check: reconcile passed, and had checked nothing"
    yield from (f"secret shown: in {place}" for place in sorted(journal.leaks))
    yield from _unique_puts(journal)
    if plan.tasks:
        yield from _ticks(plan.tasks, journal)
    for consumer in plan.consumers:
        rules = _ConsumerRules(plan, consumer, journal, all_runs)
        yield from () if left else rules.losses()
        for rule in (rules.repeats, rules.order, rules.dead_letters, rules.starts, rules.pauses):
            yield from rule()
        yield from rules.follow_ups()
        if plan.unique:
            yield from rules.notices()
        if consumer.options["rate_limit"]:
            yield from rules.rate_limit()


def _is_disturbed(journal, start, end):
    return any(began <= end and start <= ended for _, began, ended in journal.faults)


def _health(journal):
    for (unfinished, is_healthy), group in groupby(journal.samples, lambda sample: sample[1:3]):
        times = [sample.at for sample in group]
        if unfinished and is_healthy and times[-1] - times[0] > _STANDSTILL:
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


def _ticks(tasks, journal):
    """The rules of the consumers then show that each stored tick takes effect once, in order."""
    stored = journal.stored_ticks
    if tasks.ticks and journal.schedule_began > 1 and not (journal.faults or journal.crashes):
        yield f"late schedule: from {journal.schedule_began:.1f} s"
    due = [tick for tick in tasks.ticks if tick > journal.schedule_began]
    skipped = []
    for first, last, count in journal.skips:
        covered = [tick for tick in due if first <= tick <= last]
        skipped += covered
        if count != len(covered) or tasks.missed == "all":
            yield f"wrong skip: {count} ticks from {first:.0f} s"
    if skipped and not (journal.faults or journal.crashes):
        yield f"wrong skip: {skipped} without a fault"
    if sorted(stored + skipped) != due or stored != sorted(stored):
        yield f"wrong ticks: {stored} stored and {skipped} skipped, of {due}"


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
        if put.expires_at < journal.samples[-1].at and pair in {*journal.dead, *journal.purged}:
            return True
        if put.is_sensitive and pair in journal.purged and self._plan.routes[put.route] != "local":
            return True  # it has no sent row to repair it from
        may_be_stale = self._options["versions"] and self._later_of_key(put)
        return may_be_stale and self._may_be_late(put)

    def repeats(self):
        arrives_twice = self._plan.routes[self._consumer.route] == "both"
        has_inbox = self._consumer.handler["inbox"] or arrives_twice
        for label, count in self._effects.items():
            allowed = 1 + self._journal.reprocessed[self._name, label]
            if label not in self._puts or (self._name, label) in self._journal.undone:
                yield f"never committed: {label} in {self._name}"
            elif count > allowed and has_inbox:
                yield f"repeated: {label} in {self._name}"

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
        if "the process ended" in reason:
            # A last start is safe from a message that is known to crash, but not from a new cause.
            killers = {pair for pair, _ in journal.crashes}
            killed = any(kind in {"kill", "freeze"} for kind, _, _ in journal.faults)
            return (self._name, put.label) in killers or len(killers) > 1 or killed
        if "table of claims" in reason or "SchemaMismatch" in reason:
            # That table is optional, so a missing grant fails only the handlers that need it.
            return any(kind == "claim refused" for kind, _, _ in journal.faults)
        return self._behaviour(put) == "fails"

    def _behaviour(self, put):
        return put.behaviour if put.consumer == self._name else "works"

    def starts(self):
        for index, run in enumerate(self._runs):
            put = self._puts.get(run.label)
            if put is None:
                continue
            if run.began < put.due_at:
                yield f"early: {run.label} in {self._name}"
            running = [other for other in self._runs[:index] if other.ended > run.began]
            if (
                sum(other.process == run.process for other in running)
                >= self._options["concurrency"]
            ):
                yield f"over the concurrency: {self._name} at {run.began:.1f} s"
            for other in running:
                lease_held = not _is_disturbed(self._journal, other.began - LEASE, run.began)
                other_put = self._puts.get(other.label)
                if put.key and other_put and other_put.key == put.key and lease_held:
                    yield f"overlap: {other.label} and {run.label} in {self._name}"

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

    def rate_limit(self):
        rate = self._options["rate_limit"]
        times = [run.began for run in self._runs]
        allowed = rate + 1 + self._plan.processes  # a late start can shift into the next second
        for first, excess in zip(times, times[allowed:], strict=False):
            if excess - first < 1:
                yield f"over the rate limit: {self._name} at {first:.1f} s"
        samples = self._journal.samples
        for index in range(len(samples) - _IDLE_SAMPLES):
            window = samples[index : index + _IDLE_SAMPLES]
            start, end = window[0].at, window[-1].at
            has_work = all(self._name in sample.has_ready_rows for sample in window)
            started = sum(start <= time <= end for time in times)
            if has_work and started < rate * (end - start) / 4 and self._could_run(start, end):
                yield f"rate limit unused: {self._name} at {start:.1f} s"

    def _could_run(self, start, end):
        journal = self._journal
        waits = [
            *((began, ended + _RECOVERY) for _, began, ended in journal.faults),
            *((at, at + _RECOVERY) for _, at in journal.crashes),
            *((pause.began, pause.ended + LEASE) for pause in journal.pauses),
            *((run.began, run.ended) for run in self._all_runs if run.ended - run.began > 0.1),
            (0, LEASE * (self._plan.processes - 1)),  # the first rebalance
        ]
        return not any(began <= end and start <= ended for began, ended in waits)
