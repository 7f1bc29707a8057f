"""Choose the last part of a history: a call that outlasts a lease, and what happens around it."""

from dataclasses import replace

from tests.sweep.checker import LEASE, TIME_LIMIT
from tests.sweep.plan import Step, Trigger

_PART = 3
_START = LEASE + 1
"""After the lanes of a process that has just returned have been divided."""


def with_long_calls(rng, plan, steps):
    """Return the plan, perhaps with time limits, and the steps, perhaps with that part."""
    if rng.random() < 0.15:
        limited = [
            replace(consumer, options=consumer.options | {"time_limit": TIME_LIMIT})
            for consumer in plan.consumers
        ]
        plan = replace(plan, consumers=limited)
    calling = [consumer for consumer in plan.consumers if not consumer.handler["transaction"]]
    if rng.random() > (0.9 if calling else 0.15):
        return plan, steps
    consumer = rng.choice(calling or plan.consumers)
    incident = rng.choice((_cancel, _deploy, _deploy, _deploy) if calling else (_cancel,))
    tenant = rng.choice(plan.tenants)
    added = incident(rng, plan, consumer)
    return plan, steps + [step._replace(tenant=tenant, part=_PART) for step in added]


def _put(at, consumer, count, keys, behaviour="works", **marks):
    arguments = {"consumer": consumer.name, "count": count, "keys": keys, "interval": 0}
    chosen = {"behaviour": (0, behaviour), "seconds": 0.01, "variant": "plain"}
    return Step(at, "put", arguments | chosen | marks)


def _cancel(rng, _plan, consumer):
    """One that is late meets the end of the attempt; most others meet a second delivery."""
    at = _START + rng.choice((3, 3, 3, 9.5))
    name = {"consumer": consumer.name}
    cancel = name | {"waiting": rng.random() < 0.3, "seconds": rng.choice((0, 8, 8))}
    process = {"number": 0, "seconds": 1.1}
    near = at + rng.choice((-1, 0.1, 0.7))
    disturbances = (
        [],
        [Step(near, "kill", process)],
        [Step(near, "restart", process)],
        [Step(near, "freeze", process | {"seconds": 14})],
        [Step(_START + 0.1, "pause", name | {"seconds": 2.2, "whole_route": False})],
        [Step(near, "duplicate", {"position": 0.99})],
    )
    return [
        _put(_START, consumer, rng.choice((1, 3, 3)), rng.choice(("a", "ab", "")), "hangs-once"),
        Step(at, "cancel", cancel),
        *rng.choice(disturbances),
    ]


def _deploy(rng, plan, consumer):
    stop = Step(_START, "restart", {"number": 0, "seconds": 1.1})
    behaviour = rng.choice(("hangs-once", "hangs-once", "hangs-and-fails"))
    steps = [
        _put(_START, consumer, 2, "a", behaviour),
        stop._replace(during=Trigger("handler", "before", 0, 0)),
        _put(_START + 1.5, consumer, 8, "", is_urgent=plan.processes > 1),
    ]
    process = {"number": 0, "seconds": rng.choice((1.1, 10, 14))}
    extension = Trigger("store.hand_over", rng.choice(("before", "after")), rng.choice((0, 1)), 0)
    failure = {
        "name": rng.choice(("store.hand_over", "store.settle_handed_over")),
        "kind": rng.choice(("outage", "timeout")),
        "when": rng.choice(("once", "after", "while")),
        "seconds": rng.choice((3, 13)),
    }
    commands = ("cancel", "retry_waiting", "discard_waiting")
    disturbances = (
        [],
        [],
        [Step(_START, "kill", process, during=extension)],
        [Step(_START, "freeze", process | {"seconds": 14}, during=extension)],
        [Step(_START, "fail", failure)],
        [Step(_START + rng.choice((0, 3, 9)), "fail_over", {"seconds": 3})],
        [Step(_START + 4, rng.choice(commands), {"consumer": consumer.name})],
    )
    return steps + rng.choice(disturbances)
