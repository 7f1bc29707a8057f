"""Test transactions that overlap: late commits, and duplicates that are handled at once."""

import asyncio

import pytest

from postroom.store import Kept
from postroom.store.outcome import Retry
from postroom.testing.conformance._unchecked import ReportsUnchecked, skip_unchecked
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message

_HEAD_START = 0.1
"""Seconds for a statement to reach the lock that it must wait for."""


class OverlapTests(ReportsUnchecked, StoreHooks):
    """Two transactions that are open at the same time."""

    async def test_a_row_that_commits_after_a_later_one_is_read(self, stage: Stage) -> None:
        _needs_overlap(self, "a row that commits late is still read")
        lanes = await stage.lease()

        async with self.transaction(stage.store) as run:
            await run(stage.insert(message("late", key="k")))
            await stage.put(message("prompt", key="k"))
            assert await stage.send_all(lanes) == ["prompt"]
            assert await stage.read(lanes) == []

        # A store may look for late commits only now and then.
        for _ in range(10):
            if sent_ids := await stage.send_all(lanes):
                break
            stage.clock.advance(1)
            await stage.store.sweep(lanes, limit=9, orphans=True)
        assert sent_ids == ["late"], "a row that committed late was lost"

    @pytest.mark.parametrize("commits", [True, False], ids=["commit", "rollback"])
    @pytest.mark.parametrize("name", ["mark", "mark_many", "keep"])
    async def test_a_duplicate_waits_for_the_outcome_of_the_first(
        self, stage: Stage, name: str, *, commits: bool
    ) -> None:
        _needs_overlap(self, "of two concurrent duplicates, exactly one takes effect")
        store = stage.store
        duplicate = {
            "mark": store.mark("shipping", "a"),
            "mark_many": store.mark_many("shipping", ["a"]),
            "keep": store.keep([Kept("shipping", message("a"), Retry(delay=SECOND, error=""))]),
        }[name]

        async with self.transaction(store) if commits else stage.rolled_back() as run:
            assert await run(store.mark("shipping", "a")) == 1
            waiting = asyncio.create_task(stage.run(duplicate))
            await asyncio.wait([waiting], timeout=_HEAD_START)

        if commits:
            assert await waiting == 0, "a message takes effect twice"
        else:
            assert await waiting == 1, "a message was dropped as a duplicate of a failed attempt"


def _needs_overlap(hooks: StoreHooks, guarantee: str) -> None:
    if hooks.overlapping_transactions is None:
        skip_unchecked(guarantee, hook="overlapping_transactions")
    if not hooks.overlapping_transactions:
        pytest.skip("overlapping_transactions is False")
