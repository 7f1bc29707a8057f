"""The id that each `ids` rule gives a message, and what a second delivery of it does.

docs/guides/existing-system.md: "If there is no rule, or it finds nothing, Postroom uses the
message's own field"
docs/guides/existing-system.md: "`ids.body("order.lines.0.id")` | a string or number in the JSON
body"
docs/guides/existing-system.md: "`ids.joined(ids.topic(), ids.body("id"))` | several values, as in
`order.paid:42`"
docs/guides/existing-system.md: "If an `ids` function returns `None`, the message becomes a dead
letter, even if the message has an id of its own."
docs/guides/existing-system.md: "If a rule raises, the message becomes a dead letter, unless
`errors` lists the exception's class or a base class"
docs/guides/existing-system.md: "An entry for `Exception` does not apply to rules."
docs/guides/existing-system.md: "`ids.every_delivery` disables deduplication, even for messages with
ids."

Expected output:

    default: ['own-1'] done duplicate
    header: ['e-1'] done duplicate
    body: ['line-1'] done duplicate
    number: ['42'] done duplicate
    joined: ['order.paid:42'] done duplicate
    joined-with-colon: ['paid:urn:7:4.5'] done duplicate
    function: ['OWN-1'] done duplicate
    native: ['own-1'] done duplicate
    missing-header: ['own-1'] done duplicate
    missing-field: ['own-1'] done duplicate
    missing-part: ['own-1'] done duplicate
    returns-none: [] dead
    raises: [] dead
    every_delivery: done done
"""

import asyncio
import json
from collections import defaultdict

from postroom import Message, Postroom, Settings, ids
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"))
begin = sqlite3_transactions("shop.db")
seen_ids = defaultdict(list)
RULES = {
    "header": ids.header("event-id"),
    "body": ids.body("order.lines.0.id"),
    "number": ids.body("id"),
    "joined": ids.joined(ids.topic(), ids.body("id")),
    "joined-with-colon": ids.joined(ids.topic(-1), ids.body("urn")),
    "function": lambda delivery: delivery.message.id.upper(),
    "native": ids.native,
    "missing-header": ids.header("request-id"),
    "missing-field": ids.body("order.number"),
    "missing-part": ids.joined(ids.topic(), ids.body("order.number")),
}
FAILING_RULES = {
    "returns-none": lambda _: None,
    "raises": lambda delivery: delivery.message.headers["request-id"],
}


def record(order, context):
    seen_ids[context.consumer].append(order.id)


async def results_of(name, copies, **options):
    consumer = app.consumer(name, begin=begin, **options)
    consumer.on("order.paid")(record)
    body = json.dumps({"id": 42, "urn": "urn:7", "order": {"lines": [{"id": "line-1"}]}})
    order = Message(
        id="own-1", type="order.paid", payload=body.encode(), headers={"Event-ID": "e-1"}
    )
    return await deliver(consumer, *[order] * copies)


async def main():
    async with app:
        await app.store.migrate()
        print("default:", seen_ids["default"], *await results_of("default", 2))
        for name, rule in RULES.items():
            print(f"{name}:", seen_ids[name], *await results_of(name, 2, ids=rule))
        for name, rule in FAILING_RULES.items():
            results = await results_of(name, 1, ids=rule, errors={Exception: "ignore"})
            print(f"{name}:", seen_ids[name], *results)
        print("every_delivery:", *await results_of("every", 2, ids=ids.every_delivery))


asyncio.run(main())
