"""Fill PostgreSQL's tables, and inspect what a read covers."""

from postroom.store.lane import Lane, lane_of
from postroom.stores.postgresql import PostgresqlStore
from tests.stores.explaining import nodes
from tests.stores.postgresql.fixtures import Plant, StoreFixture, ids

FILL = """
insert into postroom_outbox
    (id, lane, key, type, topic, payload, state, settled_at, due_at, blocks, expires_at)
select gen_random_uuid()::text, {lane}, {key}, 't', 't', '\\x00', '{state}', {settled}, {due},
    {blocks}, {expires}
from generate_series(1, {count}) as n
"""
LATER = 4_000_000_000_000_000


def rows_read(*plans):
    return sum(
        (node["Actual Rows"] + node.get("Rows Removed by Filter", 0)) * node["Actual Loops"]
        for plan in plans
        for node in nodes(plan)
        if node.get("Relation Name") == "postroom_outbox" and "Scan" in node["Node Type"]
    )


AT_ONCE: Plant = ("own-transaction", "cast(cast(pg_current_xact_id() as text) as bigint)", "0")
"""Raises the mark without waiting for older transactions."""


async def lost(sandbox: StoreFixture, store: PostgresqlStore, lanes: list[Lane]) -> list[str]:
    """Return the ids of ready rows that reads do not see."""
    seen = ids(await sandbox.look(store, lanes))
    rows = await sandbox.sql("select id from postroom_outbox where state = 'ready' order by seq")
    return [row["id"] for row in rows if row["id"] not in seen]


def mark(store: PostgresqlStore, lanes: list[Lane]) -> int:
    """Return how high the mark of the lane of key `k` is."""
    (known,) = store._marks.of(lane for lane in lanes if lane.number == lane_of("k", ""))
    return known.place


def rows(count: int, **given: object) -> str:
    """Return the statement that adds that many rows."""
    defaults: dict[str, object] = {
        "lane": "n % 64",
        "key": "'key-' || n",
        "state": "sent",
        "settled": "null",
        "due": "null",
        "blocks": "false",
        "expires": "null",
    }
    return FILL.format(**(defaults | given), count=count)
