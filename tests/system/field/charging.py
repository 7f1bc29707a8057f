"""A worker that charges a card and then meets its fate, in a process that can be killed.

    python -m tests.system.field.charging DATABASE BROKER PORT MODE FATE

DATABASE is a file, or `ADDRESS#SCHEMA` in PostgreSQL; BROKER a file, or the address of a
RabbitMQ; at PORT the payment service listens; MODE is the consumer's. FATE is `killed`, `fails` or
`works`: what happens after the calls and before the commit.
"""

import asyncio
import os
import signal
import sys
from datetime import timedelta
from typing import Any, cast

from examples.payment import OrderPlaced, charge
from postroom import Consumer, RetryPolicy
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import run, sqlite3_transactions
from postroom.events import Committed, DeadLettered, Event
from postroom.store import Store
from postroom.store.statement import Statement
from postroom.stores.sqlite import SqliteStore

SHORT = timedelta(seconds=1)
"""Soon another worker may have what a killed one was at."""


def broker_of(address: str) -> EmbeddedBroker | RabbitmqBroker:
    """Return the client of a broker."""
    if address.startswith("amqp:"):
        return RabbitmqBroker(address)
    return EmbeddedBroker(address, lease=timedelta(seconds=1))


def database_of(address: str) -> tuple[Store, Any]:
    """Return the store, and what begins a transaction beside it."""
    url, _, schema = address.partition("#")
    if not schema:
        return SqliteStore(address), sqlite3_transactions(address)
    # Loaded for PostgreSQL alone: four workers are started, one after the other.
    from tests.support.postgresql import Sandbox  # noqa: PLC0415
    from tests.system.field.conftest import PostgresqlShop  # noqa: PLC0415

    place = Sandbox(url, schema, cast("Any", None))
    return place.store, PostgresqlShop(place.store, place).begin


async def work(database: tuple[Store, Any], broker: Any, port: int, mode: Any, fate: str) -> None:
    """Handle one order."""
    store, begin = database
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()

    def observe(event: Event) -> None:
        if isinstance(event, Committed | DeadLettered):
            loop.call_soon_threadsafe(stop.set)

    consumer = Consumer(
        "billing",
        begin=begin,
        store=store,
        mode=mode,
        retry=RetryPolicy(max_attempts=1),
        lease=SHORT,
        observers=[observe],
    )

    @consumer.on(OrderPlaced)
    def bill(order: OrderPlaced, context: Any) -> None:
        run(context.connection, Statement("insert into orders values (:id)", [{"id": "paid"}]))
        for step in ("charge", "insure"):
            charge(port, order.cents, context.idempotency_key(step))
        if fate == "killed":
            os.kill(os.getpid(), signal.SIGKILL)
        if fate == "fails":
            raise RuntimeError("no paper for the bill")

    await store.open()
    await broker.open()
    await consumer.run(broker, stop)
    await broker.close()
    await store.close()


if __name__ == "__main__":
    asyncio.run(
        work(database_of(sys.argv[1]), broker_of(sys.argv[2]), int(sys.argv[3]), *sys.argv[4:])
    )
