"""The error texts by which earlier releases recorded a row's state become columns."""

from datetime import UTC, datetime, timedelta

import pytest

from postroom.connections import run
from postroom.consumer.versions import GapWait
from postroom.store import Query
from postroom.store.workers import HandOver
from postroom.stores.upgrade import PlainSql, waits
from tests.compat import data, databases
from tests.compat.cases import each_database

HOOK = "0b0e6c1e-52a1-5a0c-9d53-0c6a6f1d7f11"
QUEUED = f"\non_failure was queued as {HOOK}"
RUNNING = "its handler is still running in Zoë:1:a"
GAP = "waits for version 2 of k, since 2025-01-01T12:00:00.000+00:00"
SINCE = datetime(2025, 1, 1, 12, tzinfo=UTC)
LOCKED = (
    "another transaction has locked its inbox row: look for a slow handler, a frozen process or a "
    "transaction that stays open"
)
COMMITTED = "the handler ended the consumer's transaction and then failed. It is not retried"
ROWS = [
    ("waiting", "it waits for another worker's attempt at it", "peer", None),
    ("waiting", "its handler is still running", "peer", None),
    ("waiting", "it waits for a running message of its key", "key", None),
    ("ready", "its handler was interrupted", "interrupted", None),
    ("held", "it was identified again, and waits for its turn", "identified_again", None),
    ("waiting", "the process lost its lease during the call", "lease_lost", None),
    ("waiting", LOCKED, "locked", None),
    ("waiting", "no handler takes t; did you mean u?", "no_handler", None),
    ("waiting", "no class reads revision 2 of t", "no_class", None),
    ("waiting", "waits for version 2 of k, since noon", "version", None),
    ("dead", "expired while it waited", "expired", None),
    ("dead", "expired while it waited" + QUEUED, "expired", HOOK),
    ("dead", "cancelled by Zoë" + QUEUED, "cancelled", HOOK),
    ("dead", COMMITTED, "committed", None),
    ("dead", "ValueError: 100%\n  a traceback" + QUEUED, None, HOOK),
    ("waiting", "ValueError: its handler was interrupted", None, None),
    ("sent", "cancelled by Zoë", None, None),
]

pytestmark = [each_database, pytest.mark.soak_cases("mysql", "postgresql")]


def text(database, value):
    return PlainSql(database.store.name, str, None).literal(value)


def insert(database, rows):
    """Add rows with these states and errors."""
    key = "key" if database.flavor in {"sqlite", "postgresql"} else "`key`"
    for number, (state, error) in enumerate(rows):
        due_at = 2**60 // 1000 if state == "waiting" else "null"
        settled_at = 1 if state in {"sent", "dead"} else 0 if key != "key" else "null"
        database.execute(
            f"insert into {{}}postroom_outbox (id, route, lane, state, blocks, due_at, settled_at, "  # noqa: S608
            f"created_at, {key}, type, topic, content_type, payload, error) values ('m{number}', "
            f"'inbox:billing', 0, '{state}', {state == 'held'}, {due_at}, {settled_at}, 1, 'k', "
            f"'t', 't', 'text/plain', '', {text(database, error)})"
        )


async def converted(database):
    await database.store.migrate()
    return await database.store.find(Query(), limit=100)


@pytest.fixture
def old(server):
    with databases.created(server) as database:
        databases.upgrade(database, 9)
        yield database


async def test_each_text_gets_its_reason_and_stays_for_people(old, monkeypatch):
    monkeypatch.setattr(waits, "_ROWS_PER_STEP", 4)
    insert(old, [row[:2] for row in ROWS])

    async with data.opened(old.store):
        rows = await converted(old)

    assert [(row.state, row.error, row.wait_reason, row.wait_detail) for row in rows] == ROWS
    assert not any(row.replayed for row in rows)


async def test_the_replay_mark_leaves_the_error(old):
    mark = "[postroom-replay]"
    insert(old, [("ready", mark), ("held", mark), ("dead", f"{mark} expired while it waited")])

    async with data.opened(old.store):
        rows = await converted(old)

    assert [(row.replayed, row.error, row.wait_reason) for row in rows] == [
        (True, None, None),
        (True, None, None),
        (True, "expired while it waited", "expired"),
    ]


async def test_a_wait_for_a_version_keeps_the_patience_that_it_has_used(old):
    used = " (1.500 s of patience used by 2025-01-01T12:00:02.000+00:00)"
    insert(old, [("waiting", GAP), ("waiting", GAP + used)])

    async with data.opened(old.store):
        rows = await converted(old)

    assert list(map(GapWait.of, rows)) == [
        GapWait(SINCE, timedelta(0), SINCE),
        GapWait(SINCE, timedelta(seconds=1.5), SINCE + timedelta(seconds=2)),
    ]


async def test_a_frozen_worker_loses_its_lanes_and_the_rows_that_it_has_handed_over(old):
    """That worker writes only if the row has its text, or the lane has its epoch."""
    insert(old, [("waiting", RUNNING)])
    old.execute(
        "insert into {}postroom_lane (route, number, epoch, owner) "
        "values ('inbox:billing', 0, 7, 'frozen')"
    )

    async with data.opened(old.store):
        (row,) = await converted(old)
        await old.store.hand_over([HandOver(row, "Zoë:1:a")], lease=timedelta(hours=1))
        (extended,) = await old.store.find(Query(), limit=1)
        with old.begin() as connection:
            count = run(connection, old.store.still_handed_over(HandOver(row, "Zoë:1:a")))

    assert (row.wait_reason, row.wait_detail, count) == ("running", "Zoë:1:a", 1)
    assert RUNNING not in {row.error, extended.error}
    assert old.execute("select epoch from {}postroom_lane") != [(7,)]
