"""A relay and several consumers wait for commits on one store, as in `postroom run`."""

import asyncio
from datetime import timedelta

from postroom.testing.conformance.stage import StoreHooks, message
from postroom.testing.conformance.store_lifecycle import LONG, drain_wakeups


class SeveralWaiterTests(StoreHooks):
    async def test_a_commit_ends_the_wait_of_every_task(self, stage):
        await drain_wakeups(stage)
        waits = [asyncio.create_task(stage.store.wait(LONG)) for _ in range(4)]
        await asyncio.sleep(0)

        await stage.put(message("a"))

        await asyncio.wait_for(asyncio.gather(*waits), 10)

    async def test_a_task_between_two_waits_learns_of_a_commit_that_woke_another(self, stage):
        await drain_wakeups(stage)
        has_waited = asyncio.Event()
        may_wait_again = asyncio.Event()

        async def wait_twice():
            await stage.store.wait(timedelta(0))
            has_waited.set()
            await may_wait_again.wait()
            await stage.store.wait(LONG)

        busy_task = asyncio.create_task(wait_twice())
        await has_waited.wait()
        await stage.put(message("a"))
        await asyncio.wait_for(stage.store.wait(LONG), 10)
        await drain_wakeups(stage)

        may_wait_again.set()

        await asyncio.wait_for(busy_task, 10)
