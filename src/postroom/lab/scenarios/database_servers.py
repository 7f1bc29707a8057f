"""Scenarios with a database server that is restarted, killed, cut off, read-only or pooled."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial

from postroom.lab import inspection, shop
from postroom.lab.cleanup import running_server
from postroom.lab.faults import database_outages
from postroom.lab.faults.kill_points import KillPoint
from postroom.lab.faults.planted_bugs import BY_POSITION
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import (
    DATABASE_OUTAGE,
    RECOVERY_TIMEOUT,
    OutageReports,
    check_no_attempts,
    open_shop,
    wait_for_event,
)
from postroom.lab.servers import pgbouncer
from postroom.lab.servers.proxy import Proxy

SCENARIOS = Scenarios()

_LATE = 8
"""Customers whose order is committed late."""
_DETECTION_TIMEOUT = 20
"""Seconds allowed for a consumer to detect a dead connection.

Its client times out twice: on the statement, and then on the rollback.
"""
_WAITING = 5
"""Batches that wait for a consumer when the database begins to refuse writes."""
_MIN_TERMINATED = 40
"""The minimum number of sessions to terminate in the middle of a transaction."""


@SCENARIOS.add("server-restart", needs="own-server", dedicated_database=True, timed=True)
async def server_restart(harness: Harness) -> None:
    """The database server is shut down and restarted under load."""
    await _restart(harness, database_outages.shut_down, times=2)


@SCENARIOS.add("server-killed", needs="own-server", dedicated_database=True, timed=True)
async def server_killed(harness: Harness) -> None:
    """The database server is killed with all its processes, and recovers."""
    await _restart(harness, database_outages.crash, times=3)


async def _restart(
    harness: Harness, how: Callable[[Harness], Awaitable[None]], *, times: int
) -> None:
    services = await open_shop(harness)
    for _ in range(times):
        reports = OutageReports(harness, DATABASE_OUTAGE, "relay", "orders")
        async with database_outages.down(harness, how):
            await reports.wait_for_all()
        harness.start_recovery()
        await harness.check_recovery("the server restarted", RECOVERY_TIMEOUT)
    await harness.stop(*services)
    await check_no_attempts(harness)


@SCENARIOS.add("server-frozen", needs="own-mysql", dedicated_database=True, timed=True)
async def server_frozen(harness: Harness) -> None:
    """The database server freezes with its connections open."""
    services = await open_shop(harness)
    reports = OutageReports(harness, DATABASE_OUTAGE, "relay", "orders")
    with database_outages.frozen(harness):
        await reports.wait_for_all()
    harness.start_recovery()
    await harness.check_recovery("the server resumed", RECOVERY_TIMEOUT)
    await harness.stop(*services)
    await check_no_attempts(harness)


@SCENARIOS.add("backend-terminated", needs="server", timed=True)
async def backend_terminated(harness: Harness) -> None:
    """Database sessions are terminated mid-transaction."""
    services = await open_shop(harness, per_second=20)
    roles = {"relay", "consumer", "orders"}
    reports = OutageReports(harness, DATABASE_OUTAGE, *roles)
    terminated = wrote = 0
    deadline = time.monotonic() + 30
    while (terminated < _MIN_TERMINATED or reports.roles() < roles) and time.monotonic() < deadline:
        some, of_them_wrote = database_outages.terminate_sessions(harness, 3)
        terminated, wrote = terminated + some, wrote + of_them_wrote
        # InnoDB refreshes its list of transactions only if nobody has read it for 0.1 s.
        await asyncio.sleep(0.11 if harness.env.on_mysql else 0.05)
    harness.start_recovery()
    harness.check(
        f"enough sessions were terminated mid-transaction ({terminated})",
        terminated >= _MIN_TERMINATED,
    )
    harness.check(f"some terminated sessions had written ({wrote})", wrote >= _MIN_TERMINATED // 4)
    harness.check("services, relays and consumers all lost sessions", reports.roles() == roles)
    await harness.check_recovery("the last session was terminated", RECOVERY_TIMEOUT)
    await harness.stop(*services)
    await check_no_attempts(harness)


@SCENARIOS.add("wire-cut", needs="own-server", timed=True)
async def wire_cut(harness: Harness) -> None:
    """A relay's and a consumer's packets to the database are silently dropped."""
    port = database_outages.server(harness).port
    with Proxy("127.0.0.1", port) as proxy:
        url = harness.database_url.replace(f":{port}/", f":{proxy.port}/")
        relay = harness.start("relay", "partitioned relay", database_url=url)
        consumer = harness.start("consumer", "shipping-1", consumer="shipping", database_url=url)
        harness.start("consumer", "billing-1", consumer="billing")
        services = [harness.start("orders", per_second=10) for _ in range(2)]
        await harness.wait_for_effects(10)
        proxy.silence()
        harness.timeline.begin("network", "fault", "packets dropped")
        await wait_for_event(harness, relay, "StoreLost", 0)
        harness.start("relay", "successor")
        await wait_for_event(harness, consumer, "ConsumerPaused", 0, _DETECTION_TIMEOUT)
        harness.start("consumer", "shipping-2", consumer="shipping")
        # The consumer releases its other deliveries as each handler times out.
        await harness.check_recovery(
            "a relay and a consumer detected the network partition", _DETECTION_TIMEOUT
        )
        proxy.restore()
        harness.timeline.end("network", "fault")
        harness.start_recovery()
        await wait_for_event(harness, relay, "StoreBack", 0)
        await wait_for_event(harness, consumer, "ConsumerResumed", 0)
        await harness.stop(*services)
        await harness.drain()
        await harness.stop(relay, consumer)
    await check_no_attempts(harness)
    for process in (relay, consumer):
        process.start(database_url=harness.database_url)


@SCENARIOS.add("read-only", needs="own-server", dedicated_database=True, timed=True)
async def read_only(harness: Harness) -> None:
    """The database refuses every write for a while."""
    services = await open_shop(harness)
    # An idle consumer would not notice, and nothing is published during the fault, so queue some
    # messages for it first.
    shipping = harness.processes["shipping-1"]
    await harness.stop(shipping)
    before = _published(harness)
    await harness.wait_until(
        "messages wait for shipping", lambda: _published(harness) > before + _WAITING
    )
    reports = OutageReports(harness, DATABASE_OUTAGE, "relay", "orders")
    async with database_outages.read_only(harness):
        count = len(shipping.logged("ConsumerPaused"))
        shipping.start()
        await wait_for_event(harness, shipping, "ConsumerPaused", count)
        await reports.wait_for_all()
    harness.start_recovery()
    await harness.check_recovery("writes were allowed again", RECOVERY_TIMEOUT)
    await harness.stop(*services)
    await check_no_attempts(harness)


def _published(harness: Harness) -> int:
    return sum(len(process.logged("Published")) for process in harness.with_role("relay"))


@SCENARIOS.add("held-snapshot", customers=40, needs="server")
async def held_snapshot(harness: Harness) -> None:
    """Another session holds a REPEATABLE READ snapshot throughout."""
    with closing(harness.env.connect()) as other:
        other.begin()
        other.rows("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        ((before,),) = other.rows("SELECT count(*) FROM orders")
        killed = harness.start("relay", "killed relay", point=KillPoint(event="Published", nth=3))
        services = await open_shop(harness)
        await harness.wait_exited(killed)
        await harness.wait_for_effects(400, seconds=60)
        await harness.stop(*services)
        await harness.drain()
        ((after,),) = other.rows("SELECT count(*) FROM orders")
        harness.check("the snapshot was held", (before, after) == (0, 0))
        other.rollback()
    harness.start_recovery()
    await check_no_attempts(harness)


@SCENARIOS.add("late-commit", needs="server", plants=(BY_POSITION,), figures=("stuck",))
async def late_commit(harness: Harness) -> None:
    """A transaction that put its messages first commits last."""
    with closing(harness.env.connect()) as late:
        late.begin()
        for number in range(_LATE):
            late.rows("INSERT INTO customers (name, orders) VALUES (?, 0)", f"late-{number}")
            shop.place_order(late, f"late-{number}", amount=1)
        services = await open_shop(harness)
        await harness.wait_for_effects(400, seconds=60)
        await harness.stop(*services)
        await harness.drain()
        before = inspection.effect_count(harness.env)
        late.commit()
    harness.start_recovery()
    if harness.plant:
        return
    await harness.wait_until(
        "the late orders are sent",
        lambda: inspection.effect_count(harness.env) == before + 2 * _LATE,
        RECOVERY_TIMEOUT,
    )
    await check_no_attempts(harness)


def _no_pgbouncer() -> str:
    return "" if pgbouncer.installed() else "pgbouncer is not installed"


@SCENARIOS.add("pooled", customers=40, needs="own-postgresql", skip_reason=_no_pgbouncer)
async def pooled(harness: Harness) -> None:
    """All processes connect through pgbouncer in transaction mode.

    All processes connect through pgbouncer in transaction mode; a relay and a consumer die.
    """
    create = partial(pgbouncer.Pgbouncer, database_outages.server(harness).port)
    async with running_server(
        harness.deployment.manifest, "pgbouncer", [pgbouncer.PID_FILE], create
    ) as pooler:
        harness.database_url = pooler.url
        await _work_through_pooler(harness)


async def _work_through_pooler(harness: Harness) -> None:
    relay = harness.start("relay", point=KillPoint(event="Published", nth=5))
    other = harness.start("relay")
    consumers = harness.start_consumers(2)
    services = [harness.start("orders", per_second=10) for _ in range(3)]
    await harness.wait_for_effects(20)
    consumers[0].kill()
    await harness.wait_exited(relay, consumers[0])
    await harness.stop(*services)
    consumers[0].start()
    relay.start(point=None)
    harness.start_recovery()
    await harness.drain()
    harness.check("the relay was killed", relay.kills == 1)
    # Detection starts when the relay first idles, and may wait seconds for a test notification.
    await harness.wait_until(
        "the relay detects the pooler", lambda: "transaction pooler" in other.stderr()
    )
    count = other.stderr().count("transaction pooler")
    harness.check(f"a relay warns once that it falls back to polling ({count})", count == 1)
    await check_no_attempts(harness)
    await harness.stop(*harness.processes.values())
    harness.database_url = harness.env.database_url
    for process in (other, *consumers):
        process.start(database_url=harness.database_url)
