"""Pruning stands in nobody's way."""

import asyncio
from datetime import UTC, datetime

from postroom.stores.actions import Cutoffs
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.sql import retention
from postroom.stores.sql.retention import Progress
from tests.stores.postgresql.fixtures import StoreFixture, ids, lease, message, put, sent

FILL = """
insert into postroom_outbox (id, lane, type, topic, payload, state, settled_at)
select 'old-' || n, n % 64, 't', 't', '', 'sent', n from generate_series(1, 2000) as n
"""


async def test_a_prune_in_the_middle_blocks_no_put_and_no_relay(sandbox: StoreFixture) -> None:
    store = await sandbox.store(timed=False)
    lanes = await lease(store)
    await sandbox.sql(FILL)
    await sandbox.put(message("before"))
    deleted, end = asyncio.Event(), asyncio.Event()

    async def slowly(tx: Transaction) -> Progress:
        cutoffs = Cutoffs(sent_before=datetime.now(UTC), inbox_before=None, actor="ada")
        progress = await retention.step(tx, store._dialect, cutoffs, Progress(), 500)
        deleted.set()
        await end.wait()
        return progress

    pruned = asyncio.ensure_future(store._database.write(slowly))
    await deleted.wait()
    async with sandbox.connected() as writer, writer.transaction():
        await writer.execute("set local lock_timeout = '1ms'")
        await put(writer, store, message("during"))
    entries = await sandbox.look(store, lanes)
    settled = await store.settle(lanes, sent(*entries), keep=True)
    end.set()

    assert ids(entries) == ["before", "during"]
    assert len(settled) == 2
    assert (await pruned).sent == 500
