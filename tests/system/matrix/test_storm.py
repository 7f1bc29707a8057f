"""A storm over three processes of a consumer, after which the sum of all amounts is exact.

Every fifth order is sent twice, and processes are killed, frozen past their leases, stopped and
started all the time, so that the broker gives what they had to others. `POSTROOM_STORM=300` lets
it last five minutes, and `POSTROOM_STORM_SEED` repeats the blows of another run.
"""

import os
import random
import signal
import sys
import time
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.system.matrix.site import ProcessRun, Site, pairs, site

__all__ = ["site"]

SECONDS = float(os.environ.get("POSTROOM_STORM", "0"))
ROUNDS = 12
"""As many there are at least, however slow the machine is."""
SEED = int(os.environ.get("POSTROOM_STORM_SEED", time.time_ns() % 10_000))
PROCESSES = 3
TOGETHER = 10
"""Orders that are sent at once."""
COPIES = 2
"""Of them so many come twice."""
MANY = 100
"""Starts without an end that no order is given up for: here all of them are our doing."""
ASLEEP = 2
"""So many are frozen before the first of them wakes up, long after others have its orders."""


@pytest.mark.crash
@pytest.mark.soak
@pytest.mark.timeout(SECONDS * 2 + 170)
@pytest.mark.parametrize("site", pairs("postgresql-rabbitmq", "postgresql-kafka"), indirect=True)
def test_the_sum_is_exact_after_a_storm(site: Site) -> None:
    chance = random.Random(SEED)  # noqa: S311
    ordered, blows = 0, Counter[str]()
    awake: list[ProcessRun] = []
    asleep: list[ProcessRun] = []
    until = time.monotonic() + SECONDS

    sys.stdout.write(f"seed {SEED}\n")
    with ExitStack() as stack:
        while blows.total() < ROUNDS or time.monotonic() < until:
            while len(awake) < PROCESSES:
                awake.append(stack.enter_context(site.life(starts=MANY)))
            ordered += place(site, chance)
            for life in awake:
                life.says("nothing", within=0.1)
            blows[strike(chance, awake, asleep)] += 1
    site.work_off(starts=MANY)

    ((effects, billed),) = site.database.query("select count(*), sum(amount) from effect")
    sys.stdout.write(f"{len(site.sent)} orders, {dict(blows)}\n")
    assert (effects, billed) == (len(site.sent), ordered), f"seed {SEED}"
    assert not site.dead()


def place(site: Site, chance: random.Random) -> int:
    """Send orders, some of them twice; return the sum of their amounts."""
    first, amount = len(site.sent), chance.randrange(1, 1000)
    orders = [str(number) for number in range(first, first + TOGETHER)]
    copies = chance.sample(orders, COPIES)
    site.publish(*orders, *copies, payload=b"%d" % amount, key=f"customer-{chance.randrange(8)}")
    return amount * TOGETHER


def strike(chance: random.Random, awake: list[ProcessRun], asleep: list[ProcessRun]) -> str:
    """Do something to one of the processes, or nothing; return what."""
    blow = chance.choice(("nothing", "nothing", "kill", "freeze", "stop"))
    if blow == "nothing":
        return blow
    life = awake.pop(chance.randrange(len(awake)))
    match blow:
        case "kill":
            life.signal(signal.SIGKILL)
        case "stop":
            life.end()
        case _:
            life.signal(signal.SIGSTOP)
            asleep.append(life)
    if len(asleep) > ASLEEP:
        awake.append(asleep.pop(0))
        awake[-1].signal(signal.SIGCONT)
    return blow
