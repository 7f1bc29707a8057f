"""Handlers without a transaction call an unreliable HTTP API, whose records are the effects."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import closing

from postroom.lab import shop
from postroom.lab.faults.kill_points import KillPoint
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.servers.flaky_api import FAULTS, FlakyApi, Request

SCENARIOS = Scenarios()

_IDLE_IN_TRANSACTION = """
SELECT pid FROM pg_stat_activity
JOIN pg_locks USING (pid)
JOIN pg_class ON pg_class.oid = relation
JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE state = 'idle in transaction' AND starts_with(nspname, ?)
    AND state_change < clock_timestamp() - interval '0.5 s'
"""


@SCENARIOS.add("flaky-api", customers=20)
async def flaky_api(harness: Harness) -> None:
    """Handlers without a transaction call a failing HTTP API, and are killed.

    The API fails in four ways; consumers are killed after a call and at arbitrary points.
    """

    def apply(request: Request) -> None:
        with closing(harness.env.effects(request.consumer).connect()) as connection:
            connection.begin()
            for sql, values in shop.effect(request.order, request.message_id):
                connection.rows(sql, *values)
            connection.commit()

    api = FlakyApi(apply, harness.seed)
    harness.on_close(api.close)
    harness.check_consumer_order = True
    harness.start("relay")
    service = harness.start("orders", orders=100, per_second=200)
    consumers = harness.start_consumers(
        api_port=api.server_port, attempts=99, starts=9, point=KillPoint(event="Handled", nth=8)
    )
    await harness.wait_until("a call hangs", lambda: bool(api.requests))
    if harness.database_url.startswith("postgres"):
        await asyncio.sleep(0.8)
        idle = harness.env.shop.read(_IDLE_IN_TRANSACTION, harness.env.schema)
        harness.check("no session was idle in a transaction while calls hung", not idle)
    api.replying.set()
    await harness.wait_exited(service, *consumers)
    for consumer in consumers:
        consumer.start(point=None)
    await harness.wait_for_effects(30)
    for consumer in consumers:
        consumer.kill()
    await harness.wait_exited(*consumers)
    for consumer in consumers:
        consumer.start(point=None)
    harness.start_recovery()
    await harness.drain()
    _check_requests(harness, api.requests)


def _check_requests(harness: Harness, requests: Sequence[Request]) -> None:
    keys: dict[tuple[str, str], set[str]] = defaultdict(set)
    numbers: dict[tuple[str, str], list[int]] = defaultdict(list)
    for request in requests:
        keys[request.consumer, request.message_id].add(request.idempotency_key)
        numbers[request.consumer, request.order.customer].append(request.order.n)
    repeats = len(requests) - len(keys)
    faults = {request.fault for request in requests}
    harness.check(f"the API had every fault: {', '.join(FAULTS)}", faults >= set(FAULTS))
    harness.check(
        f"all {repeats} repeated calls had the first call's idempotency key",
        repeats > 0 and all(len(used) == 1 for used in keys.values()),
    )
    harness.check(
        "no call, not even a repeat, followed a later message of its key",
        all(arrived == sorted(arrived) for arrived in numbers.values()),
    )
