"""A consumer without a broker, for `test_stored_storm.py`; it also runs on release 0.2."""

import asyncio
import os
import signal
import sys
import time
from datetime import timedelta

from postroom import Consumer, Postroom, Settings
from postroom.retry import Backoff, RetryPolicy
from tests.compat.instance import execute, transactions


async def main(url, name, batch, starts):
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Postroom(Settings(store=url, broker="memory:")) as postroom:
        consumer = Consumer(
            "billing",
            begin=transactions(url),
            store=postroom.store,
            broker=None,
            batch=int(batch),
            starts=int(starts),
            lease=timedelta(seconds=1.5),
            retry=RetryPolicy(backoff=Backoff(initial=timedelta(milliseconds=50))),
        )

        @consumer.on("order")
        def handle(message, context):
            number, action = message.payload.decode().split()
            values = f"'{message.key}', {number}, '{name}'"
            sql = f"insert into effect (customer, number, handler) values ({values})"  # noqa: S608
            execute(context.connection, sql)
            time.sleep(0.05 if action in ("slow", "kills") else 0)
            if action == "kills":
                os.kill(os.getpid(), signal.SIGKILL)
            if action == "fails" and context.attempt == 1:
                raise ValueError("the first attempt fails")

        await consumer.run(None, stop)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
