"""Wherever in its traffic a relay freezes, another one takes all of its lanes."""

from contextlib import asynccontextmanager, suppress
from itertools import count

import pytest

from postroom.errors import StoreUnavailable
from postroom.store.lane import LANES
from postroom.stores.mysql import MysqlStore, Timeouts
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.postgresql.database import Patience
from postroom.testing.clock import ManualClock
from tests.stores.postgresql.fixtures import LEASE, SECOND, lease
from tests.support import mysql, postgresql
from tests.support.freezing import freezer
from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.support.waiting import until

STRIDE = 199
"""Bytes between the points of freezing; less than most statements have."""


@asynccontextmanager
async def opened(url, clock):
    if url.startswith("postgresql"):
        store = PostgresqlStore(url, clock=clock, patience=Patience(statement=SECOND))
    else:
        store = MysqlStore(url, clock=clock, timeouts=Timeouts(statement=SECOND))
    await store.open()
    try:
        yield store
    finally:
        await store.close()


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "server", [*needed(postgresql_servers(), "PostgreSQL"), *needed(mysql_servers(), "MySQL")]
)
async def test_a_relay_frozen_at_any_byte_of_a_renewal(server):
    clock = ManualClock()

    async def owns_all():
        clock.advance(LEASE + SECOND)
        with suppress(StoreUnavailable):
            return len(await lease(healthy, "healthy")) == LANES

    with (postgresql if server.url.startswith("postgresql") else mysql).database(server.url) as url:
        async with opened(url, clock) as healthy:
            await healthy.migrate()
            await until(owns_all)
            for size in count(1, STRIDE):
                await healthy.leave("healthy")
                async with freezer(url) as proxy, opened(proxy.url, clock) as frozen:
                    await frozen.now()
                    proxy.freeze_after(size)
                    with suppress(StoreUnavailable):
                        await lease(frozen, "frozen")
                    if not proxy.frozen.is_set():
                        break
                    await until(owns_all, within=15)

    assert size > 5 * STRIDE
