"""Scenarios with a PostgreSQL server that is restarted, killed, cut off, read-only or pooled."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial

from postroom.lab import inspection, shop
from postroom.lab.cleanup import running_server
from postroom.lab.faults import database_outages
from postroom.lab.faults.kill_points import Point
from postroom.lab.faults.planted_bugs import BY_POSITION
from postroom.lab.harness import Stage
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.helpers import (
    DATABASE_OUTAGE,
    SOON,
    Complaints,
    nobodys_fault,
    open_shop,
    said_more,
)
from postroom.lab.servers import pgbouncer
from postroom.lab.servers.proxy import Proxy

_LATE = 8
"""Customers whose order is committed late."""
_SILENCE = 20
"""Seconds allowed for a consumer to detect a dead connection.

Its client times out twice: on the statement, and then on the rollback.
"""
_WAITING = 5
"""Batches that wait for a consumer when the database begins to refuse writes."""
_ENDED = 40
"""The minimum number of sessions to terminate in the middle of a transaction."""


async def server_restart(stage: Stage) -> None:
    """The server is shut down and restarted twice under load."""
    await _restart(stage, database_outages.shut_down, times=2)


async def server_killed(stage: Stage) -> None:
    """The server and all its processes die by SIGKILL, three times, and recover."""
    await _restart(stage, database_outages.crash, times=3)


async def _restart(stage: Stage, how: Callable[[Stage], Awaitable[None]], *, times: int) -> None:
    services = await open_shop(stage)
    for _ in range(times):
        complaints = Complaints(stage, DATABASE_OUTAGE, "relay", "orders")
        async with database_outages.down(stage, how):
            await complaints.of_all()
        stage.healed()
        await stage.goes_on("the server restarted", SOON)
    await stage.stop(*services)
    await nobodys_fault(stage)


async def backend_terminated(stage: Stage) -> None:
    """At least forty sessions, of all roles, are terminated in the middle of a transaction."""
    services = await open_shop(stage, per_second=20)
    parts = {"relay", "consumer", "orders"}
    complaints = Complaints(stage, DATABASE_OUTAGE, *parts)
    ended = wrote = 0
    until = time.monotonic() + 30
    while (ended < _ENDED or complaints.parts() < parts) and time.monotonic() < until:
        some, of_them_wrote = database_outages.end_sessions(stage, 3)
        ended, wrote = ended + some, wrote + of_them_wrote
        await asyncio.sleep(0.05)
    stage.healed()
    stage.check(f"enough sessions were terminated mid-transaction ({ended})", ended >= _ENDED)
    stage.check(f"some terminated sessions had written ({wrote})", wrote >= _ENDED // 4)
    stage.check("services, relays and consumers all lost sessions", complaints.parts() == parts)
    await stage.goes_on("the last session was terminated", SOON)
    await stage.stop(*services)
    await nobodys_fault(stage)


async def wire_cut(stage: Stage) -> None:
    """One relay's and one consumer's packets to the database are silently dropped."""
    with Proxy("127.0.0.1", database_outages.server(stage).port) as proxy:
        address = f"postgresql://postgres@127.0.0.1:{proxy.port}/postgres"
        relay = stage.start("relay", "partitioned relay", address=address)
        consumer = stage.start("consumer", "shipping-1", consumer="shipping", address=address)
        stage.start("consumer", "billing-1", consumer="billing")
        services = [stage.start("orders", per_second=10) for _ in range(2)]
        await stage.moving(10)
        proxy.silence()
        stage.marks.begin("network", "fault", "packets dropped")
        await said_more(stage, relay, "StoreLost", 0)
        stage.start("relay", "successor")
        await said_more(stage, consumer, "ConsumerPaused", 0, _SILENCE)
        stage.start("consumer", "shipping-2", consumer="shipping")
        # The consumer releases its other deliveries as each handler times out.
        await stage.goes_on("a relay and a consumer detected the network partition", _SILENCE)
        proxy.restore()
        stage.marks.end("network", "fault")
        stage.healed()
        await said_more(stage, relay, "StoreBack", 0)
        await said_more(stage, consumer, "ConsumerResumed", 0)
        await stage.stop(*services)
        await stage.still()
        await stage.stop(relay, consumer)
    await nobodys_fault(stage)
    for actor in (relay, consumer):
        actor.start(address=stage.through)


async def read_only(stage: Stage) -> None:
    """The server refuses all writes for a while, like a demoted primary."""
    services = await open_shop(stage)
    # An idle consumer would not notice, and nothing is published during the fault, so queue some
    # messages for it first.
    shipping = stage.actors["shipping-1"]
    await stage.stop(shipping)
    before = _published(stage)
    await stage.until("messages wait for shipping", lambda: _published(stage) > before + _WAITING)
    complaints = Complaints(stage, DATABASE_OUTAGE, "relay", "orders")
    async with database_outages.read_only(stage):
        told = len(shipping.said("ConsumerPaused"))
        shipping.start()
        await said_more(stage, shipping, "ConsumerPaused", told)
        await complaints.of_all()
    stage.healed()
    await stage.goes_on("writes were allowed again", SOON)
    await stage.stop(*services)
    await nobodys_fault(stage)


def _published(stage: Stage) -> int:
    return sum(len(actor.said("Published")) for actor in stage.actors_of("relay"))


async def held_snapshot(stage: Stage) -> None:
    """Another session holds a REPEATABLE READ snapshot all the time: nothing can be vacuumed."""
    with closing(stage.places.till()) as other:
        other.begin()
        other.rows("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        ((before,),) = other.rows("SELECT count(*) FROM orders")
        mortal = stage.start("relay", "killed relay", point=Point(event="Published", nth=3))
        services = await open_shop(stage, per_second=40)
        await stage.ended(mortal)
        await stage.moving(400, seconds=60)
        await stage.stop(*services)
        await stage.still()
        ((after,),) = other.rows("SELECT count(*) FROM orders")
        stage.check("the snapshot was held", (before, after) == (0, 0))
        other.rollback()
    stage.healed()
    await nobodys_fault(stage)


async def late_commit(stage: Stage) -> None:
    """One transaction puts its messages first and commits last."""
    with closing(stage.places.till()) as late:
        late.begin()
        for number in range(_LATE):
            late.rows("INSERT INTO customers (name, orders) VALUES (?, 0)", f"late-{number}")
            shop.place(late, f"late-{number}", amount=1)
        services = await open_shop(stage, per_second=40)
        await stage.moving(400, seconds=60)
        await stage.stop(*services)
        await stage.still()
        before = inspection.effect_count(stage.places)
        late.commit()
    stage.healed()
    if stage.plant:
        return
    await stage.until(
        "the late orders are sent",
        lambda: inspection.effect_count(stage.places) == before + 2 * _LATE,
        SOON,
    )
    await nobodys_fault(stage)


async def pooled(stage: Stage) -> None:
    """All processes connect through pgbouncer in transaction mode; a relay and a consumer die."""
    create = partial(pgbouncer.Pgbouncer, database_outages.server(stage).port)
    async with running_server(stage.site.will, "pgbouncer", [pgbouncer.PID_FILE], create) as pooler:
        stage.through = pooler.url
        await _work_through_pooler(stage)


async def _work_through_pooler(stage: Stage) -> None:
    relay = stage.start("relay", point=Point(event="Published", nth=5))
    other = stage.start("relay")
    consumers = stage.start_consumers(2)
    services = [stage.start("orders", per_second=30) for _ in range(3)]
    await stage.moving(20)
    consumers[0].kill()
    await stage.ended(relay, consumers[0])
    await stage.stop(*services)
    consumers[0].start()
    relay.start(point=None)
    stage.healed()
    await stage.still()
    stage.check("the relay was killed", relay.kills == 1)
    # Detection starts when the relay first idles, and may wait seconds for a test notification.
    await stage.until(
        "the relay detects the pooler", lambda: "transaction pooler" in other.complaints()
    )
    told = other.complaints().count("transaction pooler")
    stage.check(f"a relay warns once that it falls back to polling ({told})", told == 1)
    await nobodys_fault(stage)
    await stage.stop(*stage.actors.values())
    stage.through = stage.places.address
    for actor in (other, *consumers):
        actor.start(address=stage.through)


def _no_pgbouncer() -> str:
    return "" if pgbouncer.installed() else "pgbouncer is not installed"


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="server-restart",
        summary="the database server is shut down and restarted under load",
        play=server_restart,
        needs="server",
        alone=True,
        timed=True,
    ),
    Scenario(
        name="server-killed",
        summary="the database server is killed with all its processes, and recovers",
        play=server_killed,
        needs="server",
        alone=True,
        timed=True,
    ),
    Scenario(
        name="backend-terminated",
        summary="database sessions are terminated mid-transaction",
        play=backend_terminated,
        needs="postgresql",
        timed=True,
    ),
    Scenario(
        name="wire-cut",
        summary="a relay's and a consumer's packets to the database are silently dropped",
        play=wire_cut,
        needs="server",
        timed=True,
    ),
    Scenario(
        name="read-only",
        summary="the database refuses every write for a while",
        play=read_only,
        needs="server",
        alone=True,
        timed=True,
    ),
    Scenario(
        name="held-snapshot",
        summary="another session holds a REPEATABLE READ snapshot throughout",
        play=held_snapshot,
        customers=40,
        needs="postgresql",
    ),
    Scenario(
        name="late-commit",
        summary="a transaction that put its messages first commits last",
        play=late_commit,
        needs="postgresql",
        plants=(BY_POSITION,),
        figures=("stuck",),
    ),
    Scenario(
        name="pooled",
        summary="all processes connect through pgbouncer in transaction mode",
        play=pooled,
        customers=40,
        needs="server",
        lacks=_no_pgbouncer,
    ),
)
