"""Identify other producers' messages by rules, and store those that have no id.

Inboxes keep these ids and keys, so a change would repeat effects or reorder a key.
"""

import json
from dataclasses import dataclass
from uuid import UUID

from postroom import Message, Source, ids, message
from tests.compat import data
from tests.compat.data import TYPE
from tests.compat.payload_codecs import Declared

POSITION = "orders/0/17@1735732800123"
_BODY = {
    "eventId": "e-1",
    "number": 1041,
    "amount": 9.9,
    "nul": "a\0b",
    "order": {"lines": [{"sku": "Köln"}], "step": "3"},
}


@dataclass
class Line:
    sku: str
    step: int


@message("compat.picked", key="line.sku", version="line.step")
@dataclass
class Picked:
    line: Line


@dataclass
class Delivery:
    """A first delivery, with no broker behind it."""

    message: Message
    native_id: str | None = POSITION
    attempt = None
    redelivered = False

    async def ack(self):
        pass


def foreign(body=_BODY, **fields):
    payload = body if isinstance(body, bytes) else json.dumps(body).encode()
    defaults = {"id": "", "type": TYPE, "topic": "shop.order.paid", "headers": {"Event-Id": "h-1"}}
    return Message(payload=payload, **defaults | fields)


def _all_from(rule):
    return {"ids": rule, "key_from": rule}


_ENVELOPE = {"messageId": "m-1", "messageType": [f"urn:message:{TYPE}"], "message": {}}
_PROTOBUF = Declared(order_id="Köln", step=2).SerializeToString()
# For each consumer: its options, and the message that it receives.
_CASES = {
    "text": (_all_from(ids.body("eventId")), foreign()),
    "integer": (_all_from(ids.body("number")) | {"version_from": ids.body("number")}, foreign()),
    "fraction": (_all_from(ids.body("amount")), foreign()),
    "long": (_all_from(ids.body("long")), foreign({"long": "ü" * 400})),
    "nul": (_all_from(ids.body("nul")), foreign()),
    "path": (
        _all_from(ids.body("order.lines.0.sku")) | {"version_from": ids.body("order.step")},
        foreign(),
    ),
    "header": (_all_from(ids.header("event-id")), foreign()),
    "joined": (_all_from(ids.joined(ids.topic(), ids.topic(-1), ids.body("number"))), foreign()),
    "function": ({"key_from": lambda _: UUID(int=1), "ids": lambda _: "f-1"}, foreign()),
    "position": ({"ids": ids.position}, foreign(id="own")),
    "native": ({"ids": ids.native}, foreign()),
    "type": (
        {"type_from": ids.header("kind")},
        foreign(id="own", type="x", headers={"kind": TYPE}),
    ),
    "class": ({}, foreign({"line": {"sku": "Köln", "step": 2}}, id="own", type="compat.picked")),
    "protobuf": (
        {"ids": ids.joined(ids.body("order_id"), ids.body("step"))},
        foreign(_PROTOBUF, type="compat.declared", content_type="application/octet-stream"),
    ),
    "masstransit": ({}, foreign(_ENVELOPE, content_type="application/vnd.masstransit+json")),
    "nservicebus": ({}, foreign(headers={"NServiceBus.MessageId": "n-1"})),
}


def consumer(database, name, handled, **options):
    """Return a consumer that appends each message to `handled`."""

    def handle(_event, context):
        handled.append(context.message)

    source = Source(topics=["shop.order.paid"])
    made = database.application().consumer(name, begin=database.begin, source=source, **options)
    for subject in (TYPE, Picked, Declared):
        made.on(subject)(handle)
    return made


async def _step(consumer, *deliveries):
    try:
        for delivery in deliveries:
            await consumer.step(delivery)
    finally:
        consumer.close()


async def deliver_each(database):
    """Return the id, type, key and version that each consumer's handler has seen, if it ran."""
    identities = {}
    for name, (options, received) in _CASES.items():
        handled = []
        await _step(consumer(database, name, handled, **options), Delivery(received))
        for seen in handled:
            identities[name] = [seen.id, seen.type, seen.key, seen.version]
    return identities


async def fill(database):
    """Return the identities, and the dead letters of two copies that a misspelled rule missed."""
    identities = await deliver_each(database)
    assert identities.keys() == _CASES.keys()

    misspelled = consumer(database, "billing", [], ids=ids.body("eventID"))
    await _step(misspelled, Delivery(foreign()), Delivery(foreign(), native_id=None))
    with_position, without_position = [
        data.described(entry.message) | {"route": entry.route, "state": entry.state}
        for entry in await data.entries(database.store)
    ]
    without_position["id"] = f"a UUID of version {UUID(without_position['id']).version}"
    return {"identities": identities, "placeholders": [with_position, without_position]}
