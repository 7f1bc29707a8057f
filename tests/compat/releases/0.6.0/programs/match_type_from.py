"""`type_from` selects the handler; if it finds nothing, the message's own type does.

docs/guides/existing-system.md: "If there is no rule, or it finds nothing, Postroom uses the
message's own field"
docs/guides/existing-system.md: "`ids.header("event-id")` | that header, ignoring case"
docs/guides/existing-system.md: "`ids.topic()`, `ids.topic(-1)` | the topic or routing key, or one
of its words between dots"
docs/guides/existing-system.md: "for the other options, it may also return an `int` or a `UUID`."
docs/guides/existing-system.md: "A class cannot be decoded from a tombstone, so give tombstones a
type and a handler of their own"

Expected output:

    no rule: own
    header: in-header
    body: in-body
    topic: shop.orders
    first word: shop
    last word: orders
    joined: orders:in-body
    number: 7
    missing header: own
    missing field: own
    tombstone: deleted, key 42
"""

import asyncio

from postroom import Message, Postroom, Settings, ids
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"))
begin = sqlite3_transactions("shop.db")
TYPES = ["own", "in-header", "in-body", "shop.orders", "shop", "orders", "orders:in-body", "7"]
RULES = {
    "no rule": None,
    "header": ids.header("__typeid__"),
    "body": ids.body("meta.0.kind"),
    "topic": ids.topic(),
    "first word": ids.topic(0),
    "last word": ids.topic(-1),
    "joined": ids.joined(ids.topic(-1), ids.body("meta.0.kind")),
    "number": lambda _: 7,
    "missing header": ids.header("kind"),
    "missing field": ids.body("kind"),
}


def consumer_with(case, rule):
    consumer = app.consumer(case.replace(" ", "-"), begin=begin, type_from=rule)
    for type_name in TYPES:
        consumer.on(type_name)(printer(f"{case}: {type_name}"))
    return consumer


def printer(line):
    return lambda _received: print(line)


def deletion_type(delivery):
    return "deleted" if delivery.message.broker_fields.tombstone else "own"


async def main():
    order = Message(
        type="own",
        topic="shop.orders",
        headers={"__TypeId__": "in-header"},
        payload=b'{"meta": [{"kind": "in-body"}]}',
    )
    async with app:
        await app.store.migrate()
        for case, rule in RULES.items():
            await deliver(consumer_with(case, rule), order)
        consumer = consumer_with("tombstone", deletion_type)
        consumer.on("deleted")(lambda received: print("tombstone: deleted, key", received.key))
        await deliver(consumer, Message(type="own", key="42", payload=None))


asyncio.run(main())
