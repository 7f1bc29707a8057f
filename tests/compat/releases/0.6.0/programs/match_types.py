"""A handler is found by its class's name or alias, or by a name; a name gets the raw message.

docs/reference/api.md: "`@consumer.on(...)` takes `@message` classes or type names; for a name, the
handler gets the raw `Message` unless `into` names a class."
docs/guides/evolving-messages.md: "rename the message | the old name in `aliases`"
docs/guides/evolving-messages.md: "Upcasters run only for messages with the class's type name or an
alias. A message read under another name, as with `@consumer.on("legacy.order", into=OrderPlaced)`,
must match the current class."
docs/guides/evolving-messages.md: "An older worker handles any revision that fits its class."

Expected output:

    current: bill OrderPlaced(euros=5)
    alias of revision 1: bill OrderPlaced(euros=6)
    revision 3 with a new field: bill OrderPlaced(euros=7)
    another name: bill_legacy OrderPlaced(euros=8)
    name: note Message b'{"text":"hi"}'
    second name: note Message b'{}'
    dead: ['another name of revision 1']
"""

import asyncio
from dataclasses import dataclass

from shell import eventually, sql

from postroom import Postroom, Settings, message, upcast
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)
lines = []


@message("shop.order-placed", aliases=("shop.ordered",), revision=2)
@dataclass
class OrderPlaced:
    euros: int


@upcast(OrderPlaced, from_revision=1)
def in_euros(old):
    return {"euros": old["cents"] // 100}


@message("shop.order-placed", revision=3)
@dataclass
class NewerOrderPlaced:
    euros: int
    coupon: str


@billing.on(OrderPlaced)
def bill(order, context):
    lines.append(f"{context.message.id}: bill {order}")


@billing.on("legacy.order", into=OrderPlaced)
def bill_legacy(order, context):
    lines.append(f"{context.message.id}: bill_legacy {order}")


@billing.on("shop.noted", "shop.flagged")
def note(received):
    lines.append(f"{received.id}: note {type(received).__name__} {received.payload}")


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, OrderPlaced(5), key="42", id="current")
            app.put(
                connection, {"cents": 600}, type="shop.ordered", key="42", id="alias of revision 1"
            )
            app.put(
                connection, NewerOrderPlaced(7, "x"), key="42", id="revision 3 with a new field"
            )
            for case, event, type_name in [
                ("another name", {"euros": 8}, "legacy.order"),
                ("another name of revision 1", {"cents": 900}, "legacy.order"),
                ("name", {"text": "hi"}, "shop.noted"),
                ("second name", {}, "shop.flagged"),
            ]:
                app.put(connection, event, type=type_name, key="42", id=case)
        async with app.running_consumer(billing), app.running_relay():
            await eventually(lambda: len(lines) >= 6)
    print(*lines, sep="\n")
    print("dead:", sql("shop.db", "select id from postroom_outbox where state = 'dead'"))


asyncio.run(main())
