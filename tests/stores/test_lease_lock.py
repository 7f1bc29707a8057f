"""Only a renewal that has something to change waits for the lock that all processes share."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from postroom.store.lane import LANES
from postroom.stores.mysql import MysqlStore
from postroom.stores.postgresql import PostgresqlStore
from postroom.testing.clock import ManualClock
from tests.stores.postgresql.fixtures import LEASE, SECOND, lease
from tests.support import mysql, postgresql
from tests.support.servers import mysql_servers, needed, postgresql_servers


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture(
    params=[*needed(postgresql_servers(), "PostgreSQL"), *needed(mysql_servers(), "MySQL")]
)
async def store(request, clock):
    is_postgresql = request.param.url.startswith("postgresql")
    with (postgresql if is_postgresql else mysql).database(request.param.url) as url:
        store = (PostgresqlStore if is_postgresql else MysqlStore)(url, clock=clock)
        await store.open()
        await store.migrate()
        yield store
        await store.close()


@asynccontextmanager
async def holding_the_lock(store):
    """Yield the transaction of a peer that is rebalancing."""
    transactions, finished = asyncio.Queue(), asyncio.Event()

    async def hold(tx):
        await tx.change("lock-leases")
        transactions.put_nowait(tx)
        await finished.wait()

    holder = asyncio.create_task(store._dialect.write(hold))
    try:
        yield await transactions.get()
    finally:
        finished.set()
        await holder


async def test_balanced_relays_renew_while_a_peer_holds_the_lock(store, clock):
    for name in "abab":
        await lease(store, name)
    clock.advance(SECOND)

    async with holding_the_lock(store):
        owned = await asyncio.gather(lease(store, "a"), lease(store, "b"))

    assert [len(lanes) for lanes in owned] == [LANES // 2] * 2
    assert [relay.seen_at for relay in (await store.stats()).relays] == [clock.now()] * 2


async def test_a_suspected_relay_waits_for_a_takeover_that_has_begun(store, clock):
    for name in "abab":
        lanes = await lease(store, name)
    clock.advance(LEASE + SECOND)
    await lease(store, "a")

    async with holding_the_lock(store) as tx:
        renewal = asyncio.create_task(lease(store, "b"))
        await asyncio.wait([renewal], timeout=0.2)
        taken = [{"route": lane.route, "number": lane.number, "owner": "a"} for lane in lanes]
        await tx.change_many("pass-lane", taken)

    assert list(await renewal) == []
