"""Test a consumer's records: handled ids, handler starts, and versions."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from postroom.message import State
from postroom.store import Kept, Query, inbox_route
from postroom.store.outcome import Dead, Retry
from postroom.store.reconciling import LossCheck, SentRow
from postroom.testing.conformance.stage import ALL, SECOND, Stage, StoreHooks, message, sent

STORED = {
    "ready": None,
    "waiting": Retry(delay=SECOND, error=""),
    "parked": Dead(error="", blocks=True),
    "early": Retry(delay=SECOND, error="", blocks=False),
    "buried": Dead(error="", blocks=False),
}
"""The outcome of each key's stored message, by key."""


class InboxTests(StoreHooks):
    """`mark` with a key, `mark_many`, `start`, `advance` and `passed`."""

    async def test_a_message_waits_for_those_of_its_key_that_are_stored(self, stage: Stage) -> None:
        kept = [Kept("shipping", message(key, key), outcome) for key, outcome in STORED.items()]
        await stage.run(stage.store.keep(kept))
        await stage.put(message("of the outbox", key="outbox"))
        keys = [*STORED, "outbox", "new"]

        async def marks(consumer: str) -> dict[str, int]:
            mark = stage.store.mark
            return {key: await stage.run(mark(consumer, f"{key} 2", key=key)) for key in keys}

        free = {"early", "buried", "outbox", "new"}
        assert await marks("shipping") == {key: int(key in free) for key in keys}
        assert await marks("billing") == dict.fromkeys(keys, 1)
        assert await stage.mark("shipping", "ready 2") == 1

    async def test_unblocked_agrees_with_mark_and_writes_no_inbox_row(self, stage: Stage) -> None:
        store = stage.store
        kept = [Kept("shipping", message(key, key), outcome) for key, outcome in STORED.items()]
        await stage.run(stage.store.keep(kept))

        keys = (*STORED, "new", None)
        free = {key for key in keys if await stage.run(store.unblocked("shipping", key)) == 1}

        assert free == {"early", "buried", "new", None}
        assert not (await stage.store.stats()).inbox

    async def test_a_lane_is_owned_only_with_its_current_epoch(self, stage: Stage) -> None:
        store = stage.store
        (old, *_) = await stage.lease()
        assert await stage.run(store.owned(old)) == 1

        await stage.store.give([old])
        assert await stage.run(store.owned(old)) == 0
        (new, *_) = await stage.lease()

        assert [await stage.run(store.owned(lane)) for lane in (old, new)] == [0, 1]

    async def test_a_loss_lasts_until_it_is_forgotten_or_its_row_is_gone(
        self, stage: Stage
    ) -> None:
        store, lanes = stage.store, await stage.lease()
        for name in "abc":
            await stage.put(message(name))
            await stage.send_all(lanes)
            stage.clock.advance(1)
        a, b, c = map(SentRow.of, await stage.rows(State.SENT))
        assert list(await store.sent_during(a.sent_at, c.sent_at, limit=9)) == [a, b]
        assert list(await store.sent_during(b.sent_at, c.sent_at + 1, limit=1)) == [b]
        first = LossCheck(consumer="zoë", shares_database=True, checked_until=None, checked_at=1)
        second = replace(first, checked_since=1, checked_until=3, checked_at=2)
        second = replace(second, drained_until=4, unchecked="ü")

        assert await store.save_loss_check(first, previous=None)
        assert not await store.save_loss_check(second, previous=None, lost=[a.seq])
        assert not await store.save_loss_check(second, previous=9, lost=[a.seq])
        assert list(await store.loss_checks()) == [first]
        assert await store.save_loss_check(second, previous=1, lost=[a.seq, b.seq, c.seq])

        assert list(await store.loss_checks()) == [replace(second, lost=3)]
        assert list(await store.lost_rows("zoë", after_seq=a.seq, limit=1)) == [b]
        await store.forget_losses("zoë", [a.seq])
        await store.prune_rows([b.seq], before=stage.clock.now(), actor="ada", archived=False)
        assert list(await store.lost_rows("zoë", after_seq=0, limit=9)) == [c]
        assert not (await store.pruned()).has_archive

    async def test_sent_rows_are_read_in_pages(self, stage: Stage) -> None:
        store = stage.store
        lanes = await stage.lease()
        await stage.put(message("1", "k"), message("ü'2"))
        await stage.send_all(lanes)
        await stage.put(message("unsent"))
        first, second = map(SentRow.of, await stage.rows(State.SENT))

        for since in (None, stage.clock.now()):
            assert {first.seq, second.seq} <= set(await store.sent_seqs(since))
        assert list(await store.sent_rows(0, limit=1)) == [first]
        assert list(await store.sent_rows(second.seq, limit=9)) == [second]

    async def test_only_messages_without_a_record_are_redelivered(self, stage: Stage) -> None:
        store = stage.store
        ids = ["handled", "stored", "z", "ü'"]
        messages = [message(message_id, "k") for message_id in ids]
        await stage.mark("shipping", "handled")
        await stage.mark("billing", "z")
        await stage.run(stage.store.keep([Kept("shipping", messages[1])]))

        assert await store.unmarked("shipping", ids) == set(ids[1:])
        rows = [Kept("shipping", each) for each in messages]
        assert await store.redeliver("shipping", rows, actor="ops") == 2
        assert await store.redeliver("shipping", rows, actor="ops") == 0

        assert [row.message for row in await stage.rows(State.READY)] == messages[1:]
        ((number, record),) = await store.audit_after(0, limit=9)
        assert (record.action, record.actor, record.count) == ("repair", "ops", 2)
        assert not await store.audit_after(number, limit=9)

    async def test_no_token_is_reserved_twice(self, stage: Stage) -> None:
        store = stage.store
        take = partial(store.take_tokens, interval=SECOND / 2, burst=1, wanted=9)

        reserved = await asyncio.gather(*(take("mail") for _ in range(4)))

        assert sorted(reserved) == [(0, SECOND / 2), (1, 0 * SECOND), (1, SECOND / 2), (1, SECOND)]
        assert await take("other") == (1, 0 * SECOND)
        later = stage.clock.now() + 9 * SECOND
        await stage.store.prune(
            sent_before=later, inbox_before=later, limit=ALL, actor="", dry_run=False
        )
        assert await take("mail") == (0, SECOND / 2)
        stage.clock.advance(60)
        assert await take("mail", burst=3) == (3, -SECOND)

    async def test_a_message_waits_for_held_ones_and_for_none_that_was_sent(
        self, stage: Stage
    ) -> None:
        lanes = await stage.lease(routes={inbox_route("shipping"): True})
        kept = [Kept("shipping", message("1", "k"), STORED["waiting"])]
        await stage.run(stage.store.keep([*kept, Kept("shipping", message("2", "k"))]))
        assert await stage.hold_all_behind(lanes) == 1
        await stage.store.discard(Query(ids=["1"]), limit=1, actor="", dry_run=False)
        mark = stage.store.mark("shipping", "3", key="k")

        assert await stage.run(mark) == 0
        await stage.store.sweep(lanes, limit=ALL, orphans=True)
        assert await stage.run(mark) == 0
        assert await stage.send_all(lanes) == ["2"]
        assert await stage.ids(State.SENT) == ["2"]
        assert await stage.run(mark) == 1

    async def test_of_copies_at_once_one_is_the_first(self, stage: Stage) -> None:
        mark = stage.store.mark("shipping", "1", key="k")

        done = await asyncio.gather(*(stage.run(mark) for _ in range(3)))

        assert sorted(done) == [0, 0, 1]

    async def test_many_are_marked_at_once(self, stage: Stage) -> None:
        many = stage.store.mark_many
        await stage.run(stage.store.keep([Kept("shipping", message("0", "k"))]))

        assert await stage.run(many("shipping", [])) == 0
        assert await stage.run(many("shipping", ["2", "1", "3"])) == 3
        assert await stage.run(many("shipping", ["4", "3", "5", "4"])) == 2
        assert await stage.run(many("billing", ["1", "2"])) == 2
        assert await stage.run(many("shipping", ["6", "7", "8"], keys={"6": "k", "7": "o"})) == 2

        assert [await stage.mark("shipping", str(n)) for n in range(9)] == [1] + [0] * 5 + [1, 0, 0]

    async def test_only_a_prune_removes_an_inbox_row(self, stage: Stage) -> None:
        store = stage.store
        batches = [[f"{batch}-{number}" for number in range(550)] for batch in range(2)]
        await stage.mark("shipping", "a")
        for names in batches:
            assert await stage.run(store.mark_many("shipping", names)) == len(names)

        stage.clock.advance(400 * 86_400)
        lanes, entries = await stage.put_and_read(message("a"))
        await stage.settle(lanes, *map(sent, entries), keep=False)
        await store.sweep(lanes, limit=ALL, orphans=True)
        if store.features.durable:
            await store.close()
            await store.open()
        await store.migrate()

        assert await stage.mark("shipping", "a") == 0, "an inbox row was forgotten"
        for names in batches:
            forgotten = await stage.run(store.mark_many("shipping", names))
            assert forgotten == 0, "an inbox row was forgotten"

    async def test_unmark_deletes_only_the_row_of_its_mark(self, stage: Stage) -> None:
        others = [("billing", "a"), ("shipping", "b")]
        for consumer, name in others:
            await stage.mark(consumer, name)
        mark = stage.store.mark("shipping", "a")
        await stage.run(mark)

        await stage.run(stage.store.unmark(mark))

        marked_again = [await stage.mark(consumer, name) for consumer, name in others]
        assert marked_again == [0, 0], "an inbox row was forgotten"
        assert await stage.mark("shipping", "a") == 1

    async def test_starts_are_counted_until_there_were_too_many(self, stage: Stage) -> None:
        async def starts(message_id: str, attempt: int, times: int) -> list[int]:
            start = stage.store.start("shipping", message_id, attempt, most=2)
            return [await stage.run(start) for _ in range(times)]

        assert await starts("a", 0, 4) == [1, 1, 0, 0]
        assert await starts("b", 0, 1) == [1]
        assert await starts("a", 1, 3) == [1, 1, 0]

    async def test_versions_only_rise(self, stage: Stage) -> None:
        advance, passed = stage.store.advance, stage.store.passed

        taken = [await stage.run(advance("shipping", "k", n)) for n in (5, 5, 4, 7, 6, 8)]

        assert taken == [1, 0, 0, 1, 0, 1]
        assert [await stage.run(passed("shipping", "k", n)) for n in (1, 8, 9)] == [1, 1, 0]
        assert await stage.run(passed("billing", "k", 1)) == 0
        assert await stage.run(advance("billing", "k", 1)) == 1
        assert await stage.run(advance("shipping", "K", 1)) == 1

    async def test_without_gaps_only_the_next_version_counts(self, stage: Stage) -> None:
        async def taken(version: int) -> tuple[int, int]:
            advance = stage.store.advance("shipping", "k", version, gapless_from=1)
            passed = stage.store.passed("shipping", "k", version)
            return await stage.run(advance), await stage.run(passed)

        early, next_one, stale = (0, 0), (1, 1), (0, 1)

        assert [await taken(n) for n in (2, 0, 1)] == [early, early, next_one]
        assert [await taken(n) for n in (3, 1, 2, 2, 3)] == [
            early,
            stale,
            next_one,
            stale,
            next_one,
        ]

    @pytest.mark.parametrize("gapless_from", [None, -(2**63)])
    async def test_nothing_comes_before_the_lowest_version(
        self, stage: Stage, gapless_from: int | None
    ) -> None:
        advance = partial(stage.store.advance, "shipping", gapless_from=gapless_from)
        lowest = -(2**63)

        taken = [await stage.run(advance("k", n)) for n in (lowest, lowest, lowest + 1, lowest)]

        assert taken == [1, 0, 1, 0]

    @pytest.mark.parametrize("gapless_from", [None, 1])
    async def test_pruning_forgets_what_can_be_missed(
        self, stage: Stage, gapless_from: int | None
    ) -> None:
        """A pruned key accepts old versions again. Gapless keys are kept, or they would stall."""
        store = stage.store
        advance = store.advance("shipping", "k", 1, gapless_from=gapless_from)
        start = store.start("shipping", "a", 0, most=1)
        before = [await stage.run(one) for one in (advance, start, advance, start)]

        stage.clock.advance(1)
        await store.prune(
            sent_before=None, inbox_before=stage.clock.now(), limit=10, actor="", dry_run=False
        )

        assert before == [1, 1, 0, 0]
        assert await stage.run(start) == 1
        assert await stage.run(advance) == int(gapless_from is None)
