"""On NATS, a message's type is its subject, unless a Postroom route gives one.

docs/drivers/nats.md: "A message's subject is its topic and default type."
docs/drivers/nats.md: "The id comes from `Nats-Msg-Id` or `postroom-id`."
docs/guides/existing-system.md: "If several handlers match a type, an exact name wins"
docs/guides/existing-system.md: "a handler that is named after a topic also gets that topic's typed
messages, unless their type has its own handler."
Servers: nats

Expected output:

    n-1: by_subject
    n-2: by_pattern
    o-3: by_subject
    o-4: by_type
"""

import asyncio
import os
from uuid import uuid4

import nats
from shell import eventually

from postroom import Postroom, Route, Settings, Source
from postroom.connections import sqlite3_transactions

URL, STREAM = os.environ["NATS_URL"], f"orders-{uuid4().hex}"
routes = (Route(stream=STREAM, topic=f"{STREAM}.created"),)
broker_url = f"{URL}?stream={STREAM}-own&declare=true"
app = Postroom(Settings(store="sqlite:///shop.db", broker=broker_url, routes=routes))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin, source=Source(stream=STREAM))
lines = []


@billing.on(f"{STREAM}.*")
def by_pattern(order):
    lines.append(f"{order.id}: by_pattern")


@billing.on(f"{STREAM}.created")
def by_subject(order):
    lines.append(f"{order.id}: by_subject")


@billing.on("order.paid")
def by_type(order):
    lines.append(f"{order.id}: by_type")


async def consume():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, {}, type="order.placed", id="o-3")
            app.put(connection, {}, type="order.paid", id="o-4")
        async with app.running_consumer(billing), app.running_relay():
            await eventually(lambda: len(lines) == 4)
    print(*sorted(lines), sep="\n")


async def main():
    async with await nats.connect(URL) as client:
        streams = client.jetstream(timeout=60)
        await streams.add_stream(name=STREAM, subjects=[f"{STREAM}.*"])
        try:
            await streams.publish(f"{STREAM}.created", b"{}", headers={"Nats-Msg-Id": "n-1"})
            await streams.publish(f"{STREAM}.shipped", b"{}", headers={"Nats-Msg-Id": "n-2"})
            await consume()
        finally:
            for stream in await streams.streams_info():
                if stream.config.name.startswith(STREAM):
                    await streams.delete_stream(stream.config.name)


asyncio.run(main())
