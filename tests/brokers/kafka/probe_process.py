"""Asks a Kafka again and again whether a publish has a chance, until its input ends.

    python probe_process.py ADDRESS

Writes `lost` when it has none, and `back` when it has one again.
"""

import asyncio
import sys
from datetime import timedelta

from postroom.brokers.kafka import KafkaBroker
from postroom.errors import BrokerUnavailable


async def main() -> None:
    broker = KafkaBroker(sys.argv[1], connect_timeout=timedelta(seconds=1))
    await broker.open()
    told = "lost"
    ending = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    while not ending.done():
        try:
            await broker.ping()
            now = "back"
        except BrokerUnavailable:
            now = "lost"
        if now != told:
            told = now
            sys.stdout.write(f"{told}\n")
            sys.stdout.flush()
        await asyncio.sleep(0.01)
    await broker.close()


asyncio.run(main())
