"""Add a part with debounced calls of a task, and with what may keep such a call from running."""

from tests.sweep.plan import TASKS, Step, Trigger

UNTIL_START = "until_start"
_PART = 4
_DUE = 5
"""Seconds after which a scheduled put is due."""
_BEHAVIOURS = ("works", "works", "works", "fails-once", "fatal", "fails", "ignored", "kills-once")


def with_debounces(rng, plan, steps):
    """Return the steps, with that part and one for each timed race if the plan has tasks."""
    if plan.tasks is None:
        return steps
    keys = rng.choice(("", "a"))
    added = [_edits(rng, keys) for _ in range(rng.randint(3, 6))]
    for edits in rng.choices(added, k=rng.randint(1, 4)):
        at = edits.at + rng.choice((0.05, 1, 5)) * rng.random()
        added.append(_incident(rng, plan, at))
    steps = steps + [step._replace(part=_PART) for step in added]
    if plan.consumers[-1].handler["transaction"]:
        return steps  # transactions run one at a time, so no edit would overlap a run
    races = (_edit_at_due_time, _backlog, _edit_after_failover)
    for part, race in enumerate(races, _PART + 1):
        steps += [step._replace(part=part) for step in race(keys)]
    return steps


def _edit(at, keys, variant="plain", behaviour="works", seconds=0.01):
    arguments = {"consumer": TASKS, "count": 1, "interval": 0, "keys": keys, "variant": variant}
    run = {"behaviour": (0, behaviour), "seconds": seconds, "unique": ("d", UNTIL_START)}
    return Step(at, "put", arguments | run)


def _edit_at_due_time(keys):
    """The call becomes due while the transaction of a duplicate is open."""
    return [_edit(0, keys, "scheduled"), _edit(_DUE - 0.1, keys, "slow")]


def _backlog(keys):
    """Two calls wait behind a slow one; the first of them fails, and is discarded."""
    return [
        _edit(0, keys, seconds=5),
        _edit(1.5, keys, behaviour="fatal"),
        _edit(3, keys),
        Step(8, "discard_dead", {"consumer": TASKS}),
    ]


def _edit_after_failover(keys):
    """The call has started, but is still scheduled on the new server, and takes an edit there."""
    at_start = Trigger("handler", "before", 0, 0)
    return [
        _edit(0, keys, "scheduled", seconds=0.4),
        Step(_DUE - 0.5, "fail_over", {"seconds": 0}, during=at_start),
        _edit(_DUE - 0.4, keys)._replace(during=at_start),
    ]


def _edits(rng, keys):
    arguments = {
        "consumer": TASKS,
        "count": rng.choice((1, 2, 5)),
        "interval": rng.choice((0, 0.05, 0.7)),
        "keys": keys,
        "behaviour": (0, rng.choice(_BEHAVIOURS)),
        "seconds": rng.choice((0.01, 0.4, 3)),
        "variant": rng.choice(("plain", "plain", "slow", "slow", "scheduled", "rollback")),
        "unique": ("d", UNTIL_START),
    }
    return Step(round(rng.uniform(0.5, 8), 2), "put", arguments)


def _incident(rng, plan, at):
    process = {"number": rng.randrange(plan.processes), "seconds": rng.choice((1.1, 4))}
    failure = {
        "name": rng.choice(("store.queued_after", "store.sweep", "store.settle", "commit")),
        "kind": rng.choice(("outage", "timeout", "kill")),
        "when": rng.choice(("once", "after")),
        "seconds": 3,
    }
    choices = (
        Step(at, "kill", process),
        Step(at, "restart", process),
        Step(at, "fail", failure),
        Step(at, "fail_over", {"seconds": rng.choice((0.3, 1, 4))}),
        Step(at, "fail_over", {"seconds": rng.choice((0.3, 1, 4))}),
        Step(at, "pause", {"consumer": TASKS, "seconds": 3, "whole_route": False}),
        Step(at, "replay_dead", {"consumer": TASKS}),
        Step(at, "discard_dead", {"consumer": TASKS}),
        Step(at, "discard_waiting", {"consumer": TASKS}),
        Step(at, "erase", {"key": "a", "unsent": "discard"}),
    )
    return rng.choice(choices)
