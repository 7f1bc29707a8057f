"""What a consumer asks and stores for every message stays cheap, and a put pays nothing for it."""

import json
from dataclasses import replace
from typing import Any

import pytest

from postroom.connections.paramstyle import translate
from postroom.message import State
from postroom.store import Kept, Query, inbox_route
from postroom.store.outcome import Retry
from postroom.store.statement import Statement
from tests.stores.explaining import buffers
from tests.stores.postgresql.fixtures import SECOND, StoreFixture, message, put, run

FILL = """
insert into postroom_outbox (id, route, lane, key, type, topic, payload, state, blocks, due_at)
select n, $1, 1, 'key-' || n % 25000, 't', 't', '', 'waiting', n % 2 = 0, 4000000000000000
from generate_series(1, 50000) as n
"""
SEEN = """
insert into postroom_inbox (handled_at, consumer, message_key, message_id)
select n, 'shipping', sha256(n::text::bytea), n from generate_series(1, 50000) as n
"""
MOST = 80
"""Buffers that one statement may take."""


class Session:
    """A session of a caller whose client library prepares statements and keeps their plans."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def buffers(self, statement: Statement) -> int:
        """Run the statement, and return how many pages it touched."""
        sql, names = translate(statement.sql, "numeric_dollar")
        ((known,),) = await self._connection.fetch(
            "select count(*) from pg_prepared_statements where name = $1", statement.name
        )
        if not known:
            await self._connection.execute(f'prepare "{statement.name}" as {sql}')
        (row,) = statement.rows
        given = ", ".join(literal(row[name]) for name in names)
        ((text,),) = await self._connection.fetch(
            f'explain (analyze, buffers, format json) execute "{statement.name}"({given})'
        )
        return buffers(json.loads(text)[0]["Plan"])


def literal(value: Any) -> str:
    """Return the value as it stands in SQL, for a parameter of any type."""
    if value is None:
        return "null"
    if isinstance(value, list):
        parts = ["null" if one is None else json.dumps(_text(one)) for one in value]
        return f"'{{{', '.join(parts)}}}'"
    return f"'{_text(value)}'"


def _text(value: Any) -> str:
    return rf"\x{value.hex()}" if isinstance(value, bytes) else str(value)


@pytest.mark.soak
async def test_a_plan_from_when_the_tables_were_small_does_no_harm(sandbox: StoreFixture) -> None:
    """Nothing was analyzed since, and 50,000 messages are stored."""
    store = await sandbox.store(timed=False)
    waits = Retry(delay=SECOND, error="", blocks=False)

    async with sandbox.connected() as connection:
        session = Session(connection)

        async def most(kind: str) -> dict[str, int]:
            """Return the buffers of each statement, the highest of several runs."""
            taken: dict[str, int] = {}
            for number in range(8):
                one = f"{kind}{number}"
                kept = Kept("shipping", message(one + "b", one), waits)
                for statement in (
                    store.mark("shipping", one, key="key-7"),
                    store.mark("shipping", one, key="key-8"),
                    store.mark("shipping", one, key=one),
                    store.mark_many("shipping", [one + "a"], keys={one + "a": "key-9"}),
                    store.keep([kept]),
                ):
                    count = await session.buffers(statement)
                    taken[statement.name] = max(count, taken.get(statement.name, 0))
            return taken

        await sandbox.sql("alter table postroom_outbox set (autovacuum_enabled = off)")
        await sandbox.sql("alter table postroom_inbox set (autovacuum_enabled = off)")
        await sandbox.put(message("a"))
        await run(connection, store.mark("shipping", "a"))
        await sandbox.sql("analyze postroom_outbox, postroom_inbox")
        await most("before")
        await sandbox.sql(FILL, inbox_route("shipping"))
        await sandbox.sql(SEEN)
        after = await most("after")

    async with sandbox.connected() as connection:
        called = await Session(connection).buffers(store.hurry("shipping", "key-7"))

    assert after == {name: pytest.approx(0, abs=MOST) for name in after}
    assert called < 2 * MOST


async def test_a_put_touches_nothing_that_is_for_stored_messages(sandbox: StoreFixture) -> None:
    """Counted in pages of the index that is for them alone."""
    sizes = []
    for route in ("default", inbox_route("shipping")):
        async with sandbox.connected() as connection:
            for number in range(3):
                batch = (message(f"{route}{number}-{n}", str(n)) for n in range(300))
                await put(connection, sandbox.stores[0], *batch, route=route)
        ((size,),) = await sandbox.sql("select pg_relation_size('postroom_outbox_stored')")
        sizes.append(size // 8192)

    assert sizes[0] == 1
    assert sizes[1] > 1


async def test_a_replay_in_several_transactions_sets_back_the_versions_of_all(
    sandbox: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first ones alone are old, and would be passed over."""
    monkeypatch.setattr("postroom.stores.sql.store._REPLAY_BATCH", 2)
    store, versions = sandbox.stores[0], range(1, 6)
    advances = [store.advance("shipping", "k", n, gapless_from=1) for n in versions]
    async with sandbox.connected() as connection:
        kept = [Kept("shipping", replace(message(str(n)), version=n), None) for n in versions]
        await run(connection, store.keep(kept))
        assert [await run(connection, one) for one in advances] == [1] * 5
    await sandbox.sql("update postroom_outbox set state = 'sent', settled_at = 1")

    replayed = await store.replay(Query(states=[State.SENT]), limit=9, actor="", dry_run=False)

    assert replayed == 5
    async with sandbox.connected() as connection:
        assert [await run(connection, one) for one in advances] == [1] * 5
    assert [one.count for one in await store.audit(limit=9)] == [1, 2, 2]
