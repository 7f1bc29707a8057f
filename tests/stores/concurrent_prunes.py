"""Several processes prune one database at the same time, and `doctor` sees what is left."""

import asyncio
from contextlib import AsyncExitStack
from datetime import timedelta

import pytest

from postroom.checks import store as store_checks
from postroom.desk.desk import Desk
from postroom.settings import Retention
from postroom.store import Failure
from postroom.testing.conformance.stage import SECOND, StoreHooks, series

ROWS = 60
DAY = timedelta(days=1)


async def add_inbox_rows(stage):
    async with stage.hooks.transaction(stage.store) as run:
        for number in range(ROWS):
            stage.clock.advance(1)
            await run(stage.store.mark("billing", str(number)))
            await run(stage.store.start("billing", f"started-{number}", 1, most=1))
            await run(stage.store.advance("billing", str(number), 1))


async def add_sent_rows_and_failures(stage):
    lanes = await stage.lease()
    await stage.put(*series(ROWS))
    await stage.send_all(lanes)
    now = stage.clock.now()
    await stage.store.record_failures(
        [
            Failure(message_id=str(number), route="default", at=now, outcome="dead", error="")
            for number in range(ROWS)
        ]
    )


async def handle_one_message_each_day(stage, days):
    async with stage.hooks.transaction(stage.store) as run:
        for _ in range(days):
            stage.clock.advance(DAY)
            await run(stage.store.mark("billing", stage.clock.now().isoformat()))


async def inbox_warnings(stage, retention):
    return [finding async for finding in store_checks.unpruned_inboxes(stage.store, retention)]


class ConcurrentPruneTests(StoreHooks):
    async def test_concurrent_prunes_delete_every_kind_of_old_row(self, stage, tmp_path):
        await add_sent_rows_and_failures(stage)
        await add_inbox_rows(stage)
        cutoff = stage.clock.now() + SECOND
        # A prune with an earlier cutoff ends first, and must not end the others.
        cutoffs = [cutoff - 40 * SECOND, cutoff - 20 * SECOND, cutoff]
        async with AsyncExitStack() as stack:
            prunes = []
            for before in cutoffs:
                store = self.make_store(stage.clock, tmp_path)
                await store.open()
                stack.push_async_callback(store.close)
                await store.now()
                desk = Desk(store, actor="ada")
                prunes.append(desk.prune(sent_before=before, inbox_before=before, limit=3))
            counts = await asyncio.gather(*prunes)

        assert [sum(column) for column in zip(*counts, strict=True)] == [ROWS, ROWS]
        assert await stage.ids() == []
        assert await stage.store.inboxes(window=DAY) == []
        assert not await stage.store.consumers_with_state(before=cutoff)
        assert not any([await stage.store.failures(str(n)) for n in range(ROWS)])
        assert sum(record.count for record in await stage.store.audit(limit=9)) == 2 * ROWS

    @pytest.mark.parametrize(("automatic", "allowed_days"), [(True, 1), (False, 7)])
    async def test_an_inbox_is_reported_once_its_prune_is_overdue(
        self, stage, automatic, allowed_days
    ):
        retention = Retention(automatic=automatic)
        desk = Desk(stage.store, actor="ada")
        await handle_one_message_each_day(stage, 102)
        assert await desk.prune_old(sent=None, inbox=retention.inbox) == (0, 2)

        await handle_one_message_each_day(stage, allowed_days)
        assert await inbox_warnings(stage, retention) == []

        await handle_one_message_each_day(stage, 2)
        (warning,) = await inbox_warnings(stage, retention)
        assert warning.severity == "warning"
        assert "billing" in warning.problem

        await desk.prune_old(sent=None, inbox=retention.inbox)
        stage.clock.advance(365 * DAY)
        assert await inbox_warnings(stage, retention) == []
