"""One instance of an application: it migrates, then writes, relays and consumes until stdin ends.

    python instance.py NAME STORE BROKER [future | unmigrated]

With `future`, it adds the migrations of a later release.
With `unmigrated`, it runs on the schema that it finds.
It also defers and runs the tasks of `task_traffic.py`. The last release runs this file too.
"""

import asyncio
import itertools
import sys
import threading
from contextlib import AsyncExitStack, closing, contextmanager
from datetime import timedelta
from functools import partial

import psycopg
import pymysql

from postroom import Consumer, Message, Postroom, RelayOptions, Settings
from postroom.connections import sqlite3_transactions
from tests.compat import task_traffic
from tests.compat.future import add_future_migrations
from tests.support.mysql import connect_arguments

INTERVAL = 0.12
"""Seconds between orders; a slow host must keep up with them."""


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


async def main(name, store, broker, *variants):
    begin = transactions(store)
    relay = RelayOptions(renewal=timedelta(seconds=0.3))
    postroom = Postroom(Settings(store=store, broker=broker, relay=relay))
    if "future" in variants:
        add_future_migrations(postroom.store)
    task_traffic.hide_planned_failures()
    tasks = task_traffic.Tasks(name, postroom, begin, execute)
    consumers = [shipping(name, begin, postroom.store), tasks.consumer]

    def place(number):
        key = f"{name}-{number % 16}"
        with begin() as connection:
            execute(connection, f"insert into placed values ('{key}', {number})")  # noqa: S608
            message = Message(type="placed", key=key, payload=str(number).encode())
            postroom.sync_outbox.put(connection, message)
            tasks.defer(connection, key, number)

    async with postroom:
        if "unmigrated" not in variants:
            await postroom.store.migrate()
        async with AsyncExitStack() as running:
            for consumer in consumers:
                await running.enter_async_context(postroom.running_consumer(consumer))
            await running.enter_async_context(postroom.running_relay())
            stop = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
            for number in itertools.count():
                await asyncio.to_thread(place, number)
                if (await asyncio.wait([stop], timeout=INTERVAL))[0]:
                    break


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
