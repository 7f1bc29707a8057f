"""A consumer without a broker, for `test_stored_storm.py`."""

import asyncio
import os
import signal
import sys
import time
from datetime import timedelta

import asyncpg

from postroom import Consumer, Postroom, Settings
from postroom.connections import asyncpg_transactions
from postroom.policies.retry import Backoff, RetryPolicy
from tests.compat.connections import execute, transactions


def parse(message, name):
    """Return the statement of the message's effect, its action, and how long it takes."""
    number, action = message.payload.decode().split()
    values = f"'{message.key}', {number}, '{name}'"
    sql = f"insert into effect (customer, number, handler) values ({values})"  # noqa: S608
    return sql, action, 0.05 if action in ("slow", "kills") else 0


def act(action, attempt):
    if action == "kills":
        os.kill(os.getpid(), signal.SIGKILL)
    if action == "fails" and attempt == 1:
        raise ValueError("the first attempt fails")


async def main(url, name, batch, starts, pool_url=""):
    """With `pool_url`, the handler is async and uses an asyncpg pool."""

    def handle(message, context):
        sql, action, seconds = parse(message, name)
        execute(context.connection, sql)
        time.sleep(seconds)
        act(action, context.attempt)

    async def handle_async(message, context):
        sql, action, seconds = parse(message, name)
        await context.connection.execute(sql)
        await asyncio.sleep(seconds)
        act(action, context.attempt)

    def new_pool():
        return asyncpg.create_pool(pool_url, min_size=0, max_size=8, statement_cache_size=0)

    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Postroom(Settings(store=url, broker="memory:")) as postroom:
        consumer = Consumer(
            "billing",
            begin=asyncpg_transactions(new_pool) if pool_url else transactions(url),
            store=postroom.store,
            broker=None,
            concurrency=8,
            on_dead="continue",
            batch=int(batch),
            starts=int(starts),
            lease=timedelta(seconds=1.5),
            retry=RetryPolicy(backoff=Backoff(initial=timedelta(milliseconds=50))),
        )
        consumer.on("order")(handle_async if pool_url else handle)
        await consumer.run(None, stop)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
