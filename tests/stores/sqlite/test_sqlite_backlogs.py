"""A relay's cycle costs the same whatever the backlog, counted in statements and VM steps."""

import sqlite3
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

import pytest

from postroom.store.outcome import Sent, Settled
from postroom.stores.sql.queries import load_queries
from postroom.stores.sqlite import SqliteStore

SECOND = timedelta(seconds=1)
LATER = 4_000_000_000_000_000
SMALL, LARGE = 1_500, 6_000

BACKLOGS = {
    # The lane, state, blocks, due_at and key of row n.
    "scheduled": f"n % 64, 'scheduled', 0, {LATER} + n, null",
    "waiting": f"n % 64, 'waiting', 1, {LATER} + n, 'key-' || n",
    "scheduled-and-one-due": f"0, 'scheduled', 0, case n when 1 then 1 else {LATER} end, null",
    "held-behind-a-retry": (
        f"1, case n when 1 then 'waiting' else 'held' end, 1, case n when 1 then {LATER} end, 'hot'"
    ),
    "held-behind-a-sent-head": "0, case n when 1 then 'ready' else 'held' end, n > 1, null, 'hot'",
    "held-behind-a-chunk": (
        "0, case when n <= 500 then 'ready' else 'held' end, n > 500, null, 'hot'"
    ),
    "held-without-a-head": "1, 'held', 1, null, 'hot'",
    "held-in-many-keys": "1, 'held', 1, null, 'key-' || n",
    "held-behind-other-keys": (
        "1, case when n < :rows then 'ready' else 'held' end, n = :rows, null, 'key-' || n"
    ),
    "parked": "n % 64, 'dead', 1, null, 'key-' || n",
}


class Cost(NamedTuple):
    statements: int
    steps: int


def fill(connection: sqlite3.Connection, columns: str, rows: int) -> None:
    connection.execute(
        f"""with recursive numbers (n) as (select 1 union all select n + 1 from numbers limit :rows)
        insert into postroom_outbox
            (lane, state, blocks, due_at, key, id, route, created_at, type, topic, content_type,
             payload)
        select {columns}, hex(randomblob(16)), 'default', 1, 't', 't', 'x', x'00' from numbers""",  # noqa: S608
        {"rows": rows},
    )


async def cost(path: Path, columns: str, rows: int, *, analyzed: bool = False) -> Cost:
    """Return the cost of reading and settling one row of lane 0, and of a sweep."""
    store = SqliteStore(path)
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.executescript(store.schema())
        if analyzed:
            fill(connection, columns, 2)
            connection.executescript("analyze; delete from postroom_outbox")
        fill(connection, columns, rows)
        fill(connection, "0, 'ready', 0, null, 'other'", 1)
    statements: list[str] = []
    steps: list[None] = []

    def count(session) -> None:
        session.connection.set_trace_callback(statements.append)
        session.connection.set_progress_handler(lambda: steps.append(None), 1)

    await store.open()
    try:
        lanes = (
            await store.lease(
                "relay", routes={"default": True}, lease=60 * SECOND, renewal=5 * SECOND
            )
        ).lanes
        first = [lane for lane in lanes if lane.number == 0]
        await store._file.run(count)
        (entry,) = await store.read(first, limit=1, per_lane=1, max_bytes=1)
        assert await store.settle(lanes, [Settled(entry, Sent())], keep=False) == {entry.seq}
        await store.sweep(lanes, limit=100, orphans=True)
        return Cost(len(statements), len(steps))
    finally:
        await store.close()


@pytest.mark.parametrize("analyzed", [False, True], ids=["no statistics", "stale statistics"])
@pytest.mark.parametrize("backlog", BACKLOGS)
async def test_the_cost_does_not_grow_with_the_backlog(
    tmp_path: Path, backlog: str, analyzed: bool
) -> None:
    if analyzed and sqlite3.sqlite_version_info < (3, 40):
        pytest.skip("a documented limit: an old SQLite scans a table that it takes to be small")

    small = await cost(tmp_path / "small.db", BACKLOGS[backlog], SMALL, analyzed=analyzed)
    large = await cost(tmp_path / "large.db", BACKLOGS[backlog], LARGE, analyzed=analyzed)

    assert large.statements <= small.statements < 600
    assert small.steps < 200_000
    assert large.steps <= small.steps * 1.05


@pytest.mark.parametrize(
    "name",
    ["end-of-outbox", "first-seq", "highest-outbox", "last-seq-before", "reserve-seqs"],
)
def test_the_first_and_last_seq_need_no_scan_with_stale_statistics(tmp_path, name):
    query = load_queries("postroom.stores.sqlite", "postroom_")[name]
    steps = []
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        connection.executescript(SqliteStore(tmp_path / "unused.db").schema())
        fill(connection, BACKLOGS["scheduled"], 2)
        connection.execute("analyze")
        fill(connection, BACKLOGS["scheduled"], SMALL)
        connection.set_progress_handler(lambda: steps.append(None), 1)

        connection.execute(query, {"before_seq": SMALL, "count": 1}).fetchall()

    assert 0 < len(steps) < 100
