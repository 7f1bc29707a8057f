"""An idle store keeps two connections, and one statement finds the work of all its routes."""

import asyncio
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

from postroom.store.outcome import Retry, Settled
from postroom.stores.postgresql import pool
from postroom.stores.postgresql.search_budget import Budget
from tests.stores.postgresql.fixtures import SECOND, ids, lease, message
from tests.support.waiting import until


async def test_the_listener_moves_to_the_read_connection(sandbox):
    store = await sandbox.store(timed=False)
    await store.wait(timedelta(0))
    first = store._listener._connection
    await lease(store)
    await until(lambda: store._reader.ready)

    for _ in range(3):
        await store.wait(timedelta(0))
    await sandbox.put(message("a"))
    await asyncio.wait_for(store.wait(timedelta(hours=1)), 20)

    assert first.is_closed()
    assert store._listener._connection is store._reader._connection


async def test_spare_connections_are_closed_without_losing_the_marks(sandbox, monkeypatch):
    monkeypatch.setattr(pool, "SPARE_SECONDS", 0.01)
    store = await sandbox.store()
    together = asyncio.Barrier(4)

    async def hold_connection(tx):
        await together.wait()
        return await tx.value("backend")

    backends = await asyncio.gather(*(store._database.read(hold_connection) for _ in range(4)))
    await until(lambda: store._database._pool.size == 1)

    assert len(set(backends)) == 4
    assert await store._database.read(lambda tx: tx.value("backend")) in backends
    assert store._marks.resets == 0


async def test_short_waits_add_up_to_another_connection(monkeypatch):
    clock = Mock(return_value=1)
    monkeypatch.setattr(pool, "time", Mock(monotonic=clock))
    connect = AsyncMock(side_effect=lambda: Mock(is_closed=lambda: False))
    connections = pool.Pool(2, connect, Mock())
    held = await connections.acquire(60)

    for _ in range(3):
        waiter = asyncio.create_task(connections.acquire(60))
        for _ in range(5):
            await asyncio.sleep(0)
        clock.return_value += 0.02
        connections.release(held)
        held = await waiter

    assert connections.size == 2


async def test_the_last_connection_is_replaced_after_a_long_idle_time(sandbox, monkeypatch):
    monkeypatch.setattr(pool, "SPARE_SECONDS", 0.01)
    monkeypatch.setattr(pool, "_LAST_SECONDS", 0.01)
    store = await sandbox.store()
    backend = await store._database.read(lambda tx: tx.value("backend"))

    await until(lambda: all(idle.is_closed() for idle in store._database._pool._idle))

    assert await store._database.read(lambda tx: tx.value("backend")) != backend


async def test_the_poll_covers_only_the_given_lanes(sandbox):
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("a"))
    (entry,) = await sandbox.look(store, lanes)
    others = [lane for lane in lanes if lane.number != entry.lane]
    assert (await store.pending_work(lanes)).ready == {"default"}
    assert not (await store.pending_work(others)).ready

    await store.settle(lanes, [Settled(entry, Retry(delay=SECOND, error=""))], keep=True)

    pending = await store.pending_work(lanes)
    assert (pending.ready, pending.next_due) == (set(), {"default": pending.now + 1_000_000})
    assert not (await store.pending_work(others)).next_due


async def test_the_poll_asks_for_sweeps_until_orphans_were_searched(sandbox):
    store = await sandbox.store()
    lanes = await lease(store)
    await store.sweep(lanes, limit=9, orphans=True)
    assert not (await store.pending_work(lanes)).needs_sweeps

    await sandbox.sql("update postroom_lane set orphaned = orphaned + 1 where number = 7")

    assert (await store.pending_work(lanes)).needs_sweeps == {"default"}
    await store.sweep(lanes, limit=9, orphans=True)
    assert not (await store.pending_work(lanes)).needs_sweeps


async def test_the_poll_leads_the_sweep_to_a_row_below_its_mark(sandbox, monkeypatch):
    monkeypatch.setattr(Budget, "left", True)
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("a"))
    await sandbox.look(store, lanes)
    await store.sweep(lanes, limit=9, orphans=True)
    await sandbox.sql("select setval('postroom_place', 5000)")
    await sandbox.sql("update postroom_lane set mark = 4000, nudges = nudges + 1")
    assert await sandbox.look(store, lanes) == []

    for _ in lanes:
        if (await store.pending_work(lanes)).needs_sweeps:
            break
    await store.sweep(lanes, limit=9, orphans=True)

    assert ids(await sandbox.look(store, lanes)) == ["a"]
