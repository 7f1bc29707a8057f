"""Add a part with debounced calls of a task, and with what may keep such a call from running."""

from tests.sweep.plan import TASKS, Step

UNTIL_START = "until_start"
_PART = 4
_BEHAVIOURS = ("works", "works", "works", "fails-once", "fatal", "fails", "ignored", "kills-once")


def with_debounces(rng, plan, steps):
    """Return the steps, with that part if the plan has tasks."""
    if plan.tasks is None:
        return steps
    keys = rng.choice(("", "a"))
    added = [_edits(rng, keys) for _ in range(rng.randint(3, 6))]
    for edits in rng.choices(added, k=rng.randint(1, 4)):
        at = edits.at + rng.choice((0.05, 1, 5)) * rng.random()
        added.append(_incident(rng, plan, at))
    return steps + [step._replace(part=_PART) for step in added]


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
