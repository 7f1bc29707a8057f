"""A dead call runs its hook and is then not replayed, unless the hook is dead too.

docs/explain/guarantees.md: "From then on, a replay of the call is refused by default. If the hook
itself is a dead letter, the replay is allowed, and discards the hook."
docs/guides/tasks.md: "The hook takes an optional `context`, the first line of the last error, and
the task's arguments. The hook's header `causation-id` is the call's id."
docs/guides/tasks.md: "The hook then runs as the task `ship:failed`, with the call's headers, no
key"

Expected output:

    hook of 41: has the error True, caused by the call True, key None, region eu
    dead: ['postroom:tasks:ship', 'postroom:tasks:ship', 'postroom:tasks:ship:failed']
    replay of 41, whose hook has run: refused
    replay of 42, whose hook is dead: 1
    dead: ['postroom:tasks:ship']
    replay of 41 with allow_duplicates: 1
    shipped: [41, 42]
"""

import asyncio

from shell import eventually, sql

from postroom import Postroom, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions
from postroom.errors import DuplicateRisk
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db"))
begin = sqlite3_transactions("shop.db")
tasks = app.consumer("tasks", begin=begin, broker=None, retry=RetryPolicy(max_attempts=1))
out_of_stock, shipped, calls = {41, 42}, [], {}
DEAD = "select type from postroom_outbox where state = 'dead' order by type"


@app.task(key="order_id")
def ship(order_id: int):
    if order_id in out_of_stock:
        raise ValueError("out of stock")
    shipped.append(order_id)


@ship.on_failure
def cancel_order(context, error: str, order_id: int):
    if order_id == 42:
        raise ValueError("no such order")
    hook = context.message
    print(
        f"hook of {order_id}: has the error {'out of stock' in error},",
        f"caused by the call {hook.headers['causation-id'] == calls[order_id].id},",
        f"key {hook.key}, region {hook.headers['region']}",
    )


async def work():
    unfinished = "select id from postroom_outbox where state != 'dead'"
    async with app.running_consumer(tasks):
        await eventually(lambda: not sql("shop.db", unfinished))


async def replay(order_id, **options):
    change = Operations(app).replay_dead(Selection(ids=[calls[order_id].id]), **options)
    try:
        return (await change.apply(actor="ops")).count
    except DuplicateRisk:
        return "refused"


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for order_id in [41, 42]:
                [calls[order_id]] = ship.using(headers={"region": "eu"}).defer(connection, order_id)
        await work()
        print("dead:", sql("shop.db", DEAD))
        out_of_stock.clear()
        print("replay of 41, whose hook has run:", await replay(41))
        print("replay of 42, whose hook is dead:", await replay(42))
        print("dead:", sql("shop.db", DEAD))
        print("replay of 41 with allow_duplicates:", await replay(41, allow_duplicates=True))
        await work()
    print("shipped:", sorted(shipped))


asyncio.run(main())
