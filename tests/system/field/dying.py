"""A consumer whose process ends at once in the handler of one message; told by its arguments.

Usage: python -m tests.system.field.dying FOLDER MODE BATCH EFFECTS.
It ends by itself when there are so many effects and the one is given up.
"""

import asyncio
import os
import sqlite3
import sys
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

from postroom import Consumer, Context, events
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

KILLER = "7"


async def consume(folder: Path, mode: Any, batch: int, effects: int) -> None:
    """Handle what there is, as far as that goes."""
    store, begin = SqliteStore(folder / "shop.db"), sqlite3_transactions(folder / "shop.db")
    broker = EmbeddedBroker(folder / "broker.db", lease=timedelta(milliseconds=400))
    quick = timedelta(milliseconds=400)
    stop = asyncio.Event()
    dead: list[events.Event] = []

    def observe(event: events.Event) -> None:
        dead.extend([event] if isinstance(event, events.DeadLettered) else [])
        if dead and isinstance(event, events.DeadLettered | events.Committed):
            with closing(sqlite3.connect(folder / "shop.db")) as connection:
                (count,) = connection.execute("select count(*) from orders").fetchone()
            if count == effects:
                stop.set()

    consumer = Consumer(
        "billing",
        begin=begin,
        store=store,
        mode=mode,
        batch=batch,
        lease=quick,
        observers=[observe],
    )

    @consumer.on("shop.order-placed")
    def bill(message: Any, context: Context[sqlite3.Connection]) -> None:
        with (folder / "starts").open("a") as starts:
            starts.write(f"{message.id}\n")
        if message.id == KILLER:
            os._exit(1)
        context.connection.execute("insert into orders values (?)", (message.id,))

    await broker.open()
    await store.open()
    await consumer.run(broker, stop)
    await store.close()
    await broker.close()


if __name__ == "__main__":
    asyncio.run(consume(Path(sys.argv[1]), sys.argv[2], *map(int, sys.argv[3:])))
