"""FastStream with a hand-written inbox; it acknowledges after the commit.

Like `postroom run`, it uses uvloop, logs no line per message, and freezes the imported objects.
"""

import asyncio
import gc
from typing import Any
from urllib.parse import urlsplit

import uvloop
from faststream import AckPolicy, FastStream
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker

from bench.apps.orm import Effect, async_engine
from bench.apps.workload import Order, Workload

# ruff: noqa: PLC0415 - a process loads only its own broker's client

_MARK = text("insert into seen values (:id) on conflict do nothing")
_MARK_ALL = text(
    "insert into seen select unnest(cast(:ids as text[])) on conflict do nothing returning id"
)

workload = Workload.from_environment()
sessions = async_sessionmaker(async_engine(workload))
slots = asyncio.Semaphore(workload.concurrency)


async def _bill(order: Order) -> None:
    async with slots, sessions.begin() as session:
        marked = await session.execute(_MARK, {"id": str(order.cents)})
        if not marked.rowcount:
            return
        if workload.wait:
            await asyncio.sleep(workload.wait)
        session.add(Effect(n=order.cents))


async def _bill_all(orders: list[Order]) -> None:
    by_id = {str(order.cents): order for order in orders}
    async with sessions.begin() as session:
        new_ids = await session.scalars(_MARK_ALL, {"ids": list(by_id)})
        session.add_all(Effect(n=by_id[new_id].cents) for new_id in new_ids)


def _rabbitmq() -> Any:
    from faststream.rabbit import Channel, RabbitBroker, RabbitQueue

    broker = RabbitBroker(workload.broker, logger=None)
    subscriber = broker.subscriber(
        RabbitQueue(workload.queue, declare=False),
        channel=Channel(prefetch_count=64),
        ack_policy=AckPolicy.NACK_ON_ERROR,
        no_reply=True,
    )
    subscriber(_bill)
    # It ignores deliveries that arrive before its start has returned, and leaves them open.
    subscriber.running = True
    return broker


def _kafka() -> Any:
    options: dict[str, Any] = {}
    if workload.batch > 1:
        from faststream.kafka import KafkaBroker

        options = {"batch": True, "max_records": workload.batch}
    elif workload.concurrency > 1:
        from faststream.kafka import KafkaBroker

        # Only aiokafka can run one handler per partition. Heartbeats speed up the first rebalance.
        options = {"max_workers": workload.concurrency, "heartbeat_interval_ms": 500}
    else:
        from faststream.confluent import KafkaBroker

    broker = KafkaBroker(urlsplit(workload.broker).netloc, logger=None)
    subscriber = broker.subscriber(
        workload.topic,
        group_id=workload.topic,
        auto_offset_reset="earliest",
        ack_policy=AckPolicy.NACK_ON_ERROR,
        no_reply=True,
        **options,
    )
    subscriber(_bill_all if workload.batch > 1 else _bill)
    return broker


if __name__ == "__main__":
    app = FastStream(_rabbitmq() if workload.broker.startswith("amqp") else _kafka())
    gc.freeze()
    uvloop.run(app.run())
