"""Dead tuples plus one long transaction slow every poll.

Somebody's REPEATABLE READ transaction stays open while fifteen thousand messages are put, sent and
deleted, so that vacuum can remove none of them. A read at the end must touch at most three times
the pages of one at the start.
"""

from collections.abc import Sequence
from functools import partial
from itertools import count

import psycopg
import pytest

from postroom.store.lane import Lane
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.postgresql.low_water_marks import Marks
from tests.stores.explaining import NO_AUTOVACUUM, Seen, buffers, seen
from tests.stores.postgresql.fixtures import lease, sent
from tests.support.postgresql import Sandbox, sandbox
from tests.support.servers import Server
from tests.support.waiting import until
from tests.system.field.conftest import SERVERS

pytestmark = pytest.mark.slow

__all__ = ["seen"]

BATCH, ROUNDS = 500, 30
PUT = """
insert into postroom_outbox (id, lane, key, type, topic, payload)
select gen_random_uuid()::text, n %% 64, 'key-' || n, 't', 't', '\\x00'
from generate_series(1, %s) as n
"""


# Rows that are kept as sent leave the same dead index entries.
@pytest.mark.soak_cases("deleted")
@pytest.mark.parametrize("keep", [False, True], ids=["deleted", "kept"])
@pytest.mark.parametrize("server", SERVERS)
async def test_dead_tuples(server: Server, seen: Seen, *, keep: bool) -> None:
    with sandbox(server.url) as place, psycopg.connect(server.url) as analyst:
        place.query(NO_AUTOVACUUM)
        analyst.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        analyst.execute("select count(*) from pg_class")
        store = PostgresqlStore(server.url, schema=place.schema)
        await store.open()
        lanes = await lease(store)
        # A mark rises at most twice a second, which a fast machine's whole test may not take.
        store._marks = Marks(partial(next, count()))

        for _ in range(ROUNDS):
            await others_are_done(place)
            place.query(PUT, BATCH)
            assert await drained(store, lanes, keep=keep) == BATCH

        touched = [buffers(plan) for plan in seen["read"]]
        await store.close()
    start, end = max(touched[:3]), max(touched[-3:])
    assert end <= 3 * start, touched


async def others_are_done(place: Sandbox) -> None:
    """Wait for the transactions of other tests: until they end no mark can rise."""
    [[ours]] = place.query("select pg_current_xact_id()::text::bigint")
    oldest = "select pg_snapshot_xmin(pg_current_snapshot())::text::bigint"
    await until(lambda: place.query(oldest)[0][0] > ours)


async def drained(store: PostgresqlStore, lanes: Sequence[Lane], *, keep: bool) -> int:
    """Settle everything as sent; return how much it was."""
    count = 0
    while entries := await store.read(lanes, limit=BATCH, per_lane=BATCH, max_bytes=8 << 20):
        count += len(await store.settle(lanes, sent(*entries), keep=keep))
    return count
