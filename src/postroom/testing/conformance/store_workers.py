"""Test the records of workers, and the rows that they hand over."""

from dataclasses import replace
from datetime import timedelta
from functools import partial

from postroom.message import State
from postroom.store import Kept, Query, inbox_route
from postroom.store.erasing import Subject
from postroom.store.lane import Lane
from postroom.store.outcome import Settled
from postroom.store.tasks import DeadWithHook
from postroom.store.waits import running_in
from postroom.store.workers import (
    FinishedAttempt,
    HandlerStats,
    HandOver,
    RunningAttempt,
    Worker,
)
from postroom.testing.conformance.stage import (
    LEASE,
    SECOND,
    Stage,
    StoreHooks,
    message,
    retry,
    sent,
)

_ROUTE = inbox_route("billing")


class WorkerTests(StoreHooks):
    """Heartbeats, and rows that are handed over."""

    async def test_a_heartbeat_is_read_in_the_stores_time_until_it_expires(
        self, stage: Stage
    ) -> None:
        store = stage.store
        skewed = _worker(stage, "a'\0é")
        stage.clock.advance(timedelta(hours=1))
        expected = _worker(stage, "a'\0é")

        for _ in range(2):
            await store.record_worker(skewed, forget=())
        assert list(await store.workers()) == [expected]
        stage.clock.advance(LEASE + SECOND)
        assert list(await store.workers()) == [replace(expected, state="lost")]
        await store.record_worker(replace(_worker(stage), name="w2"), forget=["w1"])
        assert [worker.name for worker in await store.workers()] == ["w2"]

    async def test_erasing_a_key_deletes_a_lost_worker_that_was_running_it(
        self, stage: Stage
    ) -> None:
        store = stage.store
        erase = partial(store.erase_traces, only_by_id=False, actor="bob", dry_run=False)
        await store.record_worker(_worker(stage, "a"), forget=())
        stage.clock.advance(LEASE + SECOND)

        assert (await erase(Subject("joe", mentions=False))).total() == 0
        assert await erase(Subject("ann", mentions=False)) == {"records": 1}
        assert list(await store.workers()) == []

    async def test_a_row_that_is_handed_over_blocks_only_its_key(self, stage: Stage) -> None:
        store = stage.store
        row, lanes = await _hand_over(stage)

        assert running_in(await stage.row("long")) == "w1"
        assert await stage.replay(Query(route=_ROUTE, states=[State.WAITING])) == 0
        assert await stage.send_all(lanes) == ["other"]
        assert await stage.run(store.still_handed_over(row)) == 1
        assert await stage.run(store.still_handed_over(row._replace(worker="w2"))) == 0
        assert await store.settle_handed_over(row, sent(row.entry), keep=False)
        await stage.store.sweep(lanes, limit=10, orphans=True)
        assert await stage.send_all(lanes) == ["next"]
        assert await stage.ids() == ["next", "other"]

    async def test_a_worker_that_stops_extending_a_row_is_fenced_off(self, stage: Stage) -> None:
        store = stage.store
        row, lanes = await _hand_over(stage)

        stage.clock.advance(LEASE - SECOND)
        assert await store.hand_over([row], lease=LEASE) == {row.entry.seq}
        stage.clock.advance(LEASE - SECOND)
        assert (await stage.store.sweep(lanes, limit=10, orphans=False)).due == 0
        stage.clock.advance(2 * SECOND)
        assert (await stage.store.sweep(lanes, limit=10, orphans=False)).due == 1

        stale = row._replace(lane=Lane(_ROUTE, row.entry.lane, 0))
        assert await store.hand_over([row, stale], lease=LEASE) == set()
        assert not await store.settle_handed_over(stale, sent(row.entry), keep=False)
        assert await stage.run(store.still_handed_over(row)) == 0
        assert await stage.state("long") is State.READY

    async def test_a_retry_of_a_row_that_was_handed_over_counts_once(self, stage: Stage) -> None:
        store = stage.store
        row, _ = await _hand_over(stage)

        assert await store.settle_handed_over(row, retry(row.entry), keep=False)
        assert not await store.settle_handed_over(row, retry(row.entry), keep=False)

        entry = await stage.row("long")
        assert (entry.state, entry.blocks, entry.attempts) == (State.WAITING, True, 1)
        assert (entry.error, entry.due_at) == ("refused", stage.clock.now() + SECOND)

    async def test_a_row_that_was_handed_over_dies_with_its_hook(self, stage: Stage) -> None:
        store = stage.store
        row, _ = await _hand_over(stage)
        dead = DeadWithHook("given up", blocks=False, hook=Kept("billing", message("hook")))

        assert await store.settle_handed_over(row, Settled(row.entry, dead), keep=False)

        entry = await stage.row("long")
        assert (entry.state, entry.blocks, entry.attempts) == (State.DEAD, False, 1)
        assert await stage.state("hook") is State.READY

    async def test_a_row_that_was_handed_over_is_kept_as_sent(self, stage: Stage) -> None:
        row, _ = await _hand_over(stage)

        assert await stage.store.settle_handed_over(row, sent(row.entry), keep=True)

        entry = await stage.row("long")
        assert (entry.state, entry.blocks, entry.error) == (State.SENT, False, None)


async def _hand_over(stage: Stage) -> tuple[HandOver, list[Lane]]:
    """Hand a row over, and give its lane to another worker; return the row and that one's lanes."""
    await stage.put(message("long", "k"), message("next", "k"), message("other"), route=_ROUTE)
    lanes = await stage.lease("w1", routes={_ROUTE: True})
    entry = await stage.row("long")
    (lane,) = (lane for lane in lanes if lane.number == entry.lane)
    row = HandOver(entry, "w1", lane)
    assert await stage.store.hand_over([row], lease=LEASE) == {entry.seq}
    await stage.store.leave("w1")
    return HandOver(entry, "w1"), list(await stage.lease("w2", routes={_ROUTE: True}))


def _worker(stage: Stage, *running: str) -> Worker:
    now = stage.clock.now()
    earlier = now - 9 * SECOND
    finished = FinishedAttempt(
        fingerprint="f", type="t", handler="h", outcome="failed", finished_at=earlier, seconds=1.5
    )
    return Worker(
        name="w1",
        consumer="billing",
        host="host",
        pid=1,
        version="1",
        concurrency=8,
        state="running",
        started_at=earlier,
        seen_at=now,
        valid_seconds=LEASE.total_seconds(),
        handlers=(HandlerStats(type="t", handler="h", since=earlier, last_success_at=earlier),),
        running=tuple(
            RunningAttempt(
                message_id=message_id, type="t", handler="h", key="ann", attempt=1, started_at=now
            )
            for message_id in running
        ),
        finished=(finished,),
    )
