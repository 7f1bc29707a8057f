"""Handle three messages on one Django connection, and print what each finds; the second fails."""
# ruff: noqa: T201

import asyncio
import sys
from datetime import timedelta
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.db import transaction

from postroom import Consumer, Message
from postroom.brokers.memory import MemoryBroker
from postroom.connections import django_transactions
from postroom.stores.postgresql import PostgresqlStore


async def main(url, schema):
    server = urlsplit(url)
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": server.path[1:],
        "USER": server.username,
        "PASSWORD": server.password,
        "HOST": server.hostname,
        "PORT": server.port,
        "CONN_MAX_AGE": None,
    }
    settings.configure(DEBUG=True, DATABASES={"default": database})
    django.setup()
    store, broker, stop = PostgresqlStore(url, schema=schema), MemoryBroker(), asyncio.Event()
    loop, backends = asyncio.get_running_loop(), set()
    consumer = Consumer(
        "billing",
        begin=django_transactions(),
        store=store,
        mode="broker",
        concurrency=1,
        errors={ValueError: "dead"},
    )

    @consumer.on("order")
    def handle(_message, context):
        connection, number = context.connection, int(context.message.payload)
        earlier = sum("pg_backend_pid" in query["sql"] for query in connection.queries)
        print(f"{number}: {earlier} earlier queries, {len(connection.atomic_blocks)} atomic block")
        with connection.cursor() as cursor:
            cursor.execute("select pg_backend_pid()")
            backends.add(cursor.fetchone())
        transaction.on_commit(lambda: print(f"{number}: committed"))
        if number == 1:
            raise ValueError(number)
        if number == 2:
            transaction.on_commit(lambda: loop.call_soon_threadsafe(stop.set))

    await store.open()
    await broker.open()
    messages = [Message(type="order", topic="order", payload=b"%d" % n) for n in range(3)]
    await broker.publish(messages, timeout=timedelta(seconds=5))
    await consumer.run(broker, stop)
    await store.close()
    print(f"{len(backends)} connection")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
