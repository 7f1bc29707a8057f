"""Encode an event with each kind of codec, and list the ids that `derive_ids` gives to them."""

import json
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import datetime
from decimal import Decimal

from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from pydantic import BaseModel, ConfigDict, Field, computed_field

from postroom import Codec, Query, message
from postroom.codecs import encode
from tests.compat import data, databases
from tests.support.avro_orders import ORDER, order_class
from tests.support.protobuf import protobuf_class
from tests.support.schema_registry import SchemaRegistry

_RECORD_KEY = json.dumps(
    {
        "type": "record",
        "name": "Key",
        "fields": [{"name": "shop", "type": "long"}, {"name": "order_id", "type": "string"}],
    }
)
_ENVELOPE = Codec(
    content_type="application/vnd.masstransit+json",
    encode=lambda event, sent: {"messageId": sent.id, "messageType": [sent.type], "message": event},
    decode=lambda received: json.loads(received.payload)["message"],
)


@message("compat.paid", key="order_id", codec=Codec())
class Paid(BaseModel):
    model_config = ConfigDict(populate_by_name=True)

    order_id: str = Field(alias="orderId")
    total: Decimal
    paid_at: datetime

    @computed_field
    @property
    def cents(self) -> int:
        return int(self.total * 100)


@message("compat.shipped", key="city", version="step", codec=_ENVELOPE)
@dataclass
class Shipped:
    city: str
    step: int


Plain = protobuf_class("compat.Plain", order_id=str, cents=int, signature=bytes)
Declared = protobuf_class("compat.Declared", order_id=str, step=int)
message("compat.declared", key="order_id", version="step", topic="orders")(Declared)


def _class_with_record_key(registry):
    client = registry.client()
    codec = Codec.from_serializers(
        AvroSerializer(client, ORDER, lambda order, _: asdict(order)),
        AvroDeserializer(client),
        key_serializer=AvroSerializer(client, _RECORD_KEY),
        key_deserializer=AvroDeserializer(client),
    )

    @message("compat.stocked", codec=codec)
    @dataclass
    class Stocked:
        order_id: str
        step: int

    return Stocked


@contextmanager
def events():
    """Yield each event with its options for `put`. Their schemas get ids in this order."""
    with SchemaRegistry() as registry:
        paid_at = data.START.replace(tzinfo=None)
        record_key = {"key": {"shop": 3, "order_id": "Köln"}}
        by_name = {
            "own JSON": (Paid(order_id="Köln", total=Decimal("9.90"), paid_at=paid_at), {}),
            "envelope": (Shipped("Köln", 2), {}),
            "Protobuf": (Plain(order_id="Köln", cents=990, signature=b"\x00\xff"), {}),
            "Protobuf with a key": (Declared(order_id="Köln", step=2), {}),
            "Avro": (order_class(registry)("Köln", 2), {}),
            "Avro with a record key": (_class_with_record_key(registry)("Köln", 2), record_key),
        }
        for event, options in by_name.values():
            encode(event, **options)
        yield by_name


async def _derived_ids(by_name):
    def put_follow_ups(_message, context):
        for event, options in by_name.values():
            context.put(event, **options)
        context.put(None, type=Shipped, key="Köln")
        context.put({}, type=data.TYPE, key=b"\x00\xff")
        context.put({}, type=data.TYPE, headers={"count": 7}, properties={"reply_to": "replies"})
        context.put({}, type=data.TYPE, id="1041")

    async with databases.migrated(databases.SQLITE) as database:
        app = database.application()
        billing = app.consumer("billing", begin=database.begin, broker=None, derive_ids=True)
        billing.on(data.TYPE)(put_follow_ups)
        data.keep(app.store, database.begin, "billing", data.message("cause"))
        await data.consume_until(billing)
        return [entry.message.id for entry in await data.find(app.store, Query(route="default"))]


async def record():
    with events() as by_name:
        messages = {
            name: data.described(encode(event, id="1041", **options))
            for name, (event, options) in by_name.items()
        }
        return {"messages": messages, "derived ids": await _derived_ids(by_name)}
