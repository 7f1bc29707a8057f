"""Test the steps that move and retire a consumer."""

from dataclasses import replace

from postroom.store import Kept, inbox_route
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message


class MovingTests(StoreHooks):
    """`consumer_tables`."""

    async def test_ids_and_versions_are_copied_and_deleted(self, stage: Stage) -> None:
        store, tables = stage.store, stage.store.consumer_tables()
        for name in "ab":
            await stage.mark("old", name)
        for consumer, key, version in (("old", "k", 5), ("old", "m", 1), ("new", "m", 3)):
            await stage.run(store.advance(consumer, key, version))
        (first,) = await tables.inbox_rows("old", after=None, limit=1)
        (second,) = await tables.inbox_rows("old", after=first, limit=9)

        await tables.add_inbox_rows("new", [first, second])
        await tables.add_version_rows("new", await tables.version_rows("old", after=None, limit=9))
        while await tables.delete_ids("old", limit=1):
            pass

        assert [await tables.count_ids(name) for name in ("old", "new")] == [(0, 0), (2, 2)]
        assert (await tables.handled_times("new", ["a", "z"])).keys() == {"a"}
        versions = await tables.version_rows("new", after=None, limit=9)
        assert {row.key: row.version for row in versions} == {"k": 5, "m": 3}

    async def test_stored_messages_pass_to_another_consumer_once(self, stage: Stage) -> None:
        tables, route = stage.store.consumer_tables(), inbox_route("new")
        await tables.store_messages("old", [Kept("old", message(name, "k")) for name in "ab"])
        a, b = await stage.rows()
        await tables.store_messages("new", [Kept("new", b.message)])
        await stage.mark("new", "a")
        unmark = {"a": stage.clock.now() + 9 * SECOND}

        for _ in range(2):
            rows = [replace(row, route=route) for row in (a, b)]
            await tables.take_over_rows(rows, in_place=True, unmark=unmark)

        assert [(row.route, row.message) for row in await stage.rows()] == [
            (route, a.message),
            (route, b.message),
        ]
        assert not await stage.store.handled("a")
        assert [tuple(row) for row in await tables.types_of(["a"])] == [
            ("a", a.message.type, a.message.topic)
        ]
        await tables.delete_rows([a.seq])
        assert await stage.ids() == ["b"]
