"""Relays and pruners on MySQL cause no deadlock or lock timeout in producers."""

import asyncio
from datetime import UTC, datetime, timedelta
from itertools import count
from uuid import uuid4

import pytest

from postroom.stores.mysql import MysqlStore
from postroom.testing.conformance.stage import message, retry, sent
from tests.stores.mysql.fixtures import BOTH, script, stage_on, transaction
from tests.support.mysql import database

SECONDS = 30


@pytest.mark.soak
@pytest.mark.parametrize("server", BOTH)
async def test_no_producer_waits_for_a_relay_or_a_pruner(server):
    put, published, stop = set(), set(), asyncio.Event()
    soon = timedelta(milliseconds=50)

    async def produce(stage, url):
        for number in count():
            if stop.is_set():
                return
            later = datetime.now(UTC) + soon if number % 5 == 0 else None
            batch = [message(uuid4().hex, f"k{number % 7}", deliver_at=later) for _ in range(3)]
            async with transaction(url, init_command="set innodb_lock_wait_timeout = 1") as run:
                await run(stage.insert(*batch))
                await run(stage.store.mark("shipping", batch[0].id, key="k"))
            put.update(one.id for one in batch)

    async def relay(url, name):
        async with stage_on(url, clock=None, timeouts=None) as stage:
            while not (stop.is_set() and put <= published):
                lanes = await stage.lease(name)
                await stage.store.sweep(lanes, limit=500, orphans=True)
                entries = await stage.read(lanes, limit=500)
                await stage.store.hold(lanes, [entry for entry in entries if entry.behind])
                free = [entry for entry in entries if not entry.behind]
                failing = [entry for entry in free if entry.seq % 50 == 0 and not entry.attempts]
                going = [entry for entry in free if entry not in failing]
                outcomes = [*map(sent, going), *(retry(entry, soon) for entry in failing)]
                await stage.settle(lanes, *outcomes, keep=name != "relay-0")
                published.update(entry.message.id for entry in going)
                await stage.store.wait(soon)

    async def prune(stage):
        pruned = 0
        while not stop.is_set():
            now = await stage.store.now()
            counts = await stage.store.prune(
                sent_before=now, inbox_before=now, limit=100, actor="", dry_run=False
            )
            pruned += min(counts)
            await stage.store.wait(soon)
        return pruned

    with database(server.url) as url:
        script(url, MysqlStore(url).schema())
        async with stage_on(url, clock=None, timeouts=None) as stage, asyncio.TaskGroup() as tasks:
            producers = [tasks.create_task(produce(stage, url)) for _ in range(8)]
            relays = [tasks.create_task(relay(url, f"relay-{n}")) for n in range(4)]
            pruners = [tasks.create_task(prune(stage)) for _ in range(2)]
            await asyncio.wait(producers, timeout=SECONDS)
            stop.set()
            await asyncio.wait([*producers, *relays, *pruners])

    assert len(published) > 1_000
    assert sum(one.result() for one in pruners) > 100
