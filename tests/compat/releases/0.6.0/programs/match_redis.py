"""On Redis, an entry's type is its stream's name, unless a rule or a Postroom route gives one.

docs/drivers/redis.md: "The exact key, which must exist. It is also each message's topic and default
type."
docs/drivers/redis.md: "An entry's fields other than the payload are headers, even `id`, `type`,
`key` and `version`"
docs/drivers/redis.md: "`ids.position` gives `STREAM/ENTRY_ID`"
docs/guides/existing-system.md: "a handler that is named after a topic also gets that topic's typed
messages, unless their type has its own handler."
Servers: redis

Expected output:

    plain by_stream: 1, id STREAM/1-0
    plain by_stream: 2, id STREAM/2-0
    plain by_stream: 3, id o-3
    plain by_type: 4, id o-4
    ruled by_stream: 1, id e-1
    ruled by_type: 2, id e-2
    ruled by_type: 4, id o-4
"""

import asyncio
import os
from uuid import uuid4

from redis import Redis
from shell import eventually

from postroom import Postroom, Route, Settings, Source, ids
from postroom.connections import sqlite3_transactions
from postroom.errors import UnknownType

URL, STREAM = os.environ["REDIS_URL"], f"orders-{uuid4().hex}"
routes = (Route(stream=STREAM, payload_field="data"),)
app = Postroom(Settings(store="sqlite:///shop.db", broker=f"{URL}?prefix={STREAM}", routes=routes))
begin = sqlite3_transactions("shop.db")
common = {"begin": begin, "source": Source(stream=STREAM, payload_field="data")}
plain = app.consumer("plain", ids=ids.native, **common)
rules = {"ids": ids.header("event_id"), "type_from": ids.header("type")}
ruled = app.consumer("ruled", errors={UnknownType: "ignore"}, **rules, **common)
lines = []


@plain.on(STREAM, into=int)
@ruled.on(STREAM, into=int)
def by_stream(number, context):
    lines.append(f"{context.consumer} by_stream: {number}, id {context.message.id}")


@plain.on("order.paid", into=int)
@ruled.on("order.paid", into=int)
def by_type(number, context):
    lines.append(f"{context.consumer} by_type: {number}, id {context.message.id}")


async def main(client):
    client.xadd(STREAM, {"data": 1, "event_id": "e-1"}, id="1-0")
    client.xadd(STREAM, {"data": 2, "event_id": "e-2", "type": "order.paid"}, id="2-0")
    for group in ["plain", "ruled"]:
        client.xgroup_create(STREAM, group, id="0")
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, 3, type="order.placed", key="42", id="o-3")
            app.put(connection, 4, type="order.paid", key="42", id="o-4")
        async with app.running_consumer(plain), app.running_consumer(ruled), app.running_relay():
            await eventually(lambda: len(lines) >= 7)
    print("\n".join(sorted(lines)).replace(STREAM, "STREAM"))


with Redis.from_url(URL) as redis:
    try:
        asyncio.run(main(redis))
    finally:
        redis.delete(STREAM, *redis.keys(f"{STREAM}*"))
