"""How many round trips the store needs for a message that travels alone."""

import pytest
from asyncmy.cursors import Cursor

from postroom.store import Query
from postroom.store.outcome import Dead, Settled
from postroom.stores.polling.server import Mode
from postroom.testing.conformance.stage import message, sent
from tests.stores.mysql.fixtures import BOTH, stage_on


@pytest.fixture(params=BOTH)
async def stage(request, empty_tables):
    async with stage_on(empty_tables(request.param), connections=1) as stage:
        yield stage


@pytest.fixture
def round_trips(stage, monkeypatch):
    """Return a list that gets each request of the store's only connection."""
    requests = []

    class NotingCursor(Cursor):
        async def execute(self, query, args=None):
            requests.append(query)
            return await super().execute(query, args)

    (connection,) = stage.store._pool._idle
    monkeypatch.setattr(connection._driver, "cursor", lambda: NotingCursor(connection._driver))
    return requests


async def test_a_read_of_one_lane_takes_three_round_trips(stage, round_trips):
    lanes = await stage.lease()
    await stage.put(message("alone", key="k"))
    (entry,) = await stage.read(lanes)
    round_trips.clear()

    assert await stage.read([lane for lane in lanes if lane.number == entry.lane]) == [entry]
    assert len(round_trips) == 3


async def test_a_read_of_many_empty_lanes_takes_one_round_trip(stage, round_trips):
    lanes = await stage.lease()
    round_trips.clear()

    assert not await stage.read(lanes)
    assert len(round_trips) == 1


async def test_a_poll_takes_a_second_round_trip_only_for_a_new_row(stage, round_trips):
    lanes = await stage.lease()

    async def poll():
        round_trips.clear()
        rows = await stage.store._poll()
        return len(rows), len(round_trips)

    await stage.put(message("alone", key="k"))
    after_put = await poll()
    await stage.settle(lanes, *map(sent, await stage.read(lanes)))

    assert (after_put, await poll()) == ((2, 2), (1, 1))


async def test_the_queries_of_a_read_see_the_snapshot_of_the_first(stage):
    count = "select count(*) from postroom_outbox"

    async def count_twice(tx):
        before = await tx.fetch(count, {})
        await stage.put(message("meanwhile"))
        return before, await tx.fetch(count, {})

    assert await stage.store._pool.run(Mode.READ, count_twice) == ([(0,)], [(0,)])
    assert await stage.store._pool.run(None, lambda tx: tx.fetch(count, {})) == [(1,)]


@pytest.mark.parametrize("change", ["put", "replay"])
async def test_the_poll_of_an_idle_outbox_finds_each_change(stage, round_trips, change):
    lanes = await stage.lease()
    await stage.put(message("parked", key="k"))
    (entry,) = await stage.read(lanes)
    await stage.settle(lanes, Settled(entry, Dead(error="refused", blocks=True)))
    for _ in range(25):
        round_trips.clear()
        before = await stage.store._poll()
    (idle_poll,) = round_trips

    await (stage.put(message("new")) if change == "put" else stage.replay(Query(ids=["parked"])))

    assert "union" not in idle_poll
    assert await stage.store._poll() - before
