"""Test the messages that a consumer stores in its own database."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import pytest

from postroom.message import Message, State
from postroom.store import Kept, Query, inbox_route
from postroom.store.lane import Lane, lane_of
from postroom.store.outcome import Dead, Retry, Settled
from postroom.testing.conformance.stage import (
    ALL,
    SECOND,
    Stage,
    StoreHooks,
    message,
    sent,
)

SHIPPING = inbox_route("shipping")
WAITS = Retry(delay=60 * SECOND, error="refused")
EARLY = Retry(delay=60 * SECOND, error="early", blocks=False)
PARKED = Dead(error="given up", blocks=True)
DEAD = Dead(error="given up", blocks=False)


async def keep(stage: Stage, *kept: Message, outcome: Retry | Dead | None = None) -> int:
    """Store these messages for the consumer `shipping`, in their own transaction."""
    return await stage.run(stage.store.keep([Kept("shipping", one, outcome) for one in kept]))


async def lanes_of(stage: Stage) -> Sequence[Lane]:
    """Lease and return the lanes of that consumer's inbox route."""
    return await stage.lease(routes={SHIPPING: True})


class StoredMessageTests(StoreHooks):
    """`keep`, and the later processing of stored messages."""

    async def test_a_row_that_is_identified_again_keeps_its_place(self, stage: Stage) -> None:
        store = stage.store
        await keep(stage, message("placeholder"), message("later", "é'k"))
        await keep(stage, message("dead"), outcome=DEAD)
        lanes = await lanes_of(stage)
        await stage.read(lanes)
        before = await stage.row("placeholder")
        identified = replace(
            before.message, id="é'1", type="é't", key="é'k", version=7, headers={"a": "é"}
        )

        assert await store.reidentify(before, identified)

        assert not await store.reidentify(before, identified)
        dead = await stage.row("dead")
        assert not await store.reidentify(replace(dead, state=State.READY), message("parked", "p"))
        assert await store.reidentify(replace(dead, blocks=True), message("parked", "p"))
        parked = await stage.row("parked")
        assert (parked.state, parked.blocks, parked.error) == (State.DEAD, True, DEAD.error)
        after = await stage.row("é'1")
        assert (after.message, after.seq, after.lane) == (
            identified,
            before.seq,
            lane_of("é'k", ""),
        )
        assert [entry.behind for entry in await stage.read(lanes)] == [True]
        await store.sweep(lanes, limit=ALL, orphans=True)
        assert await stage.send_all(lanes) == ["é'1", "later"]

    async def test_a_row_that_gets_no_key_keeps_its_lane(self, stage: Stage) -> None:
        await keep(stage, message("placeholder"))
        before = await stage.row("placeholder")
        assert lane_of(None, "new") != before.lane

        assert await stage.store.reidentify(before, replace(before.message, id="new"))

        assert (await stage.row("new")).lane == before.lane

    async def test_stored_rows_tell_what_became_of_them(self, stage: Stage) -> None:
        now = stage.clock.now()
        first = Message(
            id="new",
            type="t",
            key="k",
            version=7,
            payload=bytes(range(256)),
            headers={"traceparent": "00-1"},
            topic="orders",
            deliver_at=now - SECOND,
        )
        expiry = now + 600 * SECOND
        kept = [
            Kept("shipping", first),
            Kept("shipping", message("waits"), WAITS, attempts=1),
            Kept("shipping", message("early"), EARLY, attempts=3),
            Kept("shipping", message("in time", expires_at=expiry), WAITS, attempts=1),
            Kept("shipping", message("parked"), PARKED, attempts=9),
            Kept("shipping", message("buried"), DEAD, attempts=10),
        ]

        assert await stage.run(stage.store.keep(kept)) == 6

        rows = await stage.rows()
        later = now + 60 * SECOND
        assert [(r.message.id, r.state, r.blocks, r.attempts, r.error, r.due_at) for r in rows] == [
            ("new", State.READY, False, 0, None, None),
            ("waits", State.WAITING, True, 1, "refused", later),
            ("early", State.WAITING, False, 3, "early", later),
            ("in time", State.WAITING, True, 1, "refused", later),
            ("parked", State.DEAD, True, 9, "given up", None),
            ("buried", State.DEAD, False, 10, "given up", None),
        ]
        assert rows[0].message == first
        assert rows[3].message.expires_at == expiry
        assert {(row.route, row.created_at) for row in rows} == {(SHIPPING, now)}
        assert [row.settled_at for row in rows] == [None] * 4 + [now] * 2

    async def test_a_message_is_stored_once_by_each_that_has_not_seen_it(
        self, stage: Stage
    ) -> None:
        """A stored row coexists with the message's outbox row in the same database."""
        await stage.put(message("seen"), message("new"))
        await stage.mark("shipping", "seen")

        assert await keep(stage, message("seen")) == 0
        assert await keep(stage, message("new"), message("seen"), message("new")) == 1
        assert await keep(stage, message("new"), outcome=PARKED) == 0
        assert await stage.run(stage.store.keep([Kept("billing", message("seen"))])) == 1

        rows = [(row.route, row.message.id, row.state) for row in await stage.rows()]
        assert rows == [
            ("default", "seen", State.READY),
            ("default", "new", State.READY),
            (SHIPPING, "new", State.READY),
            (inbox_route("billing"), "seen", State.READY),
        ]

    async def test_copies_that_are_stored_at_once_are_one(self, stage: Stage) -> None:
        done = await asyncio.gather(*(keep(stage, message("a")) for _ in range(3)))

        assert sorted(done) == [0, 0, 1]

    async def test_what_is_rolled_back_was_never_stored(self, stage: Stage) -> None:
        store = stage.store
        async with stage.rolled_back() as run:
            assert await run(store.keep([Kept("shipping", message("a", key="k"), WAITS)])) == 1
            assert await run(store.mark("shipping", "b", key="k")) == 0
            assert await run(store.start("shipping", "a", 1, most=1)) == 1
            assert await run(store.advance("shipping", "k", 1)) == 1

        assert await stage.ids() == []
        assert await stage.run(store.start("shipping", "a", 1, most=1)) == 1
        assert await stage.run(store.advance("shipping", "k", 1)) == 1
        assert await stage.run(store.mark("shipping", "b", key="k")) == 1

    async def test_stored_messages_keep_the_order_of_their_key(self, stage: Stage) -> None:
        """The first has failed; later ones stay ready until the lane's owner holds them."""
        lanes = await lanes_of(stage)
        await keep(stage, message("1", key="k"), outcome=WAITS)
        await keep(stage, message("2", key="k"), message("other", key="o"), message("3", key="k"))

        assert await stage.send_all(lanes) == ["other"]
        assert await stage.ids(State.HELD) == ["2", "3"]
        stage.clock.advance(60)
        swept = await stage.store.sweep(lanes, limit=ALL, orphans=False)

        assert swept.due == 1
        assert await stage.send_all(lanes) == ["1", "2", "3"]

    async def test_who_waits_for_an_earlier_one_lets_it_pass(self, stage: Stage) -> None:
        lanes = await lanes_of(stage)
        await keep(stage, message("3", key="k"), outcome=WAITS)
        await keep(stage, message("2", key="k"))
        assert await stage.hold_all_behind(lanes) == 1
        stage.clock.advance(60)
        await stage.store.sweep(lanes, limit=ALL, orphans=False)
        (early,) = await stage.read(lanes)

        await stage.settle(lanes, Settled(early, replace(EARLY, attempted=False)))

        row = await stage.row("3")
        assert (row.state, row.blocks, row.attempts) == (State.WAITING, False, 0)
        assert [(e.message.id, e.behind) for e in await stage.read(lanes)] == [("2", False)]
        assert (await stage.store.stats()).blocked_keys == 0

    async def test_who_waits_for_an_earlier_one_is_called(self, stage: Stage) -> None:
        lanes, hurry = await lanes_of(stage), stage.store.hurry
        early = [Message(id=str(n), type="t", key="k", version=n, payload=b"") for n in (5, 4, 3)]
        await keep(stage, *early, outcome=EARLY)
        await keep(stage, message("other", key="o"), outcome=EARLY)
        await keep(stage, message("refused", key="k"), outcome=WAITS)

        assert await stage.run(hurry("billing", "k")) == 0
        assert await stage.run(hurry("shipping", "k", up_to=3)) == 1
        swept = await stage.store.sweep(lanes, limit=ALL, orphans=False)
        assert (swept.due, await stage.ids(State.READY)) == (1, ["3"])

        assert await stage.run(hurry("shipping", "k")) == 2
        await stage.store.sweep(lanes, limit=ALL, orphans=False)
        assert await stage.ids(State.READY) == ["5", "4", "3"]

    async def test_what_waits_for_a_consumer_that_is_gone_can_be_discarded(
        self, stage: Stage
    ) -> None:
        """Ready outbox rows are kept, because they are about to be sent."""
        await keep(stage, message("stored"))
        await stage.put(message("put"))
        discard = partial(stage.store.discard, limit=ALL, actor="ada", dry_run=False)

        assert await discard(Query(states=[State.READY])) == 0
        assert await discard(Query(route=SHIPPING)) == 0
        assert await discard(Query(states=[State.READY], route=SHIPPING)) == 1

        assert await stage.ids() == ["put"]

    @pytest.mark.parametrize("outcome", [None, WAITS, PARKED, DEAD])
    async def test_another_copy_of_what_was_discarded_has_no_effect(
        self, stage: Stage, outcome: Retry | Dead | None
    ) -> None:
        """Discarding marks the message as handled for this consumer only."""
        await keep(stage, message("a"), outcome=outcome)
        query = Query(states=list(State), route=SHIPPING)
        discard = partial(stage.store.discard, query, limit=ALL, actor="ada")

        assert await discard(dry_run=True) == 1
        before = (await stage.store.stats()).inbox
        assert await discard(dry_run=False) == 1

        assert before == {}
        assert [await stage.mark(name, "a") for name in ("shipping", "billing")] == [0, 1]
        assert await keep(stage, message("a")) == 0

    async def test_replaying_what_took_effect_lets_it_happen_again(self, stage: Stage) -> None:
        """Only this consumer's inbox id is deleted; replaying the outbox deletes none."""
        lanes = await lanes_of(stage)
        await keep(stage, message("a"), message("b"))
        for consumer in ("shipping", "billing"):
            await stage.mark(consumer, "a")
        await stage.settle(lanes, *map(sent, await stage.read(lanes)), keep=True)
        query = Query(states=[State.SENT], route=SHIPPING)

        assert await stage.replay(query, dry_run=True) == 2
        assert await stage.mark("shipping", "a") == 0
        assert await stage.replay(query) == 2

        assert [await stage.mark(name, "a") for name in ("shipping", "billing")] == [1, 0]
        assert await stage.ids(State.READY) == ["a", "b"]

    @pytest.mark.parametrize(
        ("gapless_from", "replayed", "taken"),
        [
            (None, (3, 4, 5), (3, 4, 5)),
            (None, (2, 5), (2, 5)),
            (None, (2, 3), ()),
            (1, (3, 4, 5), (3, 4, 5)),
            (1, (2, 4, 5), (4, 5)),
        ],
    )
    async def test_replayed_versions_count_again_up_to_the_newest(
        self,
        stage: Stage,
        gapless_from: int | None,
        replayed: tuple[int, ...],
        taken: tuple[int, ...],
    ) -> None:
        """An old version replayed alone stays stale, because it would undo newer ones."""
        advance = partial(stage.store.advance, "shipping", "k", gapless_from=gapless_from)
        lanes = await lanes_of(stage)
        versions = range(1, 6)
        await keep(
            stage,
            *(Message(id=str(n), type="t", key="k", version=n, payload=b"") for n in versions),
        )
        await stage.settle(lanes, *map(sent, await stage.read(lanes)), keep=True)
        assert [await stage.run(advance(n)) for n in versions] == [1] * 5

        query = Query(ids=[str(n) for n in replayed], states=[State.SENT])
        assert await stage.replay(query) == len(replayed)

        assert tuple([n for n in replayed if await stage.run(advance(n))]) == taken
        assert await stage.run(advance(6)) == 1

    async def test_replaying_the_outbox_forgets_no_mark(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(message("a"))
        await stage.send_all(lanes)
        await stage.mark("shipping", "a")

        assert await stage.replay(Query(states=[State.SENT])) == 1

        assert await stage.mark("shipping", "a") == 0

    async def test_replaying_what_ended_processes_lets_it_begin_again(self, stage: Stage) -> None:
        await keep(stage, message("killer"), outcome=DEAD)
        start = stage.store.start("shipping", "killer", 0, most=1)
        assert [await stage.run(start) for _ in range(2)] == [1, 0]

        assert await stage.replay(Query()) == 1

        assert await stage.run(start) == 1
