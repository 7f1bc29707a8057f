"""Old workers meet new message types, during a rollout and after it was taken back."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from postroom import Consumer, Context, RetryPolicy, events
from postroom.broker import Broker
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.message import Message, State, message
from postroom.policies.retry import Backoff
from postroom.store import Query
from tests.support import rabbitmq
from tests.support.servers import needed, rabbitmq_servers
from tests.support.waiting import until
from tests.system.field.conftest import Shop

NEW = 20
TOPIC = "shop.orders"
SOON = RetryPolicy(
    backoff=Backoff(initial=timedelta(milliseconds=50), maximum=timedelta(seconds=0.2))
)


@message("shop.order-placed", topic=TOPIC)
@dataclass
class OrderPlaced:
    """What both workers know; the newer writer adds a field to it."""

    order_id: str


SERVERS = needed(rabbitmq_servers(), "RabbitMQ")


@pytest.fixture(params=[pytest.param(None, id="embedded"), *SERVERS])
async def broker(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Broker]:
    """Return a broker with a queue for `billing`."""
    if request.param is None:
        embedded = EmbeddedBroker(tmp_path / "broker.db")
        await embedded.open()
        yield embedded
        await embedded.close()
        return
    with rabbitmq.sandbox(request.param.url) as place:
        rabbit = RabbitmqBroker(place.url)
        await rabbit.open()
        await rabbit.apply_topology({"billing": [TOPIC]})
        yield rabbit
        await rabbit.close()


async def test_no_message_is_lost_or_given_up_by_an_old_worker(
    small_shop: Shop, broker: Broker
) -> None:
    happened: list[events.Event] = []
    await small_shop.store.open()

    def worker(*, knows_refunds: bool) -> Consumer:
        consumer = Consumer(
            "billing",
            begin=sqlite3_transactions(small_shop.store.path),
            store=small_shop.store,
            retry=SOON,
            lease=timedelta(seconds=3),
            observers=[happened.append],
        )

        @consumer.on(OrderPlaced)
        def bill(order: OrderPlaced, context: Context[sqlite3.Connection]) -> None:
            context.connection.execute("insert into orders values (?)", (order.order_id,))

        if knows_refunds:

            @consumer.on("shop.order-refunded", topic=TOPIC)
            def refund(refund: Any, context: Context[sqlite3.Connection]) -> None:
                context.connection.execute("insert into orders values (?)", (refund.id,))

        return consumer

    async def publish(batch: str) -> set[str]:
        refunds = [_refund(f"{batch}-{n}") for n in range(NEW)]
        order = _order(f"{batch}-order")
        answers = await broker.publish([*refunds, order], timeout=timedelta(seconds=10))
        assert not any(answers)
        return {refund.id for refund in refunds} | {f"{batch}-order"}

    during = await publish("during")
    async with _running(worker(knows_refunds=False), broker):
        async with _running(worker(knows_refunds=True), broker):
            await until(lambda: _acknowledged(happened) >= NEW + 1, within=40)
        after = await publish("after")
        await until(lambda: _acknowledged(happened) >= 2 * (NEW + 1), within=40)
        assert "after-order" in small_shop.orders(), "a field more does not break the old worker"
    async with _running(worker(knows_refunds=True), broker):
        await until(lambda: small_shop.orders() == during | after, within=40)

    assert not await small_shop.store.find(Query(states=[State.DEAD]), limit=1)
    assert not any(isinstance(event, events.DeadLettered) for event in happened)
    await small_shop.store.close()


def _refund(name: str) -> Message:
    return Message(id=name, type="shop.order-refunded", topic=TOPIC, payload=b"{}")


def _order(name: str) -> Message:
    payload = b'{"order_id":"%s","currency":"EUR"}' % name.encode()
    return Message(id=name, type="shop.order-placed", topic=TOPIC, payload=payload)


def _acknowledged(happened: list[events.Event]) -> int:
    done = (event for event in happened if isinstance(event, events.Acknowledged))
    return len({event.message.id for event in done})


@asynccontextmanager
async def _running(consumer: Consumer, broker: Broker) -> AsyncIterator[None]:
    """Let a worker run for the time of a block."""
    stop = asyncio.Event()
    run = asyncio.ensure_future(consumer.run(broker, stop))
    try:
        yield
    finally:
        stop.set()
        await run
