"""The shipping and billing consumers: write one effect per order, in the inbox transaction."""

import asyncio
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from postroom.consumer import AsyncContext, Consumer, Context
from postroom.lab import shop
from postroom.lab.databases.base import Hands
from postroom.lab.faults import planted_bugs
from postroom.lab.faults.kill_points import Trap
from postroom.lab.journal import Journal
from postroom.lab.roles.config import Brief
from postroom.lab.roles.lifecycle import PROBE, open_broker, opened, stop_on_sigterm
from postroom.retry import Backoff, RetryPolicy


def run(brief: Brief, journal: Journal, trap: Trap) -> None:
    """Consume until SIGTERM."""
    asyncio.run(_run(brief, journal, trap))


async def _run(brief: Brief, journal: Journal, trap: Trap) -> None:
    stop = stop_on_sigterm()
    store = planted_bugs.inbox(brief)
    if not await opened(store, stop):
        return
    broker = open_broker(brief)
    await broker.open()
    async with brief.places.effects(brief.consumer).hands() as hands:
        consumer = Consumer(
            brief.consumer,
            begin=hands.begin,
            store=store,
            mode=brief.mode,
            routes=shop.routes(brief.places.broker.topic),
            retry=_retries(brief),
            starts=brief.starts,
            probe=PROBE,
            lease=timedelta(seconds=brief.lease),
            observers=(journal.observe, trap.observe),
        )
        consumer.on(shop.OrderPlaced)(_handler(brief, hands))
        journal.write("ready", client=hands.client)
        try:
            await consumer.run(broker, stop)
        finally:
            await broker.close()
            await store.close()


def _handler(brief: Brief, hands: Hands) -> Callable[[Any, Any], Any]:
    async def take_async(order: shop.OrderPlaced, context: AsyncContext[Any]) -> None:
        await hands.write(context.connection, shop.effect(order, context.message.id))
        _read(order, context.attempt or 1)
        if brief.pause:
            await asyncio.sleep(brief.pause)

    def take(order: shop.OrderPlaced, context: Context[Any]) -> None:
        hands.write(context.connection, shop.effect(order, context.message.id))
        _read(order, context.attempt or 1)
        if brief.pause:
            time.sleep(brief.pause)

    return take_async if hands.awaits else take


def _read(order: shop.OrderPlaced, look: int) -> None:
    if not shop.readable(order, look):
        raise ValueError("the order is unreadable")


def _retries(brief: Brief) -> RetryPolicy:
    backoff = Backoff(initial=timedelta(milliseconds=200), maximum=timedelta(seconds=1), jitter=0.2)
    return RetryPolicy(max_attempts=brief.attempts, backoff=backoff)
