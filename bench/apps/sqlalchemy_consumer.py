"""Postroom's consumer with sync or async SQLAlchemy."""

import asyncio
import time

from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from bench.apps.orm import Effect, async_engine, sync_engine
from bench.apps.workload import Order, Workload
from postroom import AsyncContext, Context, Postroom, message

workload = Workload.from_environment()
is_sync = workload.stack == "sync"
engine = sync_engine(workload) if is_sync else async_engine(workload)
app = Postroom.from_engine(engine, broker=workload.broker)
billing = app.consumer(workload.topic, **workload.options)


def _bill(order: Order, context: Context[Session]) -> None:
    if workload.wait:
        time.sleep(workload.wait)
    context.connection.add(Effect(n=order.cents))


async def _bill_async(order: Order, context: AsyncContext[AsyncSession]) -> None:
    if workload.wait:
        await asyncio.sleep(workload.wait)
    context.connection.add(Effect(n=order.cents))


message(workload.topic, key="order_id")(Order)
billing.on(Order)(_bill if is_sync else _bill_async)
