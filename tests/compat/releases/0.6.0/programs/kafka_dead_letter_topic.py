"""A Kafka consumer whose dead letters are in its inbox gets no dead-letter topic.

docs/drivers/kafka.md: "In `broker` mode, the dead letters of `billing` go to `billing.dead`"
docs/drivers/kafka.md: "Topics are created only on request, even if the broker enables
auto-creation."
CHANGELOG.md: "`topology --apply` and `declare` create `NAME.dead` only for `mode="broker"`"
Servers: kafka

Expected output:

    handled: second
    dead letters in the inbox: first
    topics: audit.dead orders
"""

import asyncio
import os
from uuid import uuid4

from confluent_kafka.admin import AdminClient
from shell import DEADLINE, postroom, until

from postroom import Message, Postroom, Query, State

KAFKA_URL = os.environ["KAFKA_URL"]
PREFIX = os.environ.setdefault("SHOP_PREFIX", f"shop-{uuid4().hex}-")
TOPIC = f"{PREFIX}orders"
handled = []

app = Postroom.from_url(
    "sqlite:///shop.db", broker=f"{KAFKA_URL}?group_prefix={PREFIX}&declare=true"
)
billing = app.consumer("billing", errors={ValueError: "dead"})
app.consumer("shipping", mode="store-first").on(TOPIC)(lambda _order: None)
app.consumer("audit", mode="broker").on(TOPIC)(lambda _order: None)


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
        return await app.desk.find(Query(route="inbox:billing", states=[State.DEAD]))


if __name__ == "__main__":
    postroom("--app", "program:app", "topology", "--apply")
    dead_letters = asyncio.run(main())

    print("handled:", *handled)
    print("dead letters in the inbox:", *(entry.message.payload.decode() for entry in dead_letters))
    admin = AdminClient({"bootstrap.servers": KAFKA_URL.removeprefix("kafka://")})
    topics = [name for name in admin.list_topics(timeout=DEADLINE).topics if PREFIX in name]
    print("topics:", *sorted(name.removeprefix(PREFIX) for name in topics))
