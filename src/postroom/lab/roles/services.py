"""Two services in a row, with default settings: a consumer that puts follow-ups, and its ledger."""

import asyncio
import time
from pathlib import Path
from typing import Any

from postroom._internal.tasks import task_group
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.consumer import AsyncContext, Consumer, Context, ParkGaps
from postroom.lab import shop
from postroom.lab.async_helpers import connected
from postroom.lab.environment import Environment
from postroom.lab.faults.kill_points import Trigger
from postroom.lab.journal import Journal
from postroom.lab.roles.config import ProcessConfig
from postroom.lab.roles.lifecycle import make_broker, stop_on_sigterm
from postroom.relay import Relay

_POLL_INTERVAL = 0.05


def ledger_of(consumer: str) -> str:
    """Return the name of the service, and its database, that receives a consumer's follow-ups."""
    return f"{consumer}_ledger"


def hold_file(env: Environment) -> Path:
    """Return the file whose existence makes the services' handlers wait."""
    return env.root / "hold"


async def run_service(config: ProcessConfig, journal: Journal, _: Trigger) -> None:
    """Handle orders and relay a follow-up for each, until SIGTERM."""
    stop = stop_on_sigterm()
    database = config.env.effects(config.consumer)
    hold = hold_file(config.env)

    async def handle_async(order: shop.OrderPlaced, context: AsyncContext[Any]) -> None:
        while hold.exists():  # noqa: ASYNC110 - another process removes it
            await asyncio.sleep(_POLL_INTERVAL)
        await access.write_async(context.connection, shop.effect(order, context.message.id))
        await context.put(order, topic=shop.TOPIC)

    def handle(order: shop.OrderPlaced, context: Context[Any]) -> None:
        while hold.exists():
            time.sleep(_POLL_INTERVAL)
        access.write(context.connection, shop.effect(order, context.message.id))
        context.put(order, topic=shop.TOPIC)

    async with (
        connected(database.store(timeout=None)) as store,
        connected(make_broker(config)) as orders,
        connected(_follow_up_broker(config)) as follow_ups,
        database.handler_client() as access,
        task_group() as group,
    ):
        consumer = Consumer(
            config.consumer,
            begin=access.begin,
            store=store,
            mode=config.mode,
            versions=ParkGaps() if config.park_gaps else None,
            on_failover=config.on_failover,
            routes=shop.routes(config.env.broker.topic),
            observers=(journal.observe,),
        )
        consumer.on(shop.OrderPlaced)(handle_async if access.is_async else handle)
        group.create_task(consumer.run(orders, stop))
        group.create_task(Relay(store, follow_ups, observers=(journal.observe,)).run(stop))
        journal.write("ready", client=access.client)


async def run_ledger(config: ProcessConfig, journal: Journal, _: Trigger) -> None:
    """Write an effect for each follow-up of a consumer, until SIGTERM."""
    stop = stop_on_sigterm()
    database = config.env.effects(ledger_of(config.consumer))

    def handle(order: shop.OrderPlaced, context: Context[Any]) -> None:
        order_id = context.message.headers["causation-id"]
        access.write(context.connection, shop.effect(order, order_id))

    async with (
        connected(database.store(timeout=None)) as store,
        connected(_follow_up_broker(config)) as broker,
        database.handler_client() as access,
    ):
        await store.migrate()
        shop.create_effect_tables(database)
        consumer = Consumer("ledger", begin=access.begin, store=store, observers=(journal.observe,))
        consumer.on(shop.OrderPlaced)(handle)
        journal.write("ready")
        await consumer.run(broker, stop)


def _follow_up_broker(config: ProcessConfig) -> EmbeddedBroker:
    return EmbeddedBroker(config.env.file(f"{config.consumer}_follow_ups"))
