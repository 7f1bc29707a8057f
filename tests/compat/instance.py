"""One instance of an application: it migrates, then writes, relays and consumes until stdin ends.

    python instance.py NAME STORE BROKER [future | unmigrated]

It uses only the API of release 0.1.0, unless `future` adds the migrations of a later release.
With `unmigrated`, it runs on the schema that it finds.
"""

import asyncio
import itertools
import sys
import threading
from contextlib import closing, contextmanager
from datetime import timedelta
from functools import partial

import psycopg
import pymysql

from postroom import Consumer, Message, Postroom, RelayOptions, Settings
from postroom.connections import sqlite3_transactions
from tests.support.mysql import connect_arguments


class ServerTransactions:
    """Begins transactions on one connection for each thread."""

    def __init__(self, connect):
        self.connect, self.connections = connect, {}

    @contextmanager
    def __call__(self):
        if (thread := threading.get_ident()) not in self.connections:
            self.connections[thread] = self.connect()
        connection = self.connections[thread]
        if isinstance(connection, psycopg.Connection):
            with connection.transaction():
                yield connection
            return
        connection.begin()
        try:
            yield connection
        except BaseException:
            connection.rollback()
            raise
        connection.commit()

    def close(self):
        for connection in self.connections.values():
            connection.close()


def transactions(url):
    if url.startswith("sqlite"):
        return sqlite3_transactions(url.removeprefix("sqlite:///"))
    if url.startswith("postgres"):
        return ServerTransactions(partial(psycopg.connect, url))
    return ServerTransactions(partial(pymysql.connect, **connect_arguments(url)))


def execute(connection, sql):
    with closing(connection.cursor()) as cursor:
        cursor.execute(sql)
        return [tuple(row) for row in cursor.fetchall()] if cursor.description is not None else []


def shipping(name, begin, store):
    consumer = Consumer("shipping", begin=begin, store=store)

    @consumer.on("placed")
    def ship(message, context):
        row = f"'{message.key}', {int(message.payload)}, '{name}'"
        insert = f"insert into effect (customer, number, handler) values ({row})"  # noqa: S608
        execute(context.connection, insert)

    return consumer


async def main(name, store, broker, variant=None):
    begin = transactions(store)
    relay = RelayOptions(renewal=timedelta(seconds=0.3))
    postroom = Postroom(Settings(store=store, broker=broker, relay=relay))
    if variant == "future":
        from tests.compat.future import add_future_migrations  # noqa: PLC0415

        add_future_migrations(postroom.store)
    consumer = shipping(name, begin, postroom.store)

    def place(number):
        key = f"{name}-{number % 16}"
        with begin() as connection:
            execute(connection, f"insert into placed values ('{key}', {number})")  # noqa: S608
            message = Message(type="placed", key=key, payload=str(number).encode())
            postroom.sync_outbox.put(connection, message)

    async with postroom:
        if variant != "unmigrated":
            await postroom.store.migrate()
        async with postroom.running_consumer(consumer), postroom.running_relay():
            stop = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
            for number in itertools.count():
                await asyncio.to_thread(place, number)
                if (await asyncio.wait([stop], timeout=0.04))[0]:
                    break


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
