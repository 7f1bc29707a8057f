"""Test the lists, and the searches in a range."""

from postroom._internal.clock import to_micros
from postroom.message import State
from postroom.store import Kept, Query
from postroom.store.browsing import BLOCK, TIME_MODULUS, Checksum
from postroom.testing.conformance.stage import ALL, SECOND, Stage, StoreHooks, dead, message, retry


class ListingTests(StoreHooks):
    """The narrow reads behind the operators' lists."""

    async def test_dead_rows_agree_with_their_checksum(self, stage: Stage) -> None:
        store = stage.store
        lanes, (row,) = await stage.put_and_read(message("a"))
        await stage.settle(lanes, dead(row, error="first\nsecond"))
        died_at, version = to_micros(stage.clock.now()), await store.audit_version()

        checksums = await store.dead_checksums(times=True)
        columns = [list(column) for column in await store.dead_rows(row.seq, row.seq)]
        await stage.replay(Query())

        assert checksums == {row.seq // BLOCK: Checksum(1, row.seq % BLOCK, died_at % TIME_MODULUS)}
        assert columns == [[row.seq], [died_at], ["default"], [row.message.type], ["first"], [None]]
        assert not await store.dead_checksums(times=False)
        assert await store.audit_version() != version

    async def test_blocked_and_scheduled_rows_are_listed_in_order(self, stage: Stage) -> None:
        store, now = stage.store, stage.clock.now()
        lanes, _ = await stage.put_and_read(*(message(key, key) for key in ("waits", "parks", "x")))
        waits, parks, other = await stage.rows()
        await stage.settle(lanes, retry(waits), dead(parks, blocks=True), dead(other))
        await stage.put(message("held", "parks", kind="late"))
        await stage.hold_all_behind(lanes)
        await stage.put(*(message(str(n), deliver_at=now + n * SECOND) for n in (2, 1)))

        heads = await store.blocked_heads(Query(), limit=9)
        (first,) = await store.next_scheduled(Query(), limit=1)

        assert [head.seq for head in heads] == [waits.seq, parks.seq]
        assert (await store.held_behind([parks.seq]))[parks.seq] == 1
        assert [row.message.id for row in await store.entries_at([first.seq])] == ["1"]
        assert list(await store.types(Query(states=[State.HELD]), limit=9)) == ["late"]

    async def test_a_range_is_searched_by_seq_or_by_id(self, stage: Stage) -> None:
        store, lanes = stage.store, await stage.lease()
        for name in "abc":
            stage.clock.advance(1)
            await stage.put(message(name))
            await stage.send_all(lanes)
        a, b, c = await stage.rows()

        between = await store.search_range(Query(after_seq=a.seq), limit=9, before_seq=c.seq)
        by_id = await store.search_range(Query(), limit=9, id_range=("a", "c"))

        assert (list(between), list(by_id)) == ([b], [b, a])
        assert await store.seq_at(stage.clock.now()) == c.seq
        assert await store.seq_before(stage.clock.now()) == b.seq

    async def test_a_query_may_have_several_types(self, stage: Stage) -> None:
        await stage.put(*(message(kind, kind=kind) for kind in "abc"))

        rows = await stage.store.find(Query(type="a", other_types=["c"]), limit=ALL)

        assert [row.message.id for row in rows] == ["a", "c"]

    async def test_participants_are_the_relays_and_consumers(self, stage: Stage) -> None:
        await stage.lease("relay")
        await stage.mark("billing", "a")
        await stage.run(stage.store.keep([Kept("mail", message("a"))]))

        relays, consumers = await stage.store.participants()

        assert [relay.name for relay in relays] == ["relay"]
        assert list(consumers) == ["billing", "mail"]
