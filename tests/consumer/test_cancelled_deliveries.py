"""A cancelled delivery runs again only after a replay, however it comes back."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from postroom import Outbox, Postroom, Query, Settings, events
from postroom._internal.logs import warn_once
from postroom.operations import Operations, Selection
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.hung_handlers import FAST, Hang, busy_workers, running
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("server", SERVERS[:1])
MODES = pytest.mark.parametrize(
    "options", [{"mode": "direct"}, {"mode": "broker"}, {"mode": "direct", "batch": 10}], ids=str
)
PATIENT = timedelta(minutes=1)


@asynccontextmanager
async def shop(server, options):
    async with postgresql_billing("async asyncpg", server) as billing:
        billing.invoke = Hang()
        app = Postroom(Settings(), store=billing.store, brokers={"default": billing.broker})
        yield billing, billing.consumer(**FAST, **options), Operations(app)


async def hang_on_first_order(billing):
    await until(lambda: billing.count(events.Subscribed))
    messages = await billing.publish(OrderPlaced("ann", 0))
    await until(lambda: busy_workers(billing.store))
    return messages[0]


async def check_runs_only_after_replay(billing, consumer, operations):
    await billing.publish(OrderPlaced("ann", 1))
    await until(lambda: ("ann", 1) in billing.effects())
    assert billing.effects() == [("ann", 1)]
    everything = Selection(consumer="billing")
    dead = (await operations.dead_letters(everything, consumers=[consumer])).messages[0]
    assert not (await operations.replay_dead(everything, consumers=[consumer]).preview()).count
    by_id = Selection(consumer="billing", ids=[dead.message.id])
    await operations.replay_dead(by_id, consumers=[consumer]).apply(actor="ann")
    await until(lambda: billing.effects() == [("ann", 1), ("ann", 0)])


@pytest.mark.soak_except("{'mode': 'broker'}")
@MODES
async def test_it_stays_cancelled_when_a_pause_has_redelivered_it(server, options):
    async with (
        shop(server, options) as (billing, consumer, operations),
        running(consumer, billing.broker),
    ):
        message = await hang_on_first_order(billing)
        await operations.pause("billing", actor="ann", consumers=[consumer])
        await until(lambda: billing.count(events.OperatorPaused))
        await operations.resume("billing", actor="ann", consumers=[consumer])
        await until(lambda: billing.count(events.Subscribed) == 2)

        result = await operations.cancel(message.id, actor="ann", timeout=PATIENT)

        assert result.outcome == "cancelled"
        await check_runs_only_after_replay(billing, consumer, operations)


@pytest.mark.soak_except("{'mode': 'direct'}")
@MODES
async def test_a_duplicate_of_a_cancelled_message_runs_only_after_a_replay(server, options):
    async with shop(server, options) as (billing, consumer, operations):
        async with running(consumer, billing.broker):
            message = await hang_on_first_order(billing)
            result = await operations.cancel(message.id, actor="ann", timeout=PATIENT)
        await billing.publish(message)

        assert result.outcome == "cancelled"
        async with running(consumer, billing.broker):
            await check_runs_only_after_replay(billing, consumer, operations)


@pytest.mark.soak
@MODES
async def test_it_stays_cancelled_when_its_worker_ends_before_it_has_answered(server, options):
    async with shop(server, options) as (billing, consumer, operations):
        worker = asyncio.create_task(consumer.run(billing.broker, asyncio.Event()))
        message = await hang_on_first_order(billing)
        await operations.cancel(message.id, actor="ann", timeout=timedelta(0))
        worker.cancel()
        await asyncio.wait([worker])

        async with running(consumer, billing.broker):
            await check_runs_only_after_replay(billing, consumer, operations)


async def test_the_stores_own_replay_ends_the_cancellation(server):
    async with (
        shop(server, {"mode": "direct"}) as (billing, consumer, operations),
        running(consumer, billing.broker),
    ):
        message = await hang_on_first_order(billing)
        await operations.cancel(message.id, actor="ann", timeout=PATIENT)
        await until(lambda: billing.count(events.DeadLettered))
        billing.invoke.release.set()

        await billing.store.replay(Query(), limit=1, actor="ann", dry_run=True)
        assert await billing.store.cancellations("billing")
        await billing.store.replay(Query(), limit=1, actor="ann", dry_run=False)

        await until(lambda: billing.effects() == [("ann", 0)])


async def test_the_brokers_own_replay_gets_a_warning(server, caplog):
    warn_once.cache_clear()
    async with (
        shop(server, {"mode": "broker"}) as (billing, consumer, operations),
        running(consumer, billing.broker),
    ):
        message = await hang_on_first_order(billing)
        await operations.cancel(message.id, actor="ann", timeout=PATIENT)
        await until(lambda: billing.broker.replay_dead("billing"))
        await until(lambda: billing.count(events.DeadLettered) == 2)

        assert "use `postroom dead replay`" in caplog.text
        assert billing.effects() == []


async def test_it_can_be_cancelled_before_the_relay_has_published_it(server):
    async with shop(server, {"mode": "direct"}) as (billing, consumer, operations):
        async with billing.begin() as connection:
            (message,) = await Outbox(billing.store).put(connection, OrderPlaced("ann", 0))

        billing.invoke.release.set()
        named = {"consumer": "billing", "consumers": [consumer]}
        result = await operations.cancel(message.id, actor="ann", **named)
        await billing.publish(message)

        assert result.outcome == "cancelled"
        async with running(consumer, billing.broker):
            await check_runs_only_after_replay(billing, consumer, operations)
