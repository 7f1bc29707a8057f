"""Create dead letters in a store or a broker, and group them."""

from contextlib import asynccontextmanager
from datetime import timedelta

from postroom import Consumer, Message, Postroom, Settings
from postroom.connections import run, sqlite3_transactions
from postroom.store import Kept
from postroom.store.outcome import Dead
from postroom.stores.sqlite import SqliteStore
from tests.support import servers
from tests.support.servers import needed

RABBITMQ = needed(servers.rabbitmq_servers(), "RabbitMQ")
GROUP = "billing"


def write(system, statement, file="shop.db"):
    with sqlite3_transactions(system.path / file)() as connection:
        run(connection, statement)


def dead(system, error, *, consumer="billing", file="shop.db", **fields):
    message = Message(**{"type": "order", "payload": b"{}", **fields})
    kept = Kept(consumer, message, Dead(error, blocks=False))
    write(system, system.postroom.store.keep([kept]), file)
    return message.id


async def named(system, name, file, kind="order", **options):
    store = SqliteStore(system.path / file)
    consumer = Consumer(name, begin=sqlite3_transactions(store.path), store=store, **options)
    consumer.on(kind)(lambda _message, _context: None)
    await system.postroom.prepare(consumer)
    await store.migrate()
    return consumer


async def subscribe(system, *groups, topic="order"):
    for group in groups:
        async with system.postroom.broker.subscribe([topic], group=group, prefetch=1):
            pass


async def causes(system):
    return {one.cause: one.id for one in (await system.operations.dead_groups()).groups}


@asynccontextmanager
async def opened(folder, broker_url, topic, group=GROUP, **drivers):
    """Yield a Postroom on a new database, and a consumer of the topic."""
    path = folder / "shop.db"
    consumer = Consumer(group, begin=sqlite3_transactions(path), store=SqliteStore(path))
    consumer.on(topic)(lambda _message, _context: None)
    settings = Settings(store=f"sqlite:///{path}", broker=broker_url)
    async with Postroom(settings, observers=[], **drivers) as postroom:
        await postroom.store.migrate()
        yield postroom, consumer


async def reject(broker, topic, count, group=GROUP):
    """Publish messages, make dead letters of them, and return their ids."""
    messages = [Message(type=topic, topic=topic, payload=b"{}") for _ in range(count)]
    async with broker.subscribe([topic], group=group, prefetch=1) as deliveries:
        assert not any(await broker.publish(messages, timeout=timedelta(seconds=30)))
        for _ in messages:
            await (await anext(deliveries)).reject("broken")
    return [one.id for one in messages]
