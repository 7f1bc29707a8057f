"""Tests of the optional protocols for searches, lookups and history."""

from dataclasses import replace
from datetime import timedelta

import pytest

from postroom.message import State
from postroom.store import KEPT_FAILURES, Failure, Query
from postroom.testing.conformance.stage import (
    ALL,
    SECOND,
    Stage,
    StoreHooks,
    dead,
    message,
    retry,
    sent,
)


class SearchingTests(StoreHooks):
    """Each is skipped for a store that does not declare its protocol."""

    async def test_search_lists_every_state_newest_first(self, stage: Stage) -> None:
        """It returns what `find` does, in reverse, and continues below a seq."""
        store = stage.store
        await stage.put(*(message(name, "k") for name in "abcd"), message("other", "K"))
        lanes = await stage.lease()
        a, b, c, d, other = sorted(await stage.read(lanes), key=lambda one: one.seq)
        await stage.settle(lanes, sent(a), dead(b), retry(c), sent(other))
        await stage.store.hold(lanes, [d])
        later = stage.clock.now() + SECOND
        await stage.put(message("e", "k"), message("f", "k", deliver_at=later), message("keyless"))
        assert {one.state for one in await stage.rows()} == set(State)

        for query in (
            Query(),
            Query(key="k"),
            Query(key="k%"),
            Query(key="k", states=[State.SENT, State.HELD]),
            Query(key="k", route="other"),
            Query(ids=["a", "e"]),
            Query(after_seq=b.seq),
            Query(created_from=later),
        ):
            expected = list(reversed(await stage.store.find(query, limit=ALL)))
            below = [one for one in expected if one.seq < c.seq]
            assert list(await store.search(query, limit=ALL)) == expected
            assert list(await store.search(query, limit=2)) == expected[:2]
            assert list(await store.search(query, limit=ALL, before_seq=c.seq)) == below

    async def test_search_keeps_rows_that_have_the_header_text(self, stage: Stage) -> None:
        """The hint must not lose sent or unsent rows."""
        store = stage.store
        await stage.put(replace(message("a"), headers={"cause": "ü order_7"}), message("b"))
        await stage.send_all(await stage.lease())
        await stage.put(replace(message("c"), headers={"cause": "order_7"}))

        for query in (Query(), Query(created_from=stage.clock.now())):
            found = await store.search(query, limit=ALL, header_text="order_7")
            assert {one.message.id for one in found} >= {"a", "c"}

    async def test_started_finds_a_committed_start(self, stage: Stage) -> None:
        store = stage.store
        await stage.run(stage.store.start("billing", "a", 0, most=1))

        assert await store.started("billing", "a")
        assert not await store.started("billing", "b")
        assert not await store.started("mail", "a")

    async def test_handled_names_the_consumers_of_one_id(self, stage: Stage) -> None:
        """Ids that differ only after many characters are told apart."""
        store = stage.store
        one, other = "x" * 300 + "1", "x" * 300 + "2"
        for consumer, message_id in (("audit", one), ("billing", other), ("mail", one)):
            await stage.mark(consumer, message_id)

        found = await store.handled(one)

        assert found.keys() == {"audit", "mail"}
        assert abs(found["mail"] - stage.clock.now()) < SECOND
        assert not await store.handled("unknown")

    async def test_failures_are_capped_for_each_message_and_route(self, stage: Stage) -> None:
        """The oldest are deleted, and other routes and messages keep theirs."""
        store = stage.store
        first = Failure(
            message_id="a", route="default", at=stage.clock.now(), outcome="dead", error="é"
        )
        other = replace(first, message_id="b")
        many = [
            replace(first, route="inbox:mail", outcome="retry", attempt=number)
            for number in range(1, KEPT_FAILURES + 4)
        ]

        await store.record_failures([first, other, *many[:5]])
        await store.record_failures(many[5:])

        assert list(await store.failures("a")) == [first, *many[3:]]
        assert list(await store.failures("b")) == [other]

    async def test_failures_are_pruned_with_sent_messages(self, stage: Stage) -> None:
        """They do not count as pruned rows, and a dry run keeps them."""
        store = stage.store
        now = stage.clock.now()
        new = Failure(message_id="a", route="default", at=now, outcome="dropped", error="")
        old = [replace(new, at=now - timedelta(days=days)) for days in (3, 2, 1)]
        await store.record_failures([*old, new])

        for dry_run, left in ((True, [*old, new]), (False, [new])):
            counts = await stage.store.prune(
                sent_before=now, inbox_before=None, limit=2, actor="ada", dry_run=dry_run
            )
            assert (counts, list(await store.failures("a"))) == ((0, 0), left)

    async def test_activity_counts_each_interval(self, stage: Stage) -> None:
        """An interval includes its start; a consumer's handled rows do not count as sent."""
        store = stage.store
        start = stage.clock.now().replace(microsecond=0) + 2 * SECOND
        for number, second in enumerate((-1, 0, 4, 10, 12)):
            now = start + second * SECOND
            stage.clock.advance((now - stage.clock.now()).total_seconds())
            name = f"m{number}"
            await stage.put(message(name))
            await stage.put(message(name), route="inbox:mail")
            await stage.send_all(await stage.lease(routes={"default": True, "inbox:mail": True}))
            for consumer in ("billing", "shipping"):
                await stage.mark(consumer, name)
            failure = Failure(message_id=name, route="r", at=now, outcome="retry", error="")
            await store.record_failures([failure] * 3)

        found = await store.activity(since=start, until=start + 12 * SECOND, step=5 * SECOND)

        assert [(one.at, one.sent, one.handled, one.failed) for one in found] == [
            (start, 2, 4, 6),
            (start + 5 * SECOND, 0, 0, 0),
            (start + 10 * SECOND, 1, 2, 3),
        ]
        assert not await store.activity(since=start, until=start, step=SECOND)
        with pytest.raises(ValueError, match="step"):
            await store.activity(since=start, until=start, step=timedelta(0))
