"""A running consumer notices that an older copy has replaced its database, and repeats lost work.

docs/explain/guarantees.md: "It notices a failover, reads its work again, and reports that in its
log and in `status`."
docs/guides/failover.md: "PostgreSQL | its system identifier, database and timeline"
docs/guides/failover.md: "The message is handled again, in its key's order, and takes effect once."
Servers: postgresql

Expected output:

    before: [1, 2] status reports a failover: False
    after: [1, 2, 3] status reports a failover: True
    calls: [1, 2, 1, 2, 3]
"""

import asyncio
import os
from contextlib import contextmanager
from urllib.parse import urlsplit

import psycopg
from shell import eventually

from postroom import Postroom, Query, Route, Settings
from postroom.operations import Operations

URL = urlsplit(os.environ["POSTGRESQL_URL"])
DATABASE = URL.path[1:]
app = Postroom(Settings(store=URL.geturl(), routes=(Route(consumers=["billing"]),)))
calls = []


@contextmanager
def begin():
    with psycopg.connect(URL.geturl()) as connection, connection.transaction():
        yield connection


billing = app.consumer("billing", begin=begin, broker=None)


@billing.on("order", into=int)
def bill(number, context):
    calls.append(number)
    context.connection.execute("insert into bills (number) values (%s)", [number])


def administer(*statements):
    with psycopg.connect(URL._replace(path="/postgres").geturl(), autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)


def put(*numbers):
    with begin() as connection:
        app.put(connection, *numbers, type="order", key="42")


async def report(moment):
    async with Postroom(app.settings) as reader:

        async def is_drained():
            return not await reader.store.find(Query(), limit=1)

        await eventually(is_drained)
        codes = [notice.code for notice in (await Operations(reader).status()).warnings]
    with begin() as connection:
        bills = [row[0] for row in connection.execute("select number from bills order by place")]
    print(f"{moment}:", bills, "status reports a failover:", "server_changed" in codes)


async def main():
    async with Postroom(app.settings) as setup:
        await setup.store.migrate()
    with begin() as connection:
        connection.execute("create table bills (place serial, number int)")
    put(1, 2)
    administer(f"create database {DATABASE}_copy template {DATABASE}")
    async with app, app.running_consumer(billing):
        await report("before")
        drop = f"drop database {DATABASE} with (force)"
        rename = f"alter database {DATABASE}_copy rename to {DATABASE}"
        await asyncio.to_thread(administer, drop, rename)
        await asyncio.to_thread(put, 3)
        await report("after")
    print("calls:", calls)


try:
    asyncio.run(main())
finally:
    administer(f"drop database if exists {DATABASE}_copy")
