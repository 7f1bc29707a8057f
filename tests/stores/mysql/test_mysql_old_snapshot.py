"""Beside a snapshot that stops purge, a read skips no ready row and looks up few sent ones."""

import pytest

from postroom.message import State
from postroom.store import Query
from postroom.store.lane import lane_of
from postroom.store.statement import Statement
from postroom.testing.conformance.stage import ALL, dead, message, retry, sent
from tests.stores.mysql.fixtures import BOTH, script, stage_on, transaction
from tests.support.mysql import query

ROWS = 6_400


def sql(text):
    return Statement(text, [{}], steps=lambda executor: executor.change(text, {}))


@pytest.fixture(params=BOTH)
async def stage(request, empty_tables):
    url = empty_tables(request.param)
    async with stage_on(url, connections=1) as stage, transaction(url) as batch_job:
        await batch_job(sql("select * from postroom_audit"))
        await batch_job(stage.store.mark("batch job", "1"))
        yield stage


async def ready(stage, lanes):
    return [entry.message.id for entry in await stage.read(lanes)]


async def test_a_put_is_polled_and_read_only_after_its_commit(stage):
    lanes = await stage.lease()

    async with transaction(stage.hooks.url) as run:
        await run(stage.insert(message("late", key="k")))
        await stage.put(message("early", key="k"))
        assert await stage.send_all(lanes) == ["early"]
        before = await stage.store._poll()

    assert await stage.store._poll() - before
    assert await stage.send_all(lanes) == ["late"]


async def test_an_uncommitted_put_hides_no_later_row_of_its_lane_from_the_poll(stage):
    await stage.lease()

    async with transaction(stage.hooks.url) as run:
        await run(stage.insert(message("open", key="k")))
        async with transaction(stage.hooks.url) as other:
            await other(stage.insert(message("late", key="k")))
            await stage.put(message("highest"), route="other")
            before = await stage.store._poll()

        assert await stage.store._poll() - before


async def test_a_put_in_a_savepoint_is_read_unless_it_is_rolled_back(stage):
    lanes = await stage.lease()

    async with transaction(stage.hooks.url) as run:
        await run(sql("savepoint outer_block"))
        await run(stage.insert(message("kept", key="k")))
        await run(sql("savepoint inner_block"))
        await run(stage.insert(message("undone", key="k")))
        assert await ready(stage, lanes) == []
        await run(sql("rollback to savepoint inner_block"))

    assert await stage.send_all(lanes) == ["kept"]


async def test_a_prepared_put_is_read_after_its_commit(stage):
    lanes = await stage.lease()
    name = repr(stage.hooks.url[-12:])

    async with transaction(stage.hooks.url, autocommit=True) as run:
        await run(sql(f"xa start {name}"))
        await run(stage.insert(message("prepared", key="k")))
        await run(sql(f"xa end {name}"))
        await run(sql(f"xa prepare {name}"))
        try:
            await stage.put(message("early", key="k"))
            meanwhile = await stage.send_all(lanes)
        finally:
            await run(sql(f"xa commit {name}"))

    assert (meanwhile, await stage.send_all(lanes)) == (["early"], ["prepared"])


async def test_an_uncommitted_delete_lets_no_row_pass_its_predecessor(stage):
    lanes = await stage.lease()
    await stage.put(message("first", key="k"))

    async with transaction(stage.hooks.url) as run:
        await run(sql("delete from postroom_outbox where id = 'first' and route = 'default'"))
        before = await stage.store._poll()
        await stage.put(message("second", key="k"))
        assert await ready(stage, lanes) == ["first", "second"]
        await run(sql("rollback"))

    assert await stage.store._poll() - before
    assert await stage.send_all(lanes) == ["first", "second"]


async def test_rows_that_become_ready_again_keep_their_place(stage):
    lanes = await stage.lease()
    await stage.put(*(message(one, key="k") for one in ("retried", "replayed", "edited", "sent")))
    retried, replayed, *rest = await stage.read(lanes)
    await stage.settle(lanes, retry(retried), dead(replayed, blocks=True), *map(sent, rest))
    assert await ready(stage, lanes) == []

    stage.clock.advance(2)
    await stage.store.sweep(lanes, limit=ALL, orphans=False)
    await stage.replay(Query(states=[State.DEAD]))
    script(
        stage.hooks.url,
        "update postroom_outbox set state = 'ready', settled_at = 0 where id = 'edited'",
    )
    await stage.put(message("new", key="k"))

    assert await stage.send_all(lanes) == ["retried", "replayed", "edited", "new"]


async def test_the_next_query_of_the_connection_sees_no_uncommitted_row(stage):
    lanes = await stage.lease()
    count = "select count(*) from postroom_outbox"

    async with transaction(stage.hooks.url) as run:
        await run(stage.insert(message("open"), route="other"))
        await stage.read(lanes)

        assert await stage.store._pool.run(None, lambda tx: tx.fetch(count, {})) == [(0,)]


@pytest.mark.soak
async def test_only_the_sent_rows_of_a_lane_with_work_are_looked_up(stage):
    url, lanes = stage.hooks.url, await stage.lease()
    rows = ",".join(f"('{n}', {n % 64}, '', '', '')" for n in range(ROWS))
    script(
        url,
        f"insert into postroom_outbox (id, lane, type, topic, payload) values {rows};"
        "update postroom_outbox set state = 'sent', settled_at = 1",
    )
    key = next(key for key in map(str, range(ROWS)) if lane_of(key, "") == 20)
    await stage.put(message("new", key=key))

    async def pages():
        before = page_reads(url)
        await stage.store._poll()
        assert await ready(stage, lanes) == ["new"]
        return page_reads(url) - before

    # The counter includes other sessions, so one low count suffices.
    for _ in range(200):
        if await pages() < ROWS // 4:
            return
    pytest.fail("each poll and read looked up the sent rows of other lanes")


def page_reads(url):
    ((_, count),) = query(url, "show global status like 'Innodb_buffer_pool_read_requests'")
    return int(count)
