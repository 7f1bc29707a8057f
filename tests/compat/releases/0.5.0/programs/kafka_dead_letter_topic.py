"""A Kafka consumer changes to the mode `broker` between restarts, and a message dies.

docs/guides/consumers.md: "You can change the mode between restarts."
docs/drivers/kafka.md: "The dead letters of `billing` go to `billing.dead`, with one partition and
unlimited retention"
docs/drivers/kafka.md: "`topology --apply` creates the dead-letter topic with 64 KiB more than
Kafka's default size limit, or with the highest limit of the topics it is given."
Servers: kafka

Expected output:

    handled: second
    dead letters: first
    partitions: 1
    retention.ms: -1
    max.message.bytes: 3000000
"""

import asyncio
import os
from contextlib import closing
from uuid import uuid4

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from shell import DEADLINE, postroom, until

from postroom import Message, Postroom

KAFKA_URL = os.environ["KAFKA_URL"]
CLIENT = {"bootstrap.servers": KAFKA_URL.removeprefix("kafka://")}
PREFIX = os.environ.setdefault("SHOP_PREFIX", f"shop-{uuid4().hex}-")
TOPIC, DEAD_LETTER_TOPIC = f"{PREFIX}orders", f"{PREFIX}billing.dead"
handled = []

app = Postroom.from_url("sqlite:///shop.db", broker=f"{KAFKA_URL}?group_prefix={PREFIX}")
billing = app.consumer(
    "billing", mode=os.environ.get("SHOP_MODE", "broker"), errors={ValueError: "dead"}
)


@billing.on(TOPIC)
def bill(order):
    if order.payload == b"first":
        raise ValueError("unknown customer")
    handled.append(order.payload.decode())


async def main():
    async with app:
        await app.store.migrate()
        async with app.running_relay(), app.running_consumer(billing):
            with app.begin() as session:
                for payload in (b"first", b"second"):
                    app.put(session, Message(type=TOPIC, key="42", payload=payload))
            await asyncio.to_thread(until, lambda: handled)


if __name__ == "__main__":
    admin = AdminClient(CLIENT)
    orders = NewTopic(TOPIC, 1, config={"max.message.bytes": "3000000"})
    admin.create_topics([orders])[TOPIC].result(DEADLINE)
    until(lambda: TOPIC in admin.list_topics(timeout=DEADLINE).topics)

    first_deploy = os.environ | {"SHOP_MODE": "direct"}
    postroom("--app", "program:app", "topology", "--apply", env=first_deploy)
    asyncio.run(main())

    print("handled:", *handled)
    with closing(Consumer(CLIENT | {"group.id": f"{PREFIX}operator"})) as reader:
        reader.assign([TopicPartition(DEAD_LETTER_TOPIC, 0, 0)])
        print("dead letters:", reader.poll(DEADLINE).value().decode())
    topics = admin.list_topics(timeout=DEADLINE).topics
    print("partitions:", len(topics[DEAD_LETTER_TOPIC].partitions))
    resource = ConfigResource("topic", DEAD_LETTER_TOPIC)
    settings = admin.describe_configs([resource])[resource].result(DEADLINE)
    for name in ("retention.ms", "max.message.bytes"):
        print(f"{name}: {settings[name].value}")
