"""The queries of relay, person and pruning use their indexes, whatever the statistics say."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any
from uuid import uuid4

import asyncpg
import pytest

from postroom.connections.paramstyle import translate
from postroom.message import Entry, State
from postroom.store import Query
from postroom.store.failover import HandledOn
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry, Settled
from postroom.stores.postgresql import PostgresqlStore, settling
from postroom.stores.postgresql.low_water_marks import LOOKBACK
from postroom.stores.postgresql.names import identifier
from tests.stores.explaining import NO_AUTOVACUUM, Seen, buffers, nodes, seen
from tests.stores.postgresql.fixtures import SECOND, StoreFixture, drop, lease, sent
from tests.support.postgresql import database
from tests.support.postgresql_plans import LATER, rows
from tests.support.servers import Server, needed, postgresql_servers
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("plans")]

__all__ = ["seen"]

FULL = 60_000
"""Rows that were sent."""
READ = 500
"""Buffers that one read of a hundred rows may take."""
WRITTEN = 40
"""Buffers that changing one row may take, with all its indexes."""


async def fill(url: str, schema: str, statistics: str) -> None:
    """Make a table of a long life, with statistics of an unlucky moment."""
    store = PostgresqlStore(url, schema=schema)
    await store.open()
    await store.migrate()
    await store.close()
    connection = await asyncpg.connect(url)
    await connection.execute(f"set search_path = {identifier(schema)}")
    await connection.execute("alter table postroom_outbox set (autovacuum_enabled = off)")
    if statistics == "of one busy key":
        await connection.execute(
            rows(2_000, lane="5", key="'hot'", state="held", blocks="true", expires="n")
        )
        await connection.execute("analyze postroom_outbox")
        await connection.execute(
            "update postroom_outbox set state = 'ready', blocks = false, expires_at = null"
        )
    elif statistics == "of a backlog":
        await connection.execute(rows(2_000, state="ready", lane="5", key="'hot'"))
        await connection.execute("analyze postroom_outbox")
    await connection.execute("update postroom_outbox set state = 'sent', settled_at = $1", LATER)
    await connection.execute(rows(FULL, settled="n"))
    await connection.execute(rows(5_000, state="waiting", blocks="true", due=LATER))
    await connection.execute(rows(5_000, state="held", blocks="true", key="'hot'", lane="2"))
    await connection.execute(rows(1_000, state="dead", settled="n", key="'gone-' || n"))
    await connection.execute(
        "insert into postroom_inbox select n, 'shipping', sha256(n::text::bytea), n::text "
        "from generate_series(1, $1) as n",
        FULL,
    )
    if statistics == "of today":
        await connection.execute("analyze postroom_outbox; analyze postroom_inbox")
    await connection.close()


STATISTICS = ["none", "of one busy key", "of a backlog", "of today"]


@pytest.fixture(
    scope="module", params=needed(postgresql_servers(), "PostgreSQL", all_versions=True)
)
def server(request: pytest.FixtureRequest) -> Server:
    """A server."""
    server: Server = request.param
    return server


@pytest.fixture(scope="module", params=STATISTICS)
def sandbox(server: Server, request: pytest.FixtureRequest) -> Iterator[StoreFixture]:
    """A full table, left as it was by every test.

    In a database of its own: an old transaction of another test would keep what is deleted in
    the indexes, where it costs buffers.
    """
    schema = "plans of a relay"
    # In a thread, because the tests' own event loop lives in this one.
    with database(server.url) as url, ThreadPoolExecutor(max_workers=1) as thread:
        thread.submit(asyncio.run, fill(url, schema, request.param)).result()
        yield StoreFixture(url, schema)


@pytest.fixture
async def store(sandbox: StoreFixture) -> AsyncIterator[PostgresqlStore]:
    """A store on the full table, with a hundred rows to send."""
    await sandbox.sql(rows(100, state="ready", key="'new-' || n"))
    store = await sandbox.store(timed=False)
    yield store
    await store.close()
    await sandbox.sql("delete from postroom_outbox where state = 'ready' or key like 'new-%'")


def check(seen: Seen, name: str, most: int, *indexes: str) -> None:
    """Ask for these indexes of the big tables and no others, and for no more buffers."""
    assert seen[name]
    for plan in seen[name]:
        parts = list(nodes(plan))
        used = {one["Index Name"] for one in parts if "Index Name" in one}
        scanned = {one["Relation Name"] for one in parts if one["Node Type"] == "Seq Scan"}
        big = {index for index in used if index.startswith(("postroom_outbox", "postroom_inbox"))}
        assert not scanned & {"postroom_outbox", "postroom_inbox"}, (name, plan)
        assert big == {f"postroom_{index}" for index in indexes}, (name, plan)
        assert buffers(plan) <= most, (name, plan)


async def read(store: PostgresqlStore, lanes: list[Lane]) -> list[Entry]:
    """Read as a relay does."""
    return list(await store.read(lanes, limit=500, per_lane=500, max_bytes=8 << 20))


async def test_read(store: PostgresqlStore, sandbox: StoreFixture, seen: Seen) -> None:
    lanes = await lease(store)
    assert await sandbox.raised(store, lanes)
    seen.clear()

    assert len(await read(store, lanes)) == 100

    check(seen, "read", READ, "outbox_ready", "outbox_blockers", "outbox_pkey")


async def test_read_and_look_that_were_planned_for_no_values(
    store: PostgresqlStore, sandbox: StoreFixture
) -> None:
    """As the connection does on which it is prepared, from the first read on."""
    lanes = await lease(store)
    assert await sandbox.raised(store, lanes)
    reader = store._reader
    assert reader is not None
    await until(lambda: reader.ready)
    assert len(await read(store, lanes)) == 100
    await store.sweep(lanes, limit=500, orphans=False)

    plan, look = [await generic(store, lanes, query) for query in ("read", "look")]

    check({"read": [plan]}, "read", READ, "outbox_ready", "outbox_blockers", "outbox_pkey")
    check({"look": [look]}, "look", 500, "outbox_due", "outbox_parked", "outbox_dead")
    assert plan["Actual Rows"] >= 100


async def generic(store: PostgresqlStore, lanes: Sequence[Lane], query: str) -> dict[str, Any]:
    """Return the plan of a statement that is prepared, as it runs for these lanes."""
    assert store._reader is not None
    marks = store._marks.of(lanes)
    values = {
        "served": [lanes[0].route],
        "routes": [lane.route for lane in lanes],
        "numbers": [lane.number for lane in lanes],
        "marks": [mark.place for mark in marks],
        "nudges": [mark.nudges for mark in marks],
        "route": f"'{lanes[0].route}'",
        "since": [2] * len(lanes),
        "now": "null",
        "skip": [],
        "lookback": LOOKBACK,
        "per_lane": 500,
        "limit": 500,
        "max_bytes": 8 << 20,
    }
    reader = store._reader
    statement = reader._statements[query]
    return await explain_prepared(reader._connection, statement, store._sql[query], values)


async def explain_prepared(connection, statement, sql, values):
    _, names = translate(sql, "numeric_dollar")
    given = ", ".join(
        f"'{{{', '.join(map(str, value))}}}'" if isinstance(value, list) else str(value)
        for value in (values[name] for name in names)
    )
    text = await connection.fetchval(
        f'explain (analyze, buffers, format json) execute "{statement.get_name()}"({given})'
    )
    plan: dict[str, Any] = json.loads(text)[0]["Plan"]
    return plan


async def generic_settle(store, lanes, entries, *, keep):
    """Return the plan of the prepared settle for all entries but the first, which prepares it."""
    query = "settle-sent" if keep else "settle-gone"
    first, *others = entries

    async def explain(tx):
        await settling.settle_plain(tx, lanes, sent(first), keep=keep)
        values = {
            **settling._fence(lanes),
            **settling._which(others),
            "keys": [entry.message.key for entry in others],
            "can_release": "false",
            "now": "null",
            "route": "'default'",
        }
        return await explain_prepared(tx.connection, tx.prepared[query], tx.sql[query], values)

    return {query: [await store._database.autocommit(explain)]}


@pytest.mark.parametrize("keep", [True, False])
async def test_a_settle_that_was_planned_for_no_values(store, keep):
    lanes = await lease(store)

    plans = await generic_settle(store, lanes, await read(store, lanes), keep=keep)

    check(plans, *plans, 100 * WRITTEN, "outbox_pkey", "outbox_blockers")
    assert await read(store, lanes) == []


@pytest.mark.parametrize("keep", [True, False])
async def test_a_settle_that_was_planned_for_an_almost_empty_table(server, keep):
    small = StoreFixture(server.url, f"plans {uuid4().hex[:8]}")
    store = await small.store(timed=False)
    await store.migrate()
    await small.sql(NO_AUTOVACUUM)
    await small.sql(rows(1, state="ready"))
    await small.sql("analyze postroom_outbox")
    lanes = await lease(store)
    await store.settle(lanes, sent(*await read(store, lanes)), keep=keep)
    await small.sql(rows(20_000, state="ready"))

    plans = await generic_settle(store, lanes, await read(store, lanes), keep=keep)

    await store.close()
    await drop(server.url, small.schema)
    check(plans, *plans, 500 * WRITTEN, "outbox_pkey", "outbox_blockers")


@pytest.mark.parametrize("keep", [True, False])
async def test_a_settle_of_handled_rows_that_was_planned_for_no_values(store, keep):
    lanes = await lease(store)
    first, *others = await read(store, lanes)
    server = await store.server(max_age=0)
    query = "settle-sent-if-committed" if keep else "settle-gone-if-committed"
    keys = [sha256(str(number).encode()).hexdigest() for number in range(1, 100)]
    values = {
        **settling._fence(lanes),
        **settling._which(others),
        "keys": [entry.message.key for entry in others],
        "message_keys": [f"\\\\x{key}" for key in keys],
        "can_release": "false",
        "now": "null",
        "route": "'default'",
        "consumer": "'shipping'",
        "server": f"'{server}'",
    }

    async def explain(tx):
        unmarked = Settled(first, HandledOn(server, has_inbox_row=True))
        await settling.settle_plain(tx, lanes, [unmarked], keep=keep)
        return await explain_prepared(tx.connection, tx.prepared[query], tx.sql[query], values)

    plan = await store._database.autocommit(explain)

    check({query: [plan]}, query, 100 * WRITTEN, "outbox_pkey", "outbox_blockers", "inbox_pkey")
    assert await read(store, lanes) == [first]


async def test_read_with_nothing_ready(
    store: PostgresqlStore, sandbox: StoreFixture, seen: Seen
) -> None:
    lanes = await lease(store)
    await store.settle(lanes, sent(*await read(store, lanes)), keep=False)
    assert await sandbox.raised(store, lanes)
    seen.clear()

    assert await read(store, lanes) == []

    check(seen, "read", READ, "outbox_ready", "outbox_blockers", "outbox_pkey")


@pytest.mark.parametrize("keep", [True, False])
async def test_settle(store: PostgresqlStore, seen: Seen, keep: bool) -> None:
    lanes = await lease(store)
    entries = await read(store, lanes)
    refused = [Settled(one, Retry(delay=SECOND, error="no")) for one in entries[:10]]
    dead = [Settled(one, Dead(error="no", blocks=False)) for one in entries[10:20]]

    done = await store.settle(lanes, [*refused, *dead, *sent(*entries[20:])], keep=keep)

    assert len(done) == 100
    name = "settle-sent" if keep else "settle-gone"
    check(seen, name, 80 * WRITTEN, "outbox_pkey", "outbox_blockers")
    check(seen, "settle-other", 20 * WRITTEN, "outbox_pkey", "outbox_blockers")
    assert "release" not in seen


async def test_hold(store: PostgresqlStore, seen: Seen) -> None:
    lanes = await lease(store)

    assert await store.hold(lanes, await read(store, lanes)) == 100

    check(seen, "hold", 100 * WRITTEN, "outbox_pkey")


async def test_release(store: PostgresqlStore, sandbox: StoreFixture, seen: Seen) -> None:
    """The head of a key with thousands of held rows goes, and the first chunk follows."""
    await sandbox.sql("update postroom_outbox set key = 'hot', lane = 2 where state = 'ready'")
    lanes = await lease(store)
    head, *_ = await read(store, lanes)

    await store.settle(lanes, sent(head), keep=False)

    check(seen, "release", 500 * WRITTEN, "outbox_pkey", "outbox_blockers", "outbox_ready")
    await sandbox.sql("delete from postroom_outbox where state = 'ready'")
    await sandbox.sql(rows(500, state="held", blocks="true", key="'hot'", lane="2"))


async def test_sweep(store: PostgresqlStore, sandbox: StoreFixture, seen: Seen) -> None:
    await sandbox.sql(rows(50, state="waiting", blocks="true", due=1, key="'due-' || n"))
    await sandbox.sql(rows(50, state="scheduled", due=1, key="'later-' || n"))
    await sandbox.sql(
        rows(5, state="dead", blocks="true", settled=1, expires=1, key="'new-x' || n")
    )
    lanes = await lease(store)

    swept = await store.sweep(lanes, limit=500, orphans=True)

    assert (swept.due, swept.scheduled) == (50, 50)
    check(seen, "look", 500, "outbox_due", "outbox_parked")
    check(seen, "expired-parked", 500, "outbox_parked")
    check(seen, "blocked-keys", 20_000, "outbox_blockers")
    check(seen, "promote-waiting", 50 * WRITTEN + 500, "outbox_due_order", "outbox_pkey")
    check(seen, "promote-scheduled", 50 * WRITTEN + 500, "outbox_due_order", "outbox_pkey")


async def test_search_below_the_mark(store: PostgresqlStore, seen: Seen) -> None:
    lanes = await lease(store)
    await read(store, lanes)
    place = await store._database.read(lambda work: work.value("position"))
    for known in store._marks.of(lanes):
        known.place = place

    await store.sweep(lanes, limit=500, orphans=True)

    check(seen, "ready-below", 50, "outbox_ready")


async def test_prune(store: PostgresqlStore, sandbox: StoreFixture, seen: Seen) -> None:
    before = datetime.fromtimestamp(0.0005, UTC)

    assert await store.prune(
        sent_before=before, inbox_before=before, limit=200, actor="ada", dry_run=False
    ) == (499, 499)

    check(seen, "prune-sent", 200 * WRITTEN, "outbox_sent", "outbox_pkey")
    check(seen, "prune-inbox", 200 * WRITTEN, "inbox_handled")
    await sandbox.sql(rows(499, settled="n"))
    await sandbox.sql(
        "insert into postroom_inbox select n, 'shipping', sha256(n::text::bytea), n::text "
        "from generate_series(1, 499) as n"
    )


async def test_what_consumers_remember_is_told_without_a_look_at_every_row(
    store: PostgresqlStore, seen: Seen
) -> None:
    (shipping,) = await store.inboxes(window=timedelta(microseconds=10_000))

    assert shipping.consumer == "shipping"
    assert shipping.old_before is not None
    check(seen, "inboxes", 50, "inbox_handled")
    check(seen, "old-before", 500, "inbox_handled")


@pytest.mark.parametrize("state", [State.WAITING, State.HELD, State.DEAD])
async def test_discard_by_key(store: PostgresqlStore, state: State) -> None:
    """A person waits, but not for a look at every row."""
    query = Query(states=[state], key="key-7")

    assert await store.discard(query, limit=10, actor="ada", dry_run=True) <= 1


async def test_a_key_with_many_held_rows_costs_the_others_nothing(
    store: PostgresqlStore, sandbox: StoreFixture, seen: Seen
) -> None:
    """Five thousand rows of one key are held in this table."""
    lanes = await lease(store)
    assert await sandbox.raised(store, lanes)
    seen.clear()
    entries = await read(store, lanes)
    await store.settle(lanes, sent(*entries), keep=False)

    check(seen, "read", READ, "outbox_ready", "outbox_blockers", "outbox_pkey")
    check(seen, "settle-gone", 100 * WRITTEN, "outbox_pkey", "outbox_blockers")


@pytest.fixture(params=[700, 2_000, 20_000])
async def young(server: Server, request: pytest.FixtureRequest) -> AsyncIterator[StoreFixture]:
    """A new table that has just got its first messages: nothing is known of it."""
    sandbox = StoreFixture(server.url, f"plans {uuid4().hex[:8]}")
    store = await sandbox.store(timed=False)
    await store.migrate()
    await store.close()
    await sandbox.sql("alter table postroom_outbox set (autovacuum_enabled = off)")
    await sandbox.sql(rows(request.param, state="ready"))
    yield sandbox
    await drop(server.url, sandbox.schema)


@pytest.mark.parametrize("keep", [True, False])
async def test_a_batch_of_a_new_table_goes_by_seq(
    young: StoreFixture, seen: Seen, keep: bool
) -> None:
    """A join would compare each row of the table with each of the batch, and take seconds."""
    store = await young.store(timed=False)
    lanes = await lease(store)
    entries = await read(store, lanes)
    refused = [Settled(one, Retry(delay=SECOND, error="no")) for one in entries[:200]]

    assert await store.hold(lanes, entries[200:300]) == 100
    assert len(await store.settle(lanes, [*refused, *sent(*entries[300:])], keep=keep)) == 400

    await store.close()
    for name in ("hold", "settle-other", "settle-sent" if keep else "settle-gone"):
        (plan,) = seen[name]
        joins = [one for one in nodes(plan) if "Join" in one["Node Type"]]
        assert all("postroom_lane" in str(one) for one in joins), (name, plan)
        assert not [one for one in nodes(plan) if one["Node Type"] == "Nested Loop"], (name, plan)
        assert buffers(plan) <= 300 * WRITTEN, (name, plan)
