"""How often a transaction is run again that another one got in the way of."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from postroom.connections.failures.conflicts import persistently_async
from postroom.connections.failures.outages import conflict, outage
from postroom.store.statement import Statement
from postroom.testing.clock import ManualClock
from tests.connections.conftest import SERVERS
from tests.connections.kinds import POSTGRESQL_KINDS, Kind
from tests.support.postgresql import sandbox
from tests.support.servers import Server


class LockNotAvailableError(Exception):
    """What a client library raises when a lock was not given in time."""

    sqlstate = "55P03"


class HurriedClock(ManualClock):
    """A clock whose `sleep` advances the time without waiting."""

    async def sleep(self, seconds: float) -> None:
        """Let the time pass at once."""
        self.advance(seconds)


def failing(
    clock: ManualClock, seconds: float, tries: list[float]
) -> Callable[[], Awaitable[bool]]:
    async def work() -> bool:
        tries.append(clock.elapsed())
        clock.advance(seconds)
        raise LockNotAvailableError

    return work


@pytest.mark.parametrize(("seconds", "times"), [(0.0, 8), (1.5, 2), (60.0, 1)])
async def test_it_is_tried_a_few_times_but_not_for_long(seconds: float, times: int) -> None:
    """What is refused at once may pass soon; one lock time-out after the other is an outage."""
    clock, tries = HurriedClock(), list[float]()

    with pytest.raises(LockNotAvailableError):
        await persistently_async(failing(clock, seconds, tries), clock)

    assert len(tries) == times


@pytest.mark.soak_except("Session-psycopg2", "asyncpg", "psycopg")
@pytest.mark.parametrize("kind", POSTGRESQL_KINDS, ids=[one.name for one in POSTGRESQL_KINDS])
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_a_table_that_two_make_at_once_is_a_conflict(server: Server, kind: Kind) -> None:
    """Neither sees the other's table, and the later one hits a unique index of the catalog."""
    with sandbox(server.url) as place:
        place.query("begin")
        place.query("create table receipts (id text)")

        def commit_once_awaited() -> None:
            mine = "select 1 from pg_locks where transactionid = pg_current_xact_id()::xid"
            try:
                while not place.query(mine + " and not granted"):
                    pass
            finally:
                place.query("commit")

        async with kind.connect(place, place.store) as shop:
            await shop.begin()
            committed = asyncio.create_task(asyncio.to_thread(commit_once_awaited))
            await asyncio.sleep(0)  # a synchronous client keeps the loop busy from here on
            with pytest.raises(Exception, match="pg_type_typname_nsp_index") as caught:
                await shop.run(Statement("create table if not exists receipts (id text)", [{}]))
            await committed
            await shop.rollback()

    assert conflict(caught.value)
    assert outage(caught.value) is not None
