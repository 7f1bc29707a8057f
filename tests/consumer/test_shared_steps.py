"""Calls that end together share the transaction that records them."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from postroom import Query
from postroom.consumer.attempts.calls import Calls
from postroom.consumer.handlers import Handlers
from postroom.consumer.transactions.shared_steps import SharedStep
from tests.consumer.conftest import OrderPlaced
from tests.support.stored_messages import orders
from tests.support.without_inbox import billing  # noqa: F401 - a fixture


@pytest.mark.soak_except("billing0")
@pytest.mark.parametrize("obstacle", [None, "duplicate", "equal ids", "lost lane"])
async def test_each_call_is_made_and_recorded_once(billing, monkeypatch, obstacle):  # noqa: F811
    ids, outcomes, recorded = [], [], []
    together = asyncio.Barrier(4)
    record_together = Calls._record_together

    async def observed(calls, rows):
        last = rows[-1]
        if obstacle == "duplicate":
            await record_together(calls, rows[:1])
        elif obstacle == "equal ids":
            rows = [*rows, last]
        elif obstacle == "lost lane":
            rows = [*rows[:-1], replace(last, lane=replace(last.lane, epoch=last.lane.epoch - 1))]
        outcomes.append(await record_together(calls, rows))
        asked = ["unknown", last.entry.message.id]
        recorded.append(await billing.store.count_marked(consumer.name, asked))
        return outcomes[-1]

    async def call(_order, context):
        ids.append(context.message.id)
        await together.wait()

    monkeypatch.setattr(Calls, "_record_together", observed)
    consumer = replace(billing.consumer(mode="store-first", concurrency=4), handlers=Handlers())
    consumer.on(OrderPlaced, transaction=False)(call)
    await billing.publish(*orders(4, keys=4))

    await billing.consume(consumer, until=lambda: recorded)

    assert outcomes == recorded == [obstacle is None]
    assert len(ids) == len(set(ids)) == 4
    assert not await billing.store.unmarked(consumer.name, ids)
    assert not await billing.store.find(Query(), limit=9)


def start(step, item, linger=0):
    alone = partial(asyncio.sleep, 0, "alone")
    return asyncio.create_task(step.run(item, success="shared", alone=alone, linger=linger))


@pytest.mark.parametrize("turns", [1, 2], ids=["before the step", "during the step"])
@pytest.mark.parametrize(("cancelled", "expected"), [(0, "alone"), (1, "shared")])
async def test_a_cancellation_does_not_reach_the_rest_of_the_group(turns, cancelled, expected):
    released = asyncio.Event()
    step = SharedStep(lambda _items: released.wait())
    tasks = [start(step, item) for item in range(3)]
    for _ in range(turns):
        await asyncio.sleep(0)

    tasks.pop(cancelled).cancel()
    released.set()

    assert await asyncio.gather(*tasks) == [expected, expected]
    assert await start(step, 3) == "alone"


async def test_a_stuck_group_does_not_stop_later_items():
    released = asyncio.Event()
    step = SharedStep(lambda _items: released.wait())
    stuck = [start(step, item) for item in range(2)]
    await asyncio.sleep(0)

    assert await start(step, 2) == "alone"
    released.set()
    assert await asyncio.gather(*stuck) == ["shared", "shared"]


async def test_an_item_that_must_not_wait_starts_its_group():
    step = SharedStep(lambda _items: asyncio.sleep(0, result=True))

    tasks = [start(step, 0, linger=3600), start(step, 1)]

    assert await asyncio.gather(*tasks) == ["shared", "shared"]
