"""Another team's side of RabbitMQ, through pika, and an application that publishes to it."""

import asyncio
import sqlite3
import warnings
from contextlib import closing

import pika
import pytest

from postroom import Postroom, events
from tests.support.waiting import until


@pytest.fixture
def plain(rabbit):
    """A pika channel in confirm mode."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
        connection = pika.BlockingConnection(pika.URLParameters(f"{rabbit.url}?heartbeat=0"))
    with connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def declare(channel, name, kind="fanout", key="", arguments=None):
    """Create an exchange, and bind a queue of the same name."""
    channel.exchange_declare(name, kind)
    channel.queue_declare(name, durable=True)
    channel.queue_bind(name, name, key, arguments)


def take(channel, queue):
    """Return the routing key, the properties and the body of the next message."""
    method, properties, body = channel.basic_get(queue, auto_ack=True)
    assert method is not None, f"{queue} is empty"
    return method.routing_key, properties, body


def take_ids(channel, queue):
    size = channel.queue_declare(queue, passive=True).method.message_count
    return [take(channel, queue)[1].message_id for _ in range(size)]


@pytest.fixture
def send(tmp_path, rabbit):
    """Puts events on a route, and runs a relay until they are sent."""

    async def put_and_relay(route, *payloads, url=rabbit.url, **options):
        observed = []
        stop = asyncio.Event()
        path = tmp_path / "shop.db"
        app = Postroom.from_url(
            f"sqlite:///{path}", broker=url, routes=[route], observers=[observed.append]
        )
        async with app, asyncio.TaskGroup() as group:
            await app.store.migrate()
            with closing(sqlite3.connect(path)) as connection, connection:
                connection.execute("begin")
                for payload in payloads:
                    app.sync_outbox.put(connection, payload, **options)
            group.create_task(app.run_relay(stop))
            await until(
                lambda: sum(isinstance(event, events.Sent) for event in observed) == len(payloads)
            )
            stop.set()

    return put_and_relay
