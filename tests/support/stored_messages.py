"""Store orders for a consumer, and run its workers."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from postroom.connections import run
from postroom.store import Addressed, inbox_route
from tests.consumer.conftest import OrderPlaced, _message
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.waiting import until

ROUTE = inbox_route("billing")


@pytest.fixture(params=SERVERS[:1])
async def billing(request):
    async with postgresql_billing("async asyncpg", request.param) as billing:
        yield billing


def orders(count, keys):
    return [OrderPlaced(f"key-{number % keys}", number) for number in range(count)]


def write(billing, statement):
    with billing.place.watcher.transaction():
        run(billing.place.watcher, statement)


def store(billing, orders, **changes):
    messages = [replace(_message(order), **changes) for order in orders]
    write(billing, billing.store.insert([Addressed(ROUTE, message) for message in messages]))
    return [message.id for message in messages]


@asynccontextmanager
async def running(billing, consumer=None, **options):
    consumer = consumer or billing.consumer(**{"mode": "direct", "broker": None, **options})
    stop = asyncio.Event()
    task = asyncio.create_task(consumer.run(consumer.broker and billing.broker, stop))
    try:
        yield stop
        stop.set()
        await task
    finally:
        task.cancel()
        await asyncio.wait((task,))


async def drained(billing):
    await until(lambda: not billing.stored())


def assert_in_order(billing, orders):
    expected = sorted((order.customer, order.number) for order in orders)
    assert sorted(billing.effects(), key=lambda effect: effect[0]) == expected


class Gate:
    """Blocks the handlers of these orders, or of all, until it is opened."""

    def __init__(self, billing, *blocked):
        self.started, self._blocked, self._opened = [], blocked, asyncio.Event()
        self.open = self._opened.set
        billing.invoke = self._wait

    async def _wait(self, order, _context):
        self.started.append(order.number)
        if not self._blocked or order.number in self._blocked:
            await self._opened.wait()
