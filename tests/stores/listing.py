"""`Lists` on each of Postroom's own stores."""

from dataclasses import replace

from postroom import Postroom, Settings
from postroom.message import State
from postroom.operations import Operations, Selection
from postroom.operations.lists import Lists
from postroom.store import Kept, Query
from postroom.store.outcome import Dead, Retry
from postroom.testing.conformance.stage import SECOND, dead, message, retry, sent


def ids(found):
    return [one.message.id for one in found]


def postroom_on(stage):
    return Postroom(Settings(broker="memory:"), store=stage.store, observers=())


async def keep(stage, name, outcome, consumer="billing", key=None, **fields):
    stage.clock.advance(1)
    await stage.run(stage.store.keep([Kept(consumer, message(name, key, **fields), outcome)]))


async def fail_ready(stage, error):
    stage.clock.advance(1)
    lanes = await stage.lease()
    rows = await stage.read(lanes)
    await stage.settle(lanes, *(dead(one, blocks=True, error=error) for one in rows))


class ListTests:
    async def test_dead_lists_follow_every_change(self, stage):
        async def check(*expected):
            found = await lists.dead()
            assert found.groups == await Operations(postroom).dead_groups()
            assert (ids(found.messages), found.total) == (list(expected), len(expected))
            return {one.cause for one in found.groups.groups}

        async with postroom_on(stage) as postroom:
            lists = Lists(postroom)
            await check()
            await stage.put(message("a", "k"))
            await stage.send_all(await stage.lease())
            await stage.replay(Query(states=[State.SENT]))
            await fail_ready(stage, "refused 1234\n  trace")
            await keep(stage, "b", Dead('"ü" \\ \N{GRINNING FACE}\r' * 300, blocks=False))
            await keep(stage, "c", Dead("", blocks=False), kind="other")
            assert await check("c", "b", "a") >= {"refused *", "no error was recorded"}

            # The head keeps its seq, so only its time shows that it has died again.
            await stage.replay(Query(ids=["a"]))
            await fail_ready(stage, "too large")
            assert "too large" in await check("a", "c", "b")

            await keep(stage, "d", Dead("\nonly a trace", blocks=False))
            await check("d", "a", "c", "b")
            await stage.store.discard(Query(ids=["b", "c"]), limit=9, actor="ada", dry_run=False)
            await check("d", "a")

    async def test_held_and_scheduled_lists_are_ordered_filtered_and_paged(self, stage):
        await stage.put(*(message(name, name) for name in ("parked", "sent", "free", "retried")))
        await stage.put(message("keyless"))
        lanes = await stage.lease()
        parked, gone, free, retried, keyless = sorted(await stage.read(lanes), key=lambda e: e.seq)
        await stage.settle(
            lanes, dead(parked, blocks=True), sent(gone), dead(free), retry(retried), retry(keyless)
        )
        await stage.put(message("h1", "parked"), message("h2", "parked"), message("h3", "retried"))
        await stage.hold_all_behind(lanes)
        await keep(stage, "early", Retry(delay=SECOND, error="gap", blocks=False), key="parked")
        for name, seconds in (("late", 30), ("soon", 10), ("then", 20)):
            due = stage.clock.now() + seconds * SECOND
            await stage.put(replace(message(name, name), deliver_at=due))

        async with postroom_on(stage) as postroom:
            lists = Lists(postroom)
            held = await lists.held()
            assert list(held.items) == list(await Operations(postroom).blocked_keys())
            assert [(one.head.message.id, one.held) for one in held.items] == [
                ("parked", 2),
                ("retried", 1),
                ("early", 0),
            ]
            middle, last = [await lists.held(offset=offset, limit=1) for offset in (1, 2)]
            assert (middle.items, middle.more, last.more) == (held.items[1:2], True, False)
            assert (await lists.held(Selection(consumer="billing"))).items == held.items[2:]
            assert (await lists.held(Selection(key="parked"))).items == held.items[::2]
            assert (await lists.held(Selection(ids=["retried", "free"]))).items == middle.items

            assert ids((await lists.scheduled()).items) == ["soon", "then", "late"]
            middle = await lists.scheduled(offset=1, limit=1)
            assert (ids(middle.items), middle.more) == (["then"], True)
            assert ids((await lists.scheduled(Selection(key="late"))).items) == ["late"]
