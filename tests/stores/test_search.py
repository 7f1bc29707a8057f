"""Searches read few rows."""

import json
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from postroom._internal.clock import from_micros
from postroom.drivers import open_store
from postroom.message import State
from postroom.operations import RouteStatus
from postroom.operations.status.attempts import oldest_waiting
from postroom.store import Query
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.sqlite import SqliteStore
from tests.stores.explaining import NO_AUTOVACUUM, buffers, nodes

ROWS = 12_000
FILL = f"""
insert into postroom_outbox
    (seq, id, route, lane, state, created_at, settled_at, key, type, topic, content_type, payload)
with recursive series (n) as (select 1 union all select n + 1 from series where n < {ROWS})
select case when n > 9000 then n + 1000000000 else n end, 'm' || n, 'default', 0, 'sent', n, n,
    'k' || (n % 2000), 't', 't', 'x', ''
from series
"""  # noqa: S608
OF_KEY = [f"m{n}" for n in range(10_007, 0, -2000)]
"""They lie in several ranges of the index, on both sides of a large gap in the seqs."""


def ids(entries):
    return [one.message.id for one in entries]


def sqlite_sql(store, *statements):
    with closing(sqlite3.connect(store.path)) as connection:
        connection.executescript(";".join(statements))


async def search_in_every_way(store, clock):
    first = await store.search(Query(key="k7"), limit=4)
    rest = await store.search(Query(key="k7", route="default"), limit=4, before_seq=first[-1].seq)
    assert ids([*first, *rest]) == OF_KEY
    assert ids(await store.search(Query(route="default"), limit=1)) == [f"m{ROWS}"]
    assert not await store.search(Query(created_from=clock.now()), limit=9, header_text="x")
    assert await store.seq_at(from_micros(5000)) == 5000
    assert await store.seq_before(from_micros(5000)) == 4999
    rare = Query(states=[State.SENT], type="rare", after_seq=5000)
    assert not await store.search_range(rare, limit=9, before_seq=5020)
    assert not await store.search_range(rare, limit=9, id_range=("m700", "m701"))
    assert await store.participants() == ((), sorted((await store.quick_stats()).inbox))
    assert not await store.handled("m1")
    assert not await store.search(Query(created_from=clock.now(), states=[State.SENT]), limit=9)
    assert not await store.blocked_heads(Query(), limit=9)
    assert not await store.next_scheduled(Query(), limit=9)
    assert not await store.dead_checksums(times=True)
    assert not (await store.dead_rows(0, 2**40)).seqs
    assert await store.held_behind([7]) == {7: 0}
    for state in (State.READY, State.WAITING, State.HELD):
        assert not await store.types(Query(states=[state], route="inbox:c"), limit=5000)
    counts = dict.fromkeys(State, 1)
    route = RouteStatus(name="default", counts=counts, oldest_at=None, errors=())
    assert await oldest_waiting(store, route, (), clock.now()) is None
    assert not (await store.quick_stats()).counts
    assert await recent_activity(store, clock) == [(0, 0, 0)]


async def recent_activity(store, clock):
    step = timedelta(seconds=5)
    found = await store.activity(since=clock.now(), until=clock.now() + step, step=step)
    return [(one.sent, one.handled, one.failed) for one in found]


@pytest.mark.parametrize("statistics", ["select 1", "analyze"])
async def test_sqlite_does_not_read_all_sent_rows(sqlite_store, clock, statistics):
    marks = "insert into postroom_inbox select 'c', cast(id as blob), id, seq from postroom_outbox"
    sqlite_sql(sqlite_store, FILL, marks, statistics)
    await sqlite_store.close()
    await sqlite_store.open()
    steps = []
    await sqlite_store._file.run(
        lambda work: work.connection.set_progress_handler(lambda: steps.append(1), 1)
    )

    await search_in_every_way(sqlite_store, clock)

    assert len(steps) < ROWS


async def test_postgresql_does_not_read_all_sent_rows(sandbox, monkeypatch):
    await sandbox.sql(NO_AUTOVACUUM)
    await sandbox.sql(FILL)
    fetch, plans = Transaction.fetch, []

    async def explaining(self, sql, values):
        if "postroom_outbox " in sql:
            ((text,),) = await fetch(self, f"explain (analyze, buffers, format json) {sql}", values)
            plans.append(json.loads(text)[0]["Plan"])
        return await fetch(self, sql, values)

    monkeypatch.setattr(Transaction, "fetch", explaining)

    await search_in_every_way(sandbox.stores[0], sandbox.clock)
    await sandbox.sql("analyze postroom_outbox")
    await search_in_every_way(sandbox.stores[0], sandbox.clock)

    used = {node.get("Index Name") for plan in plans for node in nodes(plan)}
    assert "postroom_outbox_sent_key" in used
    assert max(map(buffers, plans)) < 40


async def test_a_search_finds_rows_beyond_the_newest(sqlite_store, monkeypatch):
    """Rows that were sent late or replayed lie far from others that were put at their time."""
    sqlite_sql(
        sqlite_store,
        FILL,
        "update postroom_outbox set created_at = seq * 1000000, settled_at = seq * 1000000",
        "update postroom_outbox set type = 'rare' where seq % 1000 = 0",
        "update postroom_outbox set state = 'dead' where seq % 2000 = 0",
        "update postroom_outbox set created_at = 5001000000 where id in ('m8999', 'm11999')",
    )
    since, until = from_micros(5000 * 10**6), from_micros(5003 * 10**6)

    for few in (10, ROWS):
        monkeypatch.setattr("postroom.stores.sql.search._FEW_SENT", few)
        for query in (
            Query(type="rare"),
            Query(type="rare", created_from=since),
            Query(created_from=since, created_before=until),
        ):
            expected = ids(await sqlite_store.find(query, limit=ROWS))[::-1]
            for limit in (1, 3, 50):
                assert ids(await sqlite_store.search(query, limit=limit)) == expected[:limit]


@pytest.mark.parametrize(
    "store",
    [
        SqliteStore("/srv/a b?%.db", prefix="post_"),
        PostgresqlStore("postgresql://ann@localhost/shop", schema="a b&c"),
        PostgresqlStore("postgresql://ann@localhost/shop?sslmode=require", prefix="post_"),
    ],
    ids=lambda store: store.url,
)
def test_the_url_of_a_store_leads_to_the_same_tables(store):
    again = open_store(store.url)

    assert (again.url, again.schema()) == (store.url, store.schema())


def test_the_url_of_a_store_has_no_password():
    assert PostgresqlStore("postgresql://ann:hush@db/shop").url == "postgresql://ann:***@db/shop"
