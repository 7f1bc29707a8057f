"""Scenarios in which the clocks of relays and consumers differ from the database's."""

import time
from datetime import timedelta

from postroom._internal.clock import to_micros
from postroom.lab import inspection
from postroom.lab.async_helpers import connected
from postroom.lab.faults import wrong_clock
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenarios

SCENARIOS = Scenarios()

_HOUR = 3600
_MARGIN = timedelta(minutes=5)
_SET_EXPIRY = "UPDATE postroom_outbox SET expires_at = ? WHERE id = ?"


@SCENARIOS.add(
    "clock-skew", needs="server", shifts_clocks=True, skip_reason=wrong_clock.skip_reason
)
async def clock_skew(harness: Harness) -> None:
    """The clocks of the relay and the consumers are off by an hour, either way.

    Messages expire by the database's clock, although the processes' is off by an hour.
    """
    await _run_shifted(harness, -_HOUR, "an hour behind")
    await _run_shifted(harness, _HOUR, "an hour ahead")


async def _run_shifted(harness: Harness, seconds: int, label: str) -> None:
    env = harness.env
    async with connected(env.shop.store(timeout=_MARGIN)) as store:
        now = await store.now()
    expired, *timely = [harness.place_order(number) for number in range(harness.customers)]
    env.shop.execute(_SET_EXPIRY, to_micros(now - _MARGIN), expired)
    for message_id in timely:
        env.shop.execute(_SET_EXPIRY, to_micros(now + _MARGIN), message_id)

    processes = [harness.start("relay", clock_skew=seconds)]
    processes += [
        harness.start("consumer", consumer=name, clock_skew=seconds) for name in env.consumers
    ]
    await harness.wait_ready(*processes)
    await harness.drain()
    await harness.stop(*processes)

    starts = [float(str(process.logged("started")[0]["t"])) for process in processes]
    errors = [abs(started - seconds - time.time()) for started in starts]
    harness.check(f"the clocks were {label}", max(errors) < _MARGIN.total_seconds())
    handled = all(inspection.took_effect(env, message_id) for message_id in timely)
    harness.check(f"{label}, orders that expire in five minutes took effect", handled)
    harness.check(f"{label}, an expired order was not sent", expired not in env.broker.arrivals())
