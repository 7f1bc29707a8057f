"""Give the broker a delivery limit or a retention, and add a part in which consumers must wait."""

from dataclasses import replace

from tests.sweep.plan import Step

_PART = 9
_WAITS = ("service_down", "service_down", "pause", "cut_off")


def with_broker_limits(rng, plan, steps):
    """Return the plan and its steps, perhaps with such a broker."""
    fed = [consumer for consumer in plan.consumers if plan.routes[consumer.route] == "broker"]
    if not fed or rng.random() > 0.5:
        return plan, steps
    limit, has_retention = rng.choice(((3, False), (3, False), (5, True), (None, True)))
    consumer = rng.choice(fed).name
    added = []
    at = 0
    for _ in range(rng.randint(1, 3)):
        seconds = rng.choice((1, 6, 6, 12))
        added.append(_wait(rng, plan, consumer, at, seconds))
        added.append(Step(at + rng.choice((0, 0.5)), "put", _burst(rng, consumer)))
        if has_retention:
            added += _deletions(rng, consumer, at + seconds / 2)
        for share in rng.choice(((), (0.5,), (0.3, 0.6, 0.9))):
            process = {"number": rng.randrange(plan.processes), "seconds": 1.1}
            added.append(Step(at + seconds * share, rng.choice(("restart", "kill")), process))
        at += seconds + rng.choice((0, 0.1, 3))
    if limit and rng.random() < 0.5:
        added += _repeated_pauses(rng, consumer, at)
    tenant = rng.choice(plan.tenants)
    added = [step._replace(tenant=tenant, part=_PART) for step in added]
    return replace(plan, delivery_limit=limit), steps + added


def _wait(rng, plan, consumer, at, seconds):
    action = rng.choice(_WAITS)
    number = rng.randrange(plan.processes)
    arguments = {
        "service_down": {"consumer": consumer, "only": rng.choice((None, None, number))},
        "pause": {"consumer": consumer, "whole_route": False},
        "cut_off": {"number": number, "connection": "database", "share": 1},
    }[action]
    return Step(at, action, arguments | {"seconds": seconds})


def _repeated_pauses(rng, consumer, at):
    """The same messages wait through two pauses, of which each is long enough to unsubscribe."""
    pause = {"consumer": consumer, "whole_route": False, "seconds": 5}
    return [
        Step(at, "service_down", {"consumer": consumer, "only": None, "seconds": 19}),
        Step(at, "put", _burst(rng, consumer)),
        Step(at + 3, "pause", pause),
        Step(at + 12, "pause", pause),
    ]


def _deletions(rng, consumer, at):
    """Only what no consumer holds is deleted, so most need an operator's pause."""
    pause = {"consumer": consumer, "whole_route": False, "seconds": 10}
    steps = [Step(at, "pause", pause)] if rng.random() < 0.6 else []
    steps.append(Step(at + 4, "put", _burst(rng, consumer)))
    return [*steps, Step(at + rng.uniform(4, 10), "retention", {"consumer": consumer})]


def _burst(rng, consumer):
    count = rng.choice((3, 8))
    return {
        "consumer": consumer,
        "count": count,
        "interval": rng.choice((0, 0, 0.3)),
        "keys": rng.choice(("a", "ab", "abcdef", "")),
        "behaviour": (rng.randrange(count), rng.choice(("works", "ignored", "fails-once"))),
        "seconds": rng.choice((0.01, 0.4)),
        "variant": "plain",
    }
