"""Where a message's key comes from, and its text, for a put and for a received message.

docs/reference/api.md: "The decorator's `key` and `version` name fields, such as `order_id` or
`data.order_id`"
docs/reference/api.md: "`key` | overrides the class's key field"
docs/guides/existing-system.md: "`key_from` | order, `park`, `find --key` and `erase --key` | the
field that the handler's class names in `@message(key=...)`"
docs/guides/existing-system.md: "The producer's key applies, and the class's version is not read,
until you set `key_from`."
docs/guides/existing-system.md: "To give a new event the same binary key, use
`key=received.broker_fields.key`; `received.key` is only its text."

Expected output:

    put: ['42', '00000000-0000-0000-0000-000000000007', 'Zoë', '43', 'other', 'abc']
    no rule: ['42', 'producer']
    body: ['7', '7']
    header: ['eu', 'eu']
    missing: ['42', 'producer']
    number: ['8', '8']
    uuid: ['00000000-0000-0000-0000-000000000009', '00000000-0000-0000-0000-000000000009']
"""

import asyncio
from dataclasses import dataclass
from uuid import UUID

from postroom import Message, Postroom, Settings, ids, message
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
RULES = {
    "no rule": None,
    "body": ids.body("customer"),
    "header": ids.header("region"),
    "missing": ids.body("shop"),
    "number": lambda _: 8,
    "uuid": lambda _: UUID(int=9),
}


@message("order.placed", key="number")
@dataclass
class OrderPlaced:
    number: int


@message("user.created", key="id")
@dataclass
class UserCreated:
    id: UUID


@message("order.wrapped", key="data.number")
@dataclass
class Wrapped:
    data: OrderPlaced


async def received_keys(case, rule):
    """Return the keys of a message without a key, and of one with the producer's."""
    keys = []
    consumer = app.consumer(case.replace(" ", "-"), begin=begin, key_from=rule)
    consumer.on(OrderPlaced)(lambda _order, context: keys.append(context.message.key))
    fields = {"payload": b'{"number": 42, "customer": 7}', "headers": {"region": "eu"}}
    for key in [None, "producer"]:
        await deliver(consumer, Message(type="order.placed", key=key, **fields))
    return keys


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            messages = [
                *app.put(connection, OrderPlaced(42), UserCreated(UUID(int=7))),
                *app.put(connection, {}, type="user.greeted", key="Zoë"),
                *app.put(connection, Wrapped(OrderPlaced(43))),
                *app.put(connection, OrderPlaced(42), key="other"),
                *app.put(connection, OrderPlaced(42), key=b"abc"),
            ]
        print("put:", [each.key for each in messages])
        for case, rule in RULES.items():
            print(f"{case}:", await received_keys(case, rule))


asyncio.run(main())
