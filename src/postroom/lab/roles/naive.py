"""The baseline without outbox or inbox: save, then publish, and handle every delivery.

It uses the same orders, broker and faults. No transaction spans the database write and the publish,
so a kill between them loses the message, or publishes an order that was never committed.
"""

import asyncio
import random
import time
from contextlib import closing
from datetime import timedelta

from postroom.broker import Broker
from postroom.codecs import decode, encode
from postroom.errors import PostroomError
from postroom.lab import shop
from postroom.lab.databases.base import ShopConnection
from postroom.lab.errors import Unavailable
from postroom.lab.journal import Journal
from postroom.lab.roles.config import ProcessConfig
from postroom.lab.roles.lifecycle import stop_on_sigterm
from postroom.message import Message

_PUBLISH_TIMEOUT = 0.4
"""The publish timeout, as a fraction of the lease."""
_PAUSE = 0.05
_PREFETCH = 16


async def naive_orders(config: ProcessConfig, journal: Journal, broker: Broker) -> None:
    """Write orders; publish half of them after the commit and half before it."""
    stop = stop_on_sigterm()
    rng = random.Random(config.seed)  # noqa: S311
    connection = config.env.connect(config.number)
    journal.write("ready")
    with closing(connection):
        while not stop.is_set():
            began = time.monotonic()
            try:
                await _order(connection, config, broker, rng)
            except Unavailable as error:
                journal.write("refused", error=str(error))
                await asyncio.sleep(_PAUSE)
            rest = 1 / config.per_second - (time.monotonic() - began)
            await asyncio.sleep(max(0.0, rest))
    journal.write("done")


async def _order(
    connection: ShopConnection, config: ProcessConfig, broker: Broker, rng: random.Random
) -> None:
    name = shop.customer(rng.randrange(config.customers))
    first = rng.random() < 0.5
    fails = rng.random() < 0.1
    try:
        connection.begin()
        n = shop.next_number(connection, name)
        order = shop.OrderPlaced(customer=name, n=n, amount=rng.randrange(100, 10_000))
        sent = encode(order, topic=config.env.broker.topic)
        shop.write_order(connection, order, sent)
        if first:
            await _publish(config, broker, sent)
        if fails:
            return
        connection.commit()
        if not first:
            await _publish(config, broker, sent)
    finally:
        connection.rollback()


async def _publish(config: ProcessConfig, broker: Broker, sent: Message) -> None:
    """Publish and ignore the result."""
    timeout = timedelta(seconds=config.env.broker.lease * _PUBLISH_TIMEOUT)
    await broker.publish([sent], timeout=timeout)


async def naive_consumer(config: ProcessConfig, journal: Journal, broker: Broker) -> None:
    """Write one effect for each delivery, then acknowledge."""
    stop = stop_on_sigterm()
    connection = config.env.effects(config.consumer).connect(config.number)
    work = asyncio.create_task(_consume_forever(connection, config, journal, broker))
    journal.write("ready")
    await stop.wait()
    work.cancel()
    await asyncio.gather(work, return_exceptions=True)
    connection.close()
    journal.write("done")


async def _consume_forever(
    connection: ShopConnection, config: ProcessConfig, journal: Journal, broker: Broker
) -> None:
    while True:
        try:
            await _consume(connection, config, broker)
        except (PostroomError, Unavailable) as error:
            journal.write("refused", error=str(error))
            await asyncio.sleep(_PAUSE)


async def _consume(connection: ShopConnection, config: ProcessConfig, broker: Broker) -> None:
    topics = [config.env.broker.topic]
    subscription = broker.subscribe(topics, group=config.consumer, prefetch=_PREFETCH)
    async with subscription as deliveries:
        async for delivery in deliveries:
            order = decode(delivery.message, shop.OrderPlaced)
            try:
                connection.begin()
                for sql, values in shop.effect(order, delivery.message.id):
                    connection.rows(sql, *values)
                connection.commit()
            finally:
                connection.rollback()
            await delivery.ack()
