"""Test the operators' pauses."""

import asyncio

from postroom.store import MAX_PAUSE_REASON, GapRecord, Pause
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks


class PausingTests(StoreHooks):
    """`pause`, `resume` and `pauses`."""

    async def test_a_pause_reaches_every_renewal_until_it_is_removed(self, stage: Stage) -> None:
        store = stage.store
        pause = Pause(route="default", since=stage.clock.now(), actor="ann", reason="upgrade")

        assert await store.pause("default", actor="ann", reason="upgrade")
        stage.clock.advance(SECOND)
        assert not await store.pause("default", actor="bob", reason="")
        await stage.lease("ann")
        await stage.store.leave("ann")
        during = await stage.renew()
        assert list(await store.pauses()) == [pause]
        assert await store.resume("default", actor="bob", reason="")
        assert not await store.resume("default", actor="bob", reason="")
        after = await stage.renew()

        assert (during.pauses, after.pauses) == ((pause,), ())
        assert during.lanes == after.lanes
        resumed, paused = await stage.store.audit(limit=9)
        assert (resumed.action, resumed.actor) == ("resume", "bob")
        assert (paused.action, paused.actor) == ("pause", "ann")
        assert "upgrade" in paused.detail
        assert await store.pause("default", actor="ann", reason="")

    async def test_one_of_concurrent_pauses_with_the_longest_texts_wins(self, stage: Stage) -> None:
        store, route, reason = stage.store, "r" * 255, "é" * (MAX_PAUSE_REASON // 2)

        changed = await asyncio.gather(
            *(store.pause(route, actor="€" * 200, reason=reason, cause="failover") for _ in "ab")
        )

        assert sorted(changed) == [False, True]
        (pause,) = await store.pauses()
        assert (pause.route, pause.reason, pause.cause) == (route, reason, "failover")

    async def test_the_resume_of_a_pause_for_pruned_ids_is_recorded(self, stage: Stage) -> None:
        store = stage.store
        await store.pause("inbox:billing", actor="retention", reason="", cause="pruned_ids")
        await store.pause("inbox:mail", actor="ann", reason="")

        for pause in await store.pauses():
            await store.resume(pause.route, actor="ann", reason="")

        assert (await store.pruned()).accepted_at == {"billing": await store.now()}

    async def test_gaps_are_recorded_and_audited(self, stage: Stage) -> None:
        gap = GapRecord(
            "billing", "orders", "Protokoll ü", 3, 2**40, is_certain=True, is_cleared=False
        )
        cleared = gap._replace(end=5, is_cleared=True)

        for record in (gap, gap, cleared):
            await stage.store.record_gap(record, actor="ann")

        assert set(await stage.store.gaps()) == {gap, cleared}
        audit = [(line.action, line.count) for line in await stage.store.audit(limit=2)]
        assert audit == [("clear-gap", 2), ("gap", 2**40 - 3)]
