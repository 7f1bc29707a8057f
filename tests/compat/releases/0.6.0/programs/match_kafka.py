"""On Kafka, a record without a type has its topic as the type, and copied headers are not trusted.

Inboxes have stored the positions as ids, so their exact form must stay too.

docs/guides/existing-system.md: "A message without a type gets its topic's name as its type, so
handle it with `@billing.on("legacy.orders", into=OrderPlaced)`."
docs/guides/existing-system.md: "So `@billing.on("legacy.orders")` keeps working when the producer
moves to Postroom, which adds a type."
docs/guides/existing-system.md: "`ids.native` takes the message's own id, or else its position."
docs/guides/existing-system.md: "another body | ignores the copied id and type on Kafka."
docs/guides/existing-system.md: "the same body | takes it for a copy of your message, as from a
mirror"
Servers: kafka

Expected output:

    by_topic: plain, id TOPIC/0/0@TIME, key 42
    by_topic: plain, id TOPIC/0/1@TIME, key 42
    by_topic: typed, id o-1, key 42
    by_type: handled type, id o-2, key 42
    by_topic: forwarded, id TOPIC/0/5@TIME, key 42
"""

import asyncio
import os
import time
from uuid import uuid4

import confluent_kafka
from confluent_kafka.admin import AdminClient, NewTopic
from shell import DEADLINE, eventually

from postroom import Postroom, Route, Settings, Source, ids
from postroom.connections import sqlite3_transactions

URL = os.environ["KAFKA_URL"]
CONFIG = {"bootstrap.servers": URL.removeprefix("kafka://")}
TOPIC = f"orders-{uuid4().hex}"
TIME = int(time.time() * 1000)
app = Postroom(Settings(store="sqlite:///shop.db", broker=URL, routes=(Route(topic=TOPIC),)))
begin = sqlite3_transactions("shop.db")
source = Source(topics=[TOPIC], group=TOPIC)
billing = app.consumer("billing", begin=begin, source=source, ids=ids.native)
lines = []


@billing.on(TOPIC, into=str)
def by_topic(text, context):
    lines.append(f"by_topic: {text}, id {context.message.id}, key {context.message.key}")


@billing.on("order.paid", into=str)
def by_type(text, context):
    lines.append(f"by_type: {text}, id {context.message.id}, key {context.message.key}")


def produce(*values, headers=()):
    producer = confluent_kafka.Producer(CONFIG | {"enable.idempotence": True})
    for value in values:
        producer.produce(TOPIC, value, b"42", headers=list(headers), timestamp=TIME)
    producer.flush(DEADLINE)


def headers_at(offset):
    reader = confluent_kafka.Consumer(CONFIG | {"group.id": "unused", "enable.auto.commit": False})
    reader.assign([confluent_kafka.TopicPartition(TOPIC, 0, offset)])
    headers = reader.poll(DEADLINE).headers()
    reader.close()
    return headers


async def main():
    produce(b'"plain"', b'"plain"')
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, "typed", type="order.placed", key="42", id="o-1")
            app.put(connection, "handled type", type="order.paid", key="42", id="o-2")
        async with app.running_relay(), app.running_consumer(billing):
            await eventually(lambda: len(lines) == 4)
            copied = await asyncio.to_thread(headers_at, 3)
            await asyncio.to_thread(produce, b'"handled type"', b'"forwarded"', headers=copied)
            await eventually(lambda: len(lines) == 5)
    print("\n".join(lines).replace(TOPIC, "TOPIC").replace(str(TIME), "TIME"))


admin = AdminClient(CONFIG)
admin.create_topics([NewTopic(TOPIC, 1)])[TOPIC].result()
try:
    asyncio.run(main())
finally:
    admin.delete_topics([TOPIC])[TOPIC].result()
