"""A relay and a consumer outlast a locked database and a broker outage, and report them.

docs/explain/guarantees.md: "Relays and consumers pause and retry on every database or broker error"
docs/explain/guarantees.md: "`/ready` gives the reason"
docs/guides/consumers.md: "The message is requeued, and the consumer pauses until the database works
again."

Expected output:

    broker down: ready False, live True, the route has a reason
    broker back: ready, handled ['1']
    database locked: ready False, live True, the consumer has a reason
    database back: ready, handled ['1', '2']
    attempts: [1, 1]
"""

import asyncio
import sqlite3
from contextlib import closing
from datetime import timedelta

from shell import eventually

from postroom import Message, Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.testing.scripted import ScriptedBroker

broker = ScriptedBroker()
app = Postroom(Settings(store="sqlite:///shop.db?busy_timeout=500ms"), broker=broker)
billing = app.consumer("billing", begin=sqlite3_transactions("shop.db", timeout=0.5))
handled, attempts = [], []


@billing.on("order.placed")
def bill(order, context):
    handled.append(order.key)
    attempts.append(context.attempt)


def put(key):
    with sqlite3_transactions("shop.db")() as connection:
        app.put(connection, {}, type="order.placed", key=key)


async def report_fault(fault, kind, name):
    def failing_report():
        report = app.health.report()
        return report.parts.get(f"{kind} {name}") and report

    report = await eventually(failing_report)
    print(f"{fault}: ready {report.ready}, live {report.live}, the {kind} has a reason")


async def main():
    async with app:
        await app.store.migrate()
        async with app.running_relay(), app.running_consumer(billing):
            await eventually(lambda: app.health.report().ready)
            broker.down()
            await asyncio.to_thread(put, "1")
            await report_fault("broker down", "route", "default")
            broker.up()
            await eventually(lambda: handled and app.health.report().ready)
            print("broker back: ready, handled", handled)

            with closing(sqlite3.connect("shop.db", timeout=60, check_same_thread=False)) as other:
                await asyncio.to_thread(other.execute, "begin immediate")
                order = Message(type="order.placed", topic="order.placed", key="2", payload=b"{}")
                await broker.publish([order], timeout=timedelta(minutes=1))
                await report_fault("database locked", "consumer", "billing")
            await eventually(lambda: len(handled) == 2 and app.health.report().ready)
            print("database back: ready, handled", handled)
    print("attempts:", attempts)


asyncio.run(main())
