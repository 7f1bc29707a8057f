"""Test the claims of unique puts."""

import asyncio
from dataclasses import replace

from postroom.connections.failures.sqlstates import UNIQUE_VIOLATION, sqlstate
from postroom.message import CLAIMS
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message, sent

_FIRST, _SECOND = bytes(32), b"\xff" * 32


async def _put_delayed(stage: Stage, message_id: str, *digests: bytes, seconds: int = 60) -> None:
    """Put a message that takes these claims, and whose header names both."""
    delayed = message(message_id, deliver_at=stage.clock.now() + seconds * SECOND)
    async with stage.hooks.transaction(stage.store) as run:
        for digest in digests:
            assert await run(stage.store.claim(digest, 9 * SECOND)) == 1
        await run(stage.store.assign_claims(digests, message_id))
        headers = {CLAIMS: f"{_FIRST.hex()} {_SECOND.hex()}"}
        await run(stage.insert(replace(delayed, headers=headers)))


async def _free(stage: Stage, message_id: str) -> None:
    async with stage.hooks.transaction(stage.store) as run:
        for statement in stage.store.free_claims([message_id]):
            if not await run(statement):
                break


class ClaimingTests(StoreHooks):
    """`claim`, `unclaim`, `assign_claims` and `free_claims`."""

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

    async def test_a_scheduled_message_frees_only_its_own_claims(self, stage: Stage) -> None:
        await _put_delayed(stage, "a", _FIRST)
        await _put_delayed(stage, "b", _SECOND)

        await _free(stage, "a")

        assert await stage.run(stage.store.claim(_FIRST, SECOND)) == 1
        assert await stage.run(stage.store.claim(_SECOND, SECOND)) == 0

    async def test_a_due_message_and_a_former_owner_free_no_claim(self, stage: Stage) -> None:
        await _put_delayed(stage, "a", _FIRST)
        stage.clock.advance(9 * SECOND)
        assert await stage.run(stage.store.claim(_FIRST, SECOND)) == 1
        await _put_delayed(stage, "b", _SECOND, seconds=-1)

        await _free(stage, "a")
        await _free(stage, "b")

        assert await stage.run(stage.store.claim(_FIRST, SECOND)) == 0
        assert await stage.run(stage.store.claim(_SECOND, SECOND)) == 0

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
