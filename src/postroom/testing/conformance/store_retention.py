"""Test the pruning of sent rows and old inbox ids."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime

from postroom.desk.desk import Desk
from postroom.message import State
from postroom.store import Kept, Pruned, Query, inbox_route
from postroom.store.outcome import Dead, Retry
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message
from postroom.testing.conformance.store_admin import one_of_each


class PruningTests(StoreHooks):
    """`prune` and `inboxes`."""

    async def test_prune_takes_what_is_older_and_was_sent(self, stage: Stage) -> None:
        await one_of_each(stage)
        at = stage.clock.now()
        await stage.mark("shipping", "1")
        stage.clock.advance(1)
        await stage.mark("shipping", "2")

        assert await prune(stage, at, at, dry_run=True) == (0, 0)
        assert await prune(stage, at, at) == (0, 0)
        assert await prune(stage, at + SECOND, None) == (1, 0)
        assert await prune(stage, None, at + SECOND) == (0, 1)

        assert "sent" not in await stage.ids()
        assert len(await stage.ids()) == 6
        assert await stage.mark("shipping", "2") == 0
        assert await stage.mark("shipping", "1") == 1

    async def test_prune_keeps_stored_messages_that_are_not_handled(self, stage: Stage) -> None:
        outcomes = {
            "ready": None,
            "waiting": Retry(delay=SECOND, error=""),
            "dead": Dead(error="", blocks=True),
        }
        kept = [Kept("shipping", message(name), outcome) for name, outcome in outcomes.items()]
        await stage.run(stage.store.keep(kept))
        stage.clock.advance(400 * 86_400)

        await prune(stage, stage.clock.now(), stage.clock.now())

        assert await stage.ids() == list(outcomes), "an unfinished row was deleted"

    async def test_the_age_of_a_sent_row_counts_from_its_sending(self, stage: Stage) -> None:
        """Otherwise a late message could not be replayed after a loss in the broker."""
        await stage.put(message("a"))
        stage.clock.advance(3600)
        await stage.send_all(await stage.lease())

        await prune(stage, stage.clock.now() - SECOND, None)

        assert await stage.ids() == ["a"], "a row was pruned too early"

    async def test_prune_goes_on_until_nothing_older_is_left(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(*(message(str(n)) for n in range(25)))
        await stage.send_all(lanes)
        for number in range(7):
            await stage.mark("shipping", str(number))
        later = stage.clock.now() + SECOND

        dry = await prune(stage, later, later, dry_run=True)
        rows = len(await stage.ids())
        real = await prune(stage, later, later)

        assert dry == real == (25, 7)
        assert rows == 25
        assert await stage.ids() == []
        (record,) = await stage.store.audit(limit=9)
        assert (record.actor, record.action, record.count) == ("ada", "prune", 32)
        moment = later.isoformat()
        assert record.detail == f"sent before {moment}, inbox before {moment}"
        await prune(stage, later + SECOND, later + SECOND)  # deletes nothing
        pruned = Pruned(sent_before=later, inbox_before={"shipping": later})
        assert await stage.store.pruned() == pruned

    async def test_a_consumer_may_have_a_window_of_its_own(self, stage: Stage) -> None:
        for consumer in ("billing", "billing ", "shipping"):
            for number in range(12):
                await stage.mark(consumer, str(number))
        later = stage.clock.now() + SECOND
        before = {"billing": later, "unknown": later, "shipping": later - SECOND}

        dry = await prune(stage, None, before, dry_run=True)
        real = await prune(stage, None, before)

        assert dry == real == (0, 12)
        assert await stage.mark("billing", "3") == 1
        assert await stage.mark("billing ", "3") == await stage.mark("shipping", "3") == 0

    async def test_time_in_which_a_consumer_did_nothing_does_not_make_its_rows_old(
        self, stage: Stage
    ) -> None:
        """One consumer works while the other is down, which must still detect duplicates later."""
        window = 100 * SECOND
        began = stage.clock.now()
        await work(stage, 105, "busy", "down")
        await work(stage, 150, "busy")

        busy, down = await stage.store.inboxes(window=window)

        assert (busy.consumer, down.consumer) == ("busy", "down")
        assert busy.first_at == down.first_at == began
        assert busy.last_at == stage.clock.now() - 1.001 * SECOND
        assert down.last_at == busy.last_at - 150 * 1.001 * SECOND
        assert busy.old_before is not None
        assert down.old_before is not None
        assert 100 * SECOND <= busy.last_at - busy.old_before <= 102 * SECOND
        assert 100 * SECOND <= down.last_at - down.old_before <= 102 * SECOND
        (fresh,) = [one for one in await stage.store.inboxes(window=2 * window) if one.old_before]
        assert fresh.consumer == "busy"

    async def test_versions_and_starts_follow_their_consumers_cutoff(self, stage: Stage) -> None:
        store = stage.store

        async def write(consumer: str) -> int:
            count = 0
            async with stage.hooks.transaction(store) as run:
                for key in "abcdefghijkl":
                    count += await run(store.advance(consumer, key, 1))
                    count += await run(store.start(consumer, key, 1, most=1))
                    stage.clock.advance(1)
            return count

        consumers = ("idle", "long", "short")
        for consumer in consumers:
            await write(consumer)
        now = stage.clock.now()

        await prune(stage, None, {"short": now, "long": now - 23 * SECOND})

        assert [await write(consumer) for consumer in consumers] == [0, 2, 24]

    async def test_an_archived_row_is_deleted_and_comes_back_whole(self, stage: Stage) -> None:
        store = stage.store
        lanes, later = await stage.lease(), stage.clock.now() + 9 * SECOND
        full = replace(message("ü'", "k"), payload=b"\xff\0", headers={"a": "b"}, expires_at=later)
        await stage.put(full, replace(message("bare"), payload=b""), message("not archived"))
        await stage.send_all(lanes)
        await stage.put(message("unsent"))
        *archived, kept, unsent = await stage.rows()
        seqs = [row.seq for row in (*archived, unsent)]

        assert await store.prune_rows(seqs, before=stage.clock.now(), actor="") == 0
        assert await store.prune_rows(seqs, before=later, actor="") == 2
        stage.clock.advance(1)
        assert await store.restore([*archived, kept], actor="") == 2

        ready = sorted(await stage.read(lanes), key=lambda row: row.seq)[1:]
        expected = [(row.message, row.created_at, True) for row in archived]
        assert [(row.message, row.created_at, row.replayed) for row in ready] == expected

    async def test_a_replayed_row_keeps_its_position_until_it_is_pruned(self, stage: Stage) -> None:
        store = stage.store
        lanes, sent = await stage.lease(), Query(states=[State.SENT])
        await stage.put(*(message(name, "k") for name in "abc"))
        original = [row.seq for row in await store.ordered_rows(Query(key="k"), limit=9)]
        await stage.send_all(lanes)
        await stage.replay(replace(sent, ids=["a"]))
        await stage.send_all(lanes)
        b, c, a = await store.ordered_rows(sent, limit=9)

        assert await store.replay_rows(sent, [a.seq, b.seq, c.seq], actor="") == 3

        assert await stage.send_all(lanes) == ["a", "b", "c"]
        seqs = [row.seq for row in await stage.rows()]
        await prune(stage, stage.clock.now(), None)
        assert await store.first_seqs([a.seq, *seqs]) == dict(zip(seqs, original, strict=True))
        await prune(stage, stage.clock.now() + SECOND, None)
        assert await store.first_seqs(seqs) == {}

    async def test_the_longer_of_two_retentions_applies(self, stage: Stage) -> None:
        store = stage.store
        for consumer, seconds in (("long", 200), ("short", 200), ("short", 1)):
            await stage.run(store.retain(consumer, seconds * SECOND))
        await prune(stage, None, stage.clock.now() + SECOND)
        await work(stage, 105, "long", "short", "unrecorded")

        await Desk(stage.store).prune_old(sent=SECOND, inbox=100 * SECOND)

        assert (await stage.store.stats()).inbox == {"long": 105, "short": 100, "unrecorded": 100}
        assert await store.retention_of("short") == SECOND
        assert await store.retention_of("unrecorded") is None

    async def test_versions_are_pruned_without_inbox_rows(self, stage: Stage) -> None:
        store = stage.store
        async with stage.hooks.transaction(store) as run:
            await run(store.start("mail", "1", 1, most=1))
            for key in range(102):
                await run(store.advance("search", str(key), 1))
                stage.clock.advance(1.001)

        await Desk(store).prune_old(sent=None, inbox=100 * SECOND)

        assert await stage.run(store.advance("search", "0", 1)) == 1
        assert await stage.run(store.advance("search", "2", 1)) == 0
        assert await stage.run(store.start("mail", "1", 1, most=1)) == 1
        assert "inbox of search" in (await store.audit(limit=1))[0].detail

    async def test_a_consumer_lives_while_somebody_works_off_its_inbox(self, stage: Stage) -> None:
        for consumer in ("billing", "shipping"):
            await stage.mark(consumer, "1")
        await stage.lease("worker", routes={inbox_route("billing"): True})

        found = await stage.store.inboxes(window=SECOND)

        assert [(one.consumer, one.alive) for one in found] == [
            ("billing", True),
            ("shipping", False),
        ]


async def work(stage: Stage, seconds: int, *consumers: str) -> None:
    """Mark one message per consumer, `seconds` times, a little over a second apart."""
    async with stage.hooks.transaction(stage.store) as run:
        for _ in range(seconds):
            for consumer in consumers:
                await run(stage.store.mark(consumer, stage.clock.now().isoformat()))
            stage.clock.advance(1.001)


async def prune(
    stage: Stage,
    sent_before: datetime | None,
    inbox_before: datetime | Mapping[str, datetime] | None,
    *,
    dry_run: bool = False,
) -> tuple[int, int]:
    """Prune ten rows at a time, as a test actor."""
    return await stage.store.prune(
        sent_before=sent_before,
        inbox_before=inbox_before,
        limit=10,
        actor="ada",
        dry_run=dry_run,
    )
