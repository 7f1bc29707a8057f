"""A message takes effect once if its consumer crashes before its commit, and then after it.

docs/explain/guarantees.md: "A consumer crashes before its commit | No effect and no inbox row | The
redelivery is handled"
docs/explain/guarantees.md: "A consumer crashes after its commit, before it acknowledges | Effect
and inbox row | The redelivery is dropped"

Expected output:

    crash before-commit: exit code 9, bills [], inbox []
    crash after-commit: exit code 9, bills ['o-1'], inbox ['o-1']
    the redelivery is dropped: bills ['o-1']
"""

import asyncio
import os
import sys

from shell import eventually, run_program, sql

from postroom import Postroom, Settings, events
from postroom.connections import sqlite3_transactions

crash = sys.argv[1] if sys.argv[1:] else None
duplicates = []


def observe(event):
    if crash == "after-commit" and isinstance(event, events.Committed):
        os._exit(9)
    if isinstance(event, events.Duplicate):
        duplicates.append(event.message.id)


settings = Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db?lease=1s")
app = Postroom(settings, observers=[observe])
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)


@billing.on("order.placed")
def bill(order, context):
    context.connection.execute("insert into bills values (?)", [order.id])
    if crash == "before-commit":
        os._exit(9)


async def consume():
    async with app, app.running_consumer(billing):
        await eventually(lambda: duplicates)


async def send():
    async with Postroom(settings) as producer:
        await producer.store.migrate()
        with begin() as connection:
            connection.execute("create table bills (id)")
            producer.put(connection, {}, type="order.placed", id="o-1")
        await producer.relay().step()


if crash:
    asyncio.run(consume())
else:
    asyncio.run(send())
    for moment in ["before-commit", "after-commit"]:
        exit_code = run_program(moment)
        bills = sql("shop.db", "select id from bills")
        inbox = sql("shop.db", "select message_id from postroom_inbox")
        print(f"crash {moment}: exit code {exit_code}, bills {bills}, inbox {inbox}")
    asyncio.run(consume())
    print("the redelivery is dropped: bills", sql("shop.db", "select id from bills"))
