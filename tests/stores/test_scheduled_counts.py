"""A monitor does not read every scheduled row each time."""

import pytest

from postroom.message import State
from tests.stores.explaining import seen
from tests.stores.mysql.fixtures import BOTH, script, stage_on
from tests.support import mysql_plans as mysql
from tests.support.mysql import database
from tests.support.postgresql_plans import LATER, rows, rows_read

__all__ = ["seen"]


async def test_a_large_count_is_reused_but_an_overdue_row_is_seen_at_once(sandbox, seen):
    store = await sandbox.store()
    await sandbox.sql(rows(10_000, state="scheduled", due=LATER))
    await store.quick_stats()
    await sandbox.sql(rows(1, state="scheduled", due=1))
    seen.clear()

    reused = await store.quick_stats()

    assert sum(rows_read(*plans) for plans in seen.values()) < 100
    assert reused.counts == {"default": {State.SCHEDULED: 10_000}}
    assert "default" in reused.due_since
    assert (await store.stats()).counts == {"default": {State.SCHEDULED: 10_001}}
    sandbox.clock.advance(10)
    assert (await store.quick_stats()).counts == {"default": {State.SCHEDULED: 10_001}}


@pytest.mark.soak
@pytest.mark.parametrize("server", BOTH)
async def test_mysql_reads_no_scheduled_rows_for_a_reused_count(server):
    with database(server.url) as url:
        async with stage_on(url, connections=1, timeouts=None) as stage:
            store = stage.store
            await store.migrate()
            script(
                url,
                "insert into postroom_outbox (id, lane, type, topic, payload, state, due_at) "  # noqa: S608
                f"select n, mod(n, 64), '', '', '', 'scheduled', {LATER} from {mysql.NUMBERS}",
            )
            await store.quick_stats()
            before = await mysql.rows_read(store)

            stats = await store.quick_stats()

            assert await mysql.rows_read(store) - before < 2_000
            assert stats.counts == {"default": {State.SCHEDULED: 10_000}}
