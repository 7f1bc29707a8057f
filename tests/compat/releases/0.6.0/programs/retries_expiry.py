"""A message or call that has expired is a dead letter, and a replay does not run it.

docs/reference/api.md: "when the message becomes a dead letter, unless its handler has started. It
can expire in the outbox, in a broker that supports expiry, or at the consumer"
docs/guides/tasks.md: "This call and its retries may start only between one and six minutes from
now, by the caller's clock. After that, the call becomes a dead letter, and its failure hook runs if
a running worker declares the task."
docs/guides/failures.md: "A replay leaves out a task's call if the call has expired"
docs/guides/failures.md: "An expired message that is not a task becomes a dead letter again."

Expected output:

    a delay of 1m that expires in 5m: can start for 0:05:00
    dead: ['default outbox', 'inbox:billing consumer', 'inbox:tasks call']
    replayed: 2
    dead again: ['default outbox', 'inbox:billing consumer', 'inbox:tasks call']
    runs: ['hook']
"""

import asyncio
from datetime import UTC, datetime

from shell import eventually, sql

from postroom import Message, Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)
tasks = app.consumer("tasks", begin=begin, broker=None)
runs = []


@billing.on("order")
def bill(order):
    runs.append(order.key)


@app.task
def send_code():
    runs.append("call")


@send_code.on_failure
def report_failure(_error: str):
    runs.append("hook")


async def dead_after_work():
    unfinished = "select id from postroom_outbox where state != 'dead'"
    async with app.running_consumer(billing), app.running_consumer(tasks), app.running_relay():
        await eventually(lambda: not sql("shop.db", unfinished))
    return sql("shop.db", "select route || ' ' || key from postroom_outbox order by route")


async def main():
    async with app:
        await app.store.migrate()
        now = datetime.now(UTC)
        with begin() as connection:
            [delayed] = send_code.using(delay="1m", expires_in="5m").defer(connection)
            app.cancel(connection, delayed.id)
            app.put(connection, {}, type="order", key="outbox", expires_at=now)
            send_code.using(key="call", expires_in="1ms").defer(connection)
        print(
            "a delay of 1m that expires in 5m: can start for",
            delayed.expires_at - delayed.deliver_at,
        )
        await deliver(billing, Message(type="order", key="consumer", payload=b"{}", expires_at=now))

        print("dead:", await dead_after_work())
        print(
            "replayed:", (await Operations(app).replay_dead(Selection()).apply(actor="ops")).count
        )
        print("dead again:", await dead_after_work())
    print("runs:", runs)


asyncio.run(main())
