"""Add a part in which a call is handed over, and commits after another process has started it."""

from tests.sweep.checker import LEASE
from tests.sweep.faults import POOL
from tests.sweep.plan import Step, Trigger

_PART = 8
_START = LEASE + 1
"""After the lanes of a process that has just returned have been divided."""
_CALL_SECONDS = 4
"""Long enough for a hand-over, and within every timeout."""


def with_handover_race(rng, plan, steps):
    """Return the steps, perhaps with that part; it needs two processes."""
    calling = [consumer for consumer in plan.consumers if not consumer.handler["transaction"]]
    if not calling or plan.processes == 1 or rng.random() < 0.5:
        return steps
    consumer = rng.choice(calling).name
    call = {
        "consumer": consumer,
        "count": 1,
        "interval": 0,
        "keys": rng.choice(("a", "")),
        "behaviour": (0, "works"),
        "seconds": _CALL_SECONDS,
        "variant": "plain",
    }
    at_start = Trigger("handler", "before", 0, 0)
    at_commit = Trigger(POOL, "after", 0, 0.3)
    until_next_start = {"number": 0, "seconds": None}
    added = [
        Step(_START, "put", call),
        Step(_START, "restart", {"number": 0, "seconds": 1.1}, during=at_start),
        Step(_START + _CALL_SECONDS - 0.1, "freeze", until_next_start, during=at_commit),
    ]
    tenant = rng.choice(plan.tenants)
    return steps + [step._replace(tenant=tenant, part=_PART) for step in added]
