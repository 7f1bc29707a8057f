"""The optional statistics that health and metrics use, for Postroom's own stores."""

from dataclasses import replace

from postroom.message import State
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message, sent
from postroom.testing.conformance.store_admin import one_of_each


class BacklogAgeTests(StoreHooks):
    """The ages in `stats` and `quick_stats`."""

    async def test_a_scheduled_message_waits_only_from_its_delivery_time(
        self, stage: Stage
    ) -> None:
        due = stage.clock.now() + 3600 * SECOND
        await stage.put(message("reminder", deliver_at=due))
        assert (await stage.store.stats()).due_since == {}

        stage.clock.advance(3610)
        overdue = await stage.store.stats()
        await stage.store.sweep(await stage.lease(), limit=10, orphans=False)
        ready = await stage.store.stats()

        assert overdue.counts["default"] == {State.SCHEDULED: 1}
        assert ready.counts["default"] == {State.READY: 1}
        assert overdue.due_since == ready.due_since == {"default": due}

    async def test_a_delivery_time_before_the_put_is_no_wait(self, stage: Stage) -> None:
        await stage.put(message("late", deliver_at=stage.clock.now() - 3600 * SECOND))

        assert (await stage.store.stats()).due_since == {"default": stage.clock.now()}

    async def test_ages_and_blocked_keys_are_given_by_route(self, stage: Stage) -> None:
        await one_of_each(stage)
        start, lanes = stage.clock.now(), await stage.lease()
        await stage.settle(lanes, *(sent(entry) for entry in await stage.read(lanes)))
        stage.clock.advance(5)
        await stage.put(message("new"))
        await stage.put(message("other"), route="slow")

        stats = await stage.store.stats()

        assert stats.due_since == {"default": start, "slow": start + 5 * SECOND}
        assert (stats.dead_since, stats.blocked_by_route) == ({"default": start}, {"default": 2})
        unsent: dict[State, int] = {
            state: n for state, n in stats.counts["default"].items() if state != State.SENT
        }
        counts, inbox = {**stats.counts, "default": unsent}, dict.fromkeys(stats.inbox, 0)
        assert await stage.store.quick_stats() == replace(stats, counts=counts, inbox=inbox)
