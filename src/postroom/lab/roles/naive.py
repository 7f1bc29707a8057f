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
from postroom.lab.databases.base import Till
from postroom.lab.errors import Unusable
from postroom.lab.journal import Journal
from postroom.lab.roles.config import Brief
from postroom.lab.roles.lifecycle import stop_on_sigterm
from postroom.message import Message

_PATIENCE = 0.4
"""The publish timeout, as a fraction of the lease."""
_PAUSE = 0.05
_PREFETCH = 16


async def naive_orders(brief: Brief, journal: Journal, broker: Broker) -> None:
    """Write orders; publish half of them after the commit and half before it."""
    stop = stop_on_sigterm()
    chance = random.Random(brief.seed)  # noqa: S311
    till = brief.places.till(brief.number)
    journal.write("ready")
    with closing(till):
        while not stop.is_set():
            began = time.monotonic()
            try:
                await _order(till, brief, broker, chance)
            except Unusable as error:
                journal.write("refused", error=str(error))
                await asyncio.sleep(_PAUSE)
            rest = 1 / brief.per_second - (time.monotonic() - began)
            await asyncio.sleep(max(0.0, rest))
    journal.write("done")


async def _order(till: Till, brief: Brief, broker: Broker, chance: random.Random) -> None:
    name = shop.customer(chance.randrange(brief.customers))
    first = chance.random() < 0.5
    fails = chance.random() < 0.1
    try:
        till.begin()
        n = shop.next_number(till, name)
        order = shop.OrderPlaced(customer=name, n=n, amount=chance.randrange(100, 10_000))
        sent = encode(order, topic=brief.places.broker.topic)
        shop.write_order(till, order, sent)
        if first:
            await _announce(brief, broker, sent)
        if fails:
            return
        till.commit()
        if not first:
            await _announce(brief, broker, sent)
    finally:
        till.rollback()


async def _announce(brief: Brief, broker: Broker, sent: Message) -> None:
    """Publish and ignore the result."""
    patience = timedelta(seconds=brief.places.broker.lease * _PATIENCE)
    await broker.publish([sent], timeout=patience)


async def naive_consumer(brief: Brief, journal: Journal, broker: Broker) -> None:
    """Write one effect for each delivery, then acknowledge."""
    stop = stop_on_sigterm()
    till = brief.places.effects(brief.consumer).till(brief.number)
    work = asyncio.create_task(_consume_on(till, brief, journal, broker))
    journal.write("ready")
    await stop.wait()
    work.cancel()
    await asyncio.gather(work, return_exceptions=True)
    till.close()
    journal.write("done")


async def _consume_on(till: Till, brief: Brief, journal: Journal, broker: Broker) -> None:
    while True:
        try:
            await _consume(till, brief, broker)
        except (PostroomError, Unusable) as error:
            journal.write("refused", error=str(error))
            await asyncio.sleep(_PAUSE)


async def _consume(till: Till, brief: Brief, broker: Broker) -> None:
    topics = [brief.places.broker.topic]
    subscription = broker.subscribe(topics, group=brief.consumer, prefetch=_PREFETCH)
    async with subscription as deliveries:
        async for delivery in deliveries:
            order = decode(delivery.message, shop.OrderPlaced)
            try:
                till.begin()
                for sql, values in shop.effect(order, delivery.message.id):
                    till.rows(sql, *values)
                till.commit()
            finally:
                till.rollback()
            await delivery.ack()
