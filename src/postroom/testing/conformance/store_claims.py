"""Test the claims of unique puts."""

import asyncio

from postroom.connections.sqlstates import UNIQUE_VIOLATION, sqlstate
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message, sent

_FIRST, _SECOND = bytes(32), b"\xff" * 32


class ClaimingTests(StoreHooks):
    """`claim` and `unclaim`."""

    async def test_a_claim_holds_for_its_own_window(self, stage: Stage) -> None:
        store = stage.store

        assert await stage.run(store.claim(_FIRST, 2 * SECOND)) == 1
        assert await stage.run(store.claim(_SECOND, SECOND)) == 1
        stage.clock.advance(SECOND)
        assert await stage.run(store.claim(_FIRST, 9 * SECOND)) == 0
        stage.clock.advance(SECOND)
        assert await stage.run(store.claim(_FIRST, SECOND)) == 1
        assert await stage.run(store.claim(_FIRST, SECOND)) == 0

    async def test_a_rollback_or_an_unclaim_frees_the_value(self, stage: Stage) -> None:
        store = stage.store

        async with stage.rolled_back() as run:
            assert await run(store.claim(_FIRST, SECOND)) == 1
            assert await run(store.claim(_FIRST, SECOND)) == 0
        async with stage.hooks.transaction(stage.store) as run:
            assert await run(store.claim(_FIRST, SECOND)) == 1
            await run(store.unclaim(_FIRST))

        assert await stage.run(store.claim(_FIRST, SECOND)) == 1

    async def test_a_claim_outlasts_its_message(self, stage: Stage) -> None:
        store = stage.store
        async with stage.hooks.transaction(stage.store) as run:
            await run(store.claim(_FIRST, SECOND))
            await run(stage.insert(message("a")))
        lanes = await stage.lease()

        await stage.settle(lanes, *map(sent, await stage.read(lanes)), keep=False)

        assert await stage.ids() == []
        assert await stage.run(store.claim(_FIRST, SECOND)) == 0

    async def test_a_prune_keeps_unexpired_claims(self, stage: Stage) -> None:
        store = stage.store
        await stage.run(store.claim(_FIRST, SECOND))
        await stage.run(store.claim(_SECOND, 2 * SECOND))
        stage.clock.advance(SECOND)
        later = stage.clock.now() + 9 * SECOND

        counts = await stage.store.prune(
            sent_before=later, inbox_before=later, limit=1, actor="ada", dry_run=False
        )

        assert counts == (0, 0)
        assert await stage.run(store.claim(_FIRST, SECOND)) == 1
        assert await stage.run(store.claim(_SECOND, SECOND)) == 0

    async def test_one_of_concurrent_transactions_renews_a_claim(self, stage: Stage) -> None:
        store = stage.store
        await stage.run(store.claim(_FIRST, SECOND))
        stage.clock.advance(SECOND)

        async def renew() -> int:
            try:
                return await stage.run(store.claim(_FIRST, SECOND))
            except Exception as error:
                if store.name == "postgresql" and sqlstate(error) == UNIQUE_VIOLATION:
                    return 0
                raise

        counts = await asyncio.gather(renew(), renew(), renew())

        assert sorted(counts) == [0, 0, 1]
