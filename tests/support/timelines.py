"""Consumers with a database of their own, and the timelines of their messages."""

from postroom import Consumer
from postroom.connections import run, sqlite3_transactions
from postroom.stores.sqlite import SqliteStore


def kinds(timeline):
    return [one.kind for one in timeline.steps]


def states(timeline):
    return {one.consumer: one.state for one in timeline.consumers}


def consumer_in(path, name="billing", topic="order", **options):
    consumer = Consumer(name, begin=sqlite3_transactions(path), store=SqliteStore(path), **options)
    consumer.on(topic)(lambda _message, _context: None)
    return consumer


async def own_consumer(system, **options):
    consumer = consumer_in(system.path / "billing.db", **options)
    await system.postroom.prepare(consumer)
    await consumer.store.migrate()
    return consumer


def write(consumer, statement):
    with consumer.begin() as connection:
        run(connection, statement)
