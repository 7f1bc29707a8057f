"""Test periodic tasks, failure hooks, debounces and cancellations."""

from dataclasses import replace

from postroom.message import State
from postroom.store import Kept, ScheduleRecord, inbox_route
from postroom.store.outcome import Settled
from postroom.store.reserved_ids import all_workers
from postroom.store.tasks import DeadWithHook
from postroom.store.workers import fingerprint
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message

_ROUTE = inbox_route("tasks")


class TaskTests(StoreHooks):
    """What tasks need beyond stored messages."""

    async def test_each_revision_of_a_schedule_is_written_once(self, stage: Stage) -> None:
        store, now = stage.store, stage.clock.now()
        record = ScheduleRecord(
            name="t",
            consumer="tasks",
            expression="@daily",
            timezone="UTC",
            created_at=now,
            covered_until=now,
        )

        written = [
            await store.advance_schedule(
                replace(record, revision=revision), [Kept("tasks", message(tick))], ()
            )
            for revision, tick in ((0, "a"), (0, "again"), (2, "other"), (1, "b"), (1, "stale"))
        ]

        assert written == [True, False, False, True, False]
        assert await stage.ids() == ["a", "b"]
        (stored,) = await store.schedules()
        assert replace(stored, revision=0) == record
        assert await store.advance_schedule(stored, (), ())

    async def test_a_hook_is_stored_with_its_failure(self, stage: Stage) -> None:
        lanes = await stage.lease(routes={_ROUTE: True})
        await stage.put(message("call"), route=_ROUTE)
        outcome = DeadWithHook("failed", blocks=False, hook=Kept("tasks", message("hook")))

        await stage.settle(lanes, Settled(await stage.row("call"), outcome))

        assert (await stage.state("call"), await stage.state("hook")) == (State.DEAD, State.READY)

    async def test_a_put_joins_a_call_only_while_that_is_scheduled(self, stage: Stage) -> None:
        store, digest, grace = stage.store, bytes(32), 10 * SECOND
        lanes = await stage.lease(routes={_ROUTE: True})

        async def joins() -> bool:
            async with stage.hooks.transaction(store) as run:
                steps = store.join_call(digest, _ROUTE, message("next"), grace)
                return any([await run(step) for step in steps])

        assert not await joins()
        async with stage.hooks.transaction(store) as run:
            await run(store.assign_call(digest, message("call"), grace))
            await run(stage.insert(message("call"), route=_ROUTE))
            await run(store.schedule_call(_ROUTE, "call"))
        assert await joins()
        await store.sweep(lanes, limit=9, orphans=False)
        assert not await joins()

    async def test_a_cancellation_lasts_until_it_is_cleared(self, stage: Stage) -> None:
        store = stage.store
        for _ in range(2):
            await store.request_cancel(all_workers("tasks"), "call", actor="Zoë")

        assert await store.cancellations("tasks") == {fingerprint("call"): "Zoë"}
        assert not await store.cancellations("mail")
        await store.clear_cancellations("tasks", [fingerprint("call")])
        assert not await store.cancellations("tasks")

    async def test_a_scheduled_call_can_be_made_a_due_retry(self, stage: Stage) -> None:
        store = stage.store
        await stage.put(message("call", deliver_at=stage.clock.now() + 9 * SECOND), route=_ROUTE)
        seq = (await stage.row("call")).seq

        await store.unschedule(seq)
        await store.make_due(seq)

        row = await stage.row("call")
        assert (row.state, row.due_at) == (State.WAITING, stage.clock.now())
        assert set(await store.existing_seqs([seq, seq + 1])) == {seq}
