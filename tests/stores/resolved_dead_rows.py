"""A sweep deletes a consumer's dead row once a duplicate of the message has taken effect."""

from postroom.outcome import Dead
from postroom.store import Kept, inbox_route
from postroom.testing.conformance.stage import Stage, StoreHooks, message


class ResolvedDeadRowTests(StoreHooks):
    """Outside the conformance suite, because it is optional for third-party stores."""

    async def test_only_dead_rows_that_took_effect_are_deleted(self, stage: Stage) -> None:
        dead = Dead(error="given up", blocks=False)
        kept = [Kept("shipping", message(str(n)), dead) for n in range(600)]
        await stage.run(stage.store.keep([*kept, Kept("billing", message("599"), dead)]))
        await stage.mark("shipping", "0")
        await stage.mark("shipping", "599")
        await stage.mark("billing", "1")
        lanes = await stage.lease(
            routes={inbox_route("shipping"): True, inbox_route("billing"): True}
        )

        for _page in range(2):
            await stage.store.sweep(lanes, limit=10, orphans=True)

        assert await stage.ids() == [str(n) for n in range(1, 600)]
        assert (await stage.row("599")).route == inbox_route("billing")
