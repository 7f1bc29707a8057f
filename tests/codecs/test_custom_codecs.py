"""Protobuf, Avro, envelopes and a class's own JSON."""

import json
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal

import pydantic
import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto

import postroom
from postroom import Message, message, upcast
from postroom.codecs import decode, decoding, encode, serializers
from postroom.codecs.encoding import encode_to
from postroom.errors import InvalidMessage, SettingsError, Undecodable
from postroom.message.derived_ids import DerivedIds
from tests.support.protobuf import protobuf_class

Paid = protobuf_class("codecs.Paid", order_id=str, cents=int)
Keyed = message("paid", key="order_id")(protobuf_class("codecs.Keyed", order_id=str))


def class_with(*, sensitive=False, revision=1, **codec):
    @message("order", codec=postroom.Codec(**codec), sensitive=sensitive, revision=revision)
    @dataclass
    class Order:
        number: int

    return Order


def test_a_protobuf_record_is_decoded_into_its_generated_class():
    event = Paid(order_id="a", cents=5)
    record = Message(
        type="t", payload=event.SerializeToString(), content_type="application/octet-stream"
    )

    assert decode(record, Paid) == event


def test_a_generated_class_is_put_without_a_declaration():
    event = Paid(order_id="a", cents=5)

    sent = encode(event)

    assert (sent.type, sent.content_type) == ("codecs.Paid", "application/x-protobuf")
    assert sent.payload == encode(event, type="other").payload == event.SerializeToString()
    assert encode(Keyed(order_id="a")).key == "a"


def test_a_tombstone_is_not_a_protobuf_message_with_default_values():
    assert decode(encode(Paid()), Paid) == Paid()
    with pytest.raises(Undecodable, match="tombstone"):
        decode(encode(None, type=Paid, key="a"), Paid)


@pytest.mark.parametrize(
    ("payload", "reason"), [(b"\xff\xff", "DecodeError"), (b"\0\0\0\0\1\0", "ProtobufDeserializer")]
)
def test_invalid_protobuf_names_the_cause(payload, reason):
    with pytest.raises(Undecodable, match=reason):
        decode(Message(type="t", payload=payload), Paid)


def test_an_unset_protobuf_field_is_missing_and_an_enum_is_its_name():
    body = decoding.Body(encode(FieldDescriptorProto(type="TYPE_BOOL", oneof_index=0)))
    body.codec = serializers.codec_of(FieldDescriptorProto)

    assert body.text_at("number") is body.text_at("options.ctype") is None
    assert (body.text_at("oneof_index"), body.text_at("type")) == ("0", "TYPE_BOOL")


def test_an_unset_protobuf_key_is_refused():
    product = message("product", key="id")(protobuf_class("codecs.Product", "proto2", id=int))

    assert encode(product(id=0)).key == "0"
    with pytest.raises(InvalidMessage, match="'id' of Product is not set"):
        encode(product())


def test_a_key_may_be_a_nested_field():
    @message("wrapped", key="data.order_id")
    class Wrapped(pydantic.BaseModel):
        data: dict

    assert encode(Wrapped(data={"order_id": 7})).key == "7"


def priced_model():
    class Line(pydantic.BaseModel):
        cents: int

        @pydantic.computed_field
        def euros(self) -> float:
            return self.cents / 100

    return Line


def test_a_computed_field_is_not_left_out_silently(caplog):
    line = priced_model()

    @message("basket")
    class Basket(pydantic.BaseModel):
        lines: list[line]

    assert encode(Basket(lines=[line(cents=5)])).payload == b'{"lines":[{"cents":5}]}'
    assert "computed fields are not sent (euros)" in caplog.text
    assert "codec=Codec()" in caplog.text


def test_the_empty_codec_writes_what_pydantic_writes():
    @message("line", codec=postroom.Codec())
    class Line(priced_model()):
        created_at: datetime = pydantic.Field(serialization_alias="createdAt")

    event = Line(cents=5, created_at=datetime.fromisoformat("2026-03-01T10:00"))

    assert encode(event).payload.decode() == event.model_dump_json(by_alias=True)
    assert encode(event).payload == b'{"cents":5,"createdAt":"2026-03-01T10:00:00","euros":0.05}'


@pytest.mark.parametrize("alias", [None, "createdAt"])
def test_a_refused_model_names_the_codec(alias):
    @message("line")
    class Line(pydantic.BaseModel):
        created_at: datetime = pydantic.Field(serialization_alias=alias)

    with pytest.raises(InvalidMessage, match=r"codec=Codec\(\)"):
        encode(Line(created_at=datetime.fromisoformat("2026-03-01T10:00")))


@pytest.mark.parametrize("by_content", [False, True])
def test_an_envelope_holds_the_derived_id_which_does_not_depend_on_the_envelope(by_content):
    times = iter(range(9))
    order = class_with(
        encode=lambda event, sent: {"id": sent.id, "time": next(times), "data": event},
        decode=lambda received: json.loads(received.payload)["data"],
    )
    cause = Message(type="cause", payload=b"")

    first, second = (
        encode_to(order(7), {}, str, DerivedIds("billing", None, cause, by_content=by_content))
        for _ in range(2)
    )

    assert json.loads(first.payload) == {"id": first.id, "time": 0, "data": {"number": 7}}
    assert first.id == second.id
    assert decode(first, order) == order(7)


def test_a_codec_adds_headers():
    def with_type_id(event, sent):
        sent.headers.update({"__TypeId__": "Order", "severity": 20})
        return event

    sent = encode(class_with(encode=with_type_id)(7), properties={"reply_to": "r"})

    assert sent.headers["__TypeId__"] == "Order"
    assert sent.broker_fields.headers == {"severity": 20}
    assert sent.broker_fields.properties == {"reply_to": "r"}


@pytest.mark.parametrize("kind", [dataclass, pydantic.dataclasses.dataclass])
def test_decoded_bytes_and_decimals_reach_the_class_unchanged(kind):
    data = {"raw": b"\xff\0", "price": Decimal("19.90"), "at": datetime(2026, 1, 1, tzinfo=UTC)}

    @message("t", codec=postroom.Codec(content_type="avro/binary", decode=lambda _: data))
    @kind
    class Event:
        raw: bytes
        price: Decimal
        at: datetime

    assert repr(vars(decode(Message(type="t", payload=b"x"), Event))) == repr(data)


@pytest.mark.parametrize("content_type", ["application/json", "avro/binary"])
def test_decoded_data_passes_through_upcasters(content_type):
    order = class_with(revision=2, content_type=content_type, decode=lambda _: {"n": 7})
    upcast(order, from_revision=1)(lambda data: {"number": data["n"]})

    assert decode(Message(type="order", payload=b"x"), order) == order(7)


def test_the_errors_of_a_sensitive_class_quote_no_value():
    order = class_with(
        sensitive=True, encode=lambda *_: int("secret"), decode=lambda _: int("secret")
    )

    with pytest.raises(InvalidMessage) as refused:
        encode(order(7))
    with pytest.raises(Undecodable) as undecodable:
        decode(replace(encode(None, type=order, key="a"), payload=b"x"), order)

    assert "secret" not in refused.value.reason + undecodable.value.reason
    assert refused.value.__context__ is refused.value.__cause__ is None


def test_a_function_that_forgets_its_return_sends_no_tombstone():
    with pytest.raises(InvalidMessage, match="NoneType, not bytes"):
        encode(class_with(encode=lambda *_: None)(7), key="a")


def test_a_function_with_other_parameters_is_refused_at_once():
    with pytest.raises(SettingsError, match=r"\(event, message\)"):
        postroom.Codec(encode=lambda event: event)


@pytest.mark.parametrize("kind", [int | None, Literal[1] | None, Annotated[int, "x"], Any])
def test_a_type_that_is_no_class_is_read_as_json(kind):
    assert decode(Message(type="t", payload=b"1"), kind) == 1
