"""Test `read`: ordering, limits, and which rows must wait."""

from postroom.store import Query
from postroom.store.lane import LANES, Lane, lane_of
from postroom.testing.conformance.stage import (
    ALL,
    Stage,
    StoreHooks,
    dead,
    message,
    retry,
    sent,
    series,
)


class ReadingTests(StoreHooks):
    """`read`."""

    async def test_ready_rows_come_in_order_within_each_lane(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(*(message(str(n), key=f"key-{n % 7}") for n in range(100)))

        entries = await stage.read(lanes)

        assert len(entries) == 100
        for number in range(LANES):
            seqs = [entry.seq for entry in entries if entry.lane == number]
            assert seqs == sorted(seqs)

    async def test_reading_changes_nothing(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(message("a"), message("b"))

        assert await stage.read(lanes) == await stage.read(lanes)

    async def test_only_rows_of_the_given_lanes_are_read(self, stage: Stage) -> None:
        lanes = await stage.lease(routes={"default": True, "slow": True})
        await stage.put(*(message(str(n)) for n in range(100)))
        await stage.put(message("other route"), route="slow")
        some = [lane for lane in lanes if lane.route == "default" and lane.number < 10]

        entries = await stage.read(some)

        expected = [str(n) for n in range(100) if lane_of(None, str(n)) < 10]
        assert sorted(entry.message.id for entry in entries) == sorted(expected)

    async def test_no_lanes_give_no_rows(self, stage: Stage) -> None:
        await stage.put(message("a"))

        assert await stage.read([]) == []

    async def test_at_most_so_many_rows_are_read(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(*series(20))

        entries = await stage.store.read(lanes, limit=7, per_lane=ALL, max_bytes=ALL)

        assert [entry.message.id for entry in entries] == [str(n) for n in range(7)]

    async def test_at_most_so_many_rows_of_one_lane_are_read(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(*series(20))
        await stage.put(*(message(f"other {n}", key="m") for n in range(2)))
        assert lane_of("k", "") != lane_of("m", "")

        entries = await stage.store.read(lanes, limit=20, per_lane=3, max_bytes=ALL)

        ids = {entry.message.id for entry in entries}
        assert ids == {"0", "1", "2", "other 0", "other 1"}

    async def test_the_payloads_of_a_batch_have_a_limit(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(*(message(str(n), key="k", payload=b"x" * 100) for n in range(5)))

        entries = await stage.store.read(lanes, limit=9, per_lane=9, max_bytes=250)

        assert [entry.message.id for entry in entries] == ["0", "1"]

    async def test_a_row_that_does_not_fit_is_not_overtaken(self, stage: Stage) -> None:
        lanes = await stage.lease()
        sizes = {"first": 100, "large": 200, "small": 10}
        await stage.put(*(message(name, "k", payload=b"x" * size) for name, size in sizes.items()))

        entries = await stage.store.read(lanes, limit=9, per_lane=9, max_bytes=250)

        assert [entry.message.id for entry in entries] == ["first"], "a key was reordered"

    async def test_the_order_depends_on_neither_ids_nor_the_clock(self, stage: Stage) -> None:
        for name in ("c", "a", "b"):
            await stage.put(message(name, key="k"))
            stage.clock.set_back(1)

        assert await stage.send_all(await stage.lease()) == ["c", "a", "b"], "a key was reordered"

    async def test_a_head_blocks_its_key_on_every_topic_and_type(self, stage: Stage) -> None:
        lanes, (head,) = await stage.put_and_read(message("head", key="k"))
        await stage.settle(lanes, retry(head))

        await stage.put(message("next", key="k", kind="test.other", topic="other"))

        (entry,) = await stage.read(lanes)
        assert entry.behind, "a row can overtake the head of its key"

    async def test_a_retry_that_is_due_blocks_its_key_until_it_is_read(self, stage: Stage) -> None:
        lanes, (head, _) = await stage.put_and_read(*series(2))
        await stage.settle(lanes, retry(head))

        stage.clock.advance(2)

        first, *_ = await stage.read(lanes)
        assert first.behind or first.message.id == "0", "a row can overtake the head of its key"

    async def test_one_row_is_read_however_large_it_is(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(message("large", payload=b"x" * 100_000), message("small"))

        entries = await stage.store.read(lanes, limit=9, per_lane=9, max_bytes=10)

        assert len(entries) == 1

    async def test_rows_in_flight_are_left_out(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(*series(6))
        flying = [entry.seq for entry in await stage.read(lanes)][:3]

        entries = await stage.store.read(
            lanes, limit=2, per_lane=2, max_bytes=ALL, skip=frozenset(flying)
        )

        assert [entry.message.id for entry in entries] == ["3", "4"]

    async def test_a_waiting_head_has_the_rest_of_its_key_behind(self, stage: Stage) -> None:
        lanes, (head,) = await stage.put_and_read(message("head", key="k"))
        await stage.settle(lanes, retry(head))

        await stage.put(message("next", key="k"), message("other", key="m"), message("no key"))

        behind = {entry.message.id: entry.behind for entry in await stage.read(lanes)}
        assert behind == {"next": True, "other": False, "no key": False}

    async def test_a_held_row_has_later_ones_behind(self, stage: Stage) -> None:
        """This also holds after a takeover, because it depends only on the table."""
        lanes, (first, second) = await stage.put_and_read(
            message("1", key="k"), message("2", key="k")
        )
        await stage.settle(lanes, retry(first))
        await stage.store.hold(lanes, [second])
        await stage.store.discard(Query(ids=["1"]), limit=1, actor="test", dry_run=False)

        await stage.put(message("3", key="k"))

        assert [entry.behind for entry in await stage.read(lanes)] == [True]

    async def test_a_parked_head_has_the_rest_of_its_key_behind(self, stage: Stage) -> None:
        lanes, (first, _) = await stage.put_and_read(message("1", key="k"), message("2", key="k"))
        await stage.settle(lanes, dead(first, blocks=True))

        assert [entry.behind for entry in await stage.read(lanes)] == [True]

    async def test_what_went_on_or_was_sent_keeps_nothing_back(self, stage: Stage) -> None:
        lanes, (first, second, _) = await stage.put_and_read(*series(3))
        await stage.settle(lanes, sent(first), dead(second))

        assert [entry.behind for entry in await stage.read(lanes)] == [False]

    async def test_a_later_row_keeps_nothing_back(self, stage: Stage) -> None:
        lanes, (_, second) = await stage.put_and_read(message("1", key="k"), message("2", key="k"))
        await stage.settle(lanes, dead(second, blocks=True))

        assert [entry.behind for entry in await stage.read(lanes)] == [False]

    async def test_the_same_key_on_another_route_is_another_key(self, stage: Stage) -> None:
        lanes = await stage.lease(routes={"default": True, "slow": True})
        await stage.put(message("head", key="k"), route="slow")
        (head,) = await stage.read(lanes)
        await stage.settle(lanes, retry(head))

        await stage.put(message("next", key="k"))

        assert [entry.behind for entry in await stage.read(lanes)] == [False]

    async def test_rows_without_a_key_never_wait_for_each_other(self, stage: Stage) -> None:
        lanes, (first, _) = await stage.put_and_read(message("1"), message("2"))
        await stage.settle(lanes, retry(first))

        assert [entry.behind for entry in await stage.read(lanes)] == [False]

    async def test_reading_waits_for_no_writer(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(message("a"))

        async with stage.hooks.transaction(stage.store) as run:
            await run(stage.insert(message("b")))
            entries = await stage.read(lanes)
            stats = await stage.store.stats()

        assert [entry.message.id for entry in entries] == ["a"]
        assert sum(stats.counts["default"].values()) == 1

    async def test_lanes_of_a_route_that_nobody_knows_give_no_rows(self, stage: Stage) -> None:
        assert await stage.read([Lane("unknown", 0, 1)]) == []
