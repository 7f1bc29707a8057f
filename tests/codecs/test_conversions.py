"""JSON that fits its class after a conversion that loses nothing."""

import json
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel

from postroom import Codec, Message, message, upcast
from postroom.codecs import decode, encode
from postroom.codecs.decoding import Body
from postroom.codecs.serializers import to_library_json
from postroom.errors import Undecodable, UnknownType

Size = IntEnum("Size", {"LARGE": 3})


class Pair(NamedTuple):
    name: str
    count: int


class Line(msgspec.Struct, rename="camel", tag=True):
    unit_count: int


class Note(msgspec.Struct, rename="camel", tag=True):
    unit_count: str


class Row(msgspec.Struct, array_like=True, tag=True):
    name: str
    count: int


class Reading(pydantic.BaseModel):
    value: float


def arrived(payload, **headers):
    return Message(type="t", payload=payload.encode(), headers=headers)


def classes_with(kind):
    return [
        make_dataclass("Event", [("value", kind), ("count", int)]),
        msgspec.defstruct("Event", [("value", kind), ("count", int)]),
        TypedDict("Event", {"value": kind, "count": int}),
    ]


def value_of(written, cls, count="1"):
    event = decode(arrived(f'{{"value": {written}, "count": {count}}}'), cls)
    return event["value"] if isinstance(event, dict) else event.value


@pytest.mark.parametrize(
    ("kind", "written", "value"),
    [
        *((int, written, 3) for written in ("3.0", '"3"', '"3.00"', "0.3e1")),
        (int, '"-9007199254740993"', -(2**53) - 1),
        (int, "9007199254740991.0", 2**53 - 1),
        (int | None, '"3"', 3),
        (int | str, "3.0", 3),
        (Annotated[int, msgspec.Meta(gt=0, title="n")], '"3"', 3),
        (Literal[3], "3.0", 3),
        (Size, '"3"', Size.LARGE),
        (float, '"1.50"', 1.5),
        (bool, '"false"', False),
        (bool, "1", True),
        (dict, '{"a": ["NaN", 3.0, "3"]}', {"a": ["NaN", 3.0, "3"]}),
        (dict[int, list[int]], '{"1": [2.0, "3"]}', {1: [2, 3]}),
        (tuple[str, int], '["1", "2"]', ("1", 2)),
        (Pair, '["1", "2"]', Pair("1", 2)),
        (Row, '["Row", "1", "2"]', Row("1", 2)),
        (Note | Line, '{"type": "Line", "unitCount": "3"}', Line(3)),
        (Reading, '{"value": "1.5"}', Reading(value=1.5)),
    ],
)
def test_it_is_converted(kind, written, value):
    for cls in classes_with(kind):
        assert repr(value_of(written, cls)) == repr(value)


@pytest.mark.parametrize(
    ("kind", "written"),
    [
        (int | str, '"3"'),
        (int | float, "3.0"),
        (float, "3"),
        (Any, "[3.0, 1180591620717411303424]"),
        (Decimal, "0.12345678901234567890"),
        (Decimal | None, "1.50"),
        (bytes, '"AP8="'),
        (datetime, '"2026-12-31T23:59:59.9999999Z"'),
        (Line | Note, '{"type": "Note", "unitCount": "3"}'),
    ],
)
def test_a_conversion_changes_no_other_field(kind, written):
    for cls in classes_with(kind):
        assert repr(value_of(written, cls, count="1.0")) == repr(value_of(written, cls))


@pytest.mark.parametrize(
    ("kind", "written"),
    [
        *((int, written) for written in ("3.5", "3.0000000000000001", "9007199254740993.0")),
        *((int, written) for written in ('"007"', '"+3"', '" 3"', '"1e3"', '"٣"', "true", "NaN")),
        (int, "1e-99999999999999999999"),
        (int | None, '"null"'),
        (Annotated[int, msgspec.Meta(gt=0)], '"0"'),
        (float, '"0.12345678901234567890"'),
        (float, '"1e999"'),
        (dict, '{"a": NaN, "b": 1e999}'),
        (bool, "2"),
        (str, "3"),
        (datetime, "1700000000"),
    ],
)
def test_what_would_lose_something_is_refused_with_the_other_ways(kind, written):
    for cls in classes_with(kind):
        with pytest.raises(Undecodable, match=r"field's type.*codec.*into=bytes"):
            value_of(written, cls)


def test_the_reason_names_the_field_that_cannot_be_converted():
    with pytest.raises(Undecodable, match=r"\$\.count"):
        value_of('"3"', classes_with(int)[0], count="3.5")


def test_pydantic_converts_unless_the_model_is_strict():
    fields = {"value": (dict, ...), "count": (int, ...)}
    strict = pydantic.create_model("Event", __config__={"strict": True}, **fields)

    value = value_of('{"a": 1}', pydantic.create_model("Event", **fields), count='"3"')

    assert repr(value) == "{'a': 1}"
    with pytest.raises(Undecodable, match="into=bytes"):
        value_of("{}", strict, count='"3"')


def test_nan_hides_no_id_and_is_none():
    sent = arrived('{"id": 1.50, "ratio": NaN}')

    assert (Body(sent).text_at("id"), Body(sent).text_at("ratio")) == ("1.50", None)


def test_an_upcast_payload_is_converted_and_a_later_revision_waits():
    order = message("t", revision=2)(make_dataclass("Order", [("count", int)]))
    upcast(order, from_revision=1)(lambda data: {"count": data["n"]})

    assert decode(arrived('{"n": "3"}'), order) == order(3)
    with pytest.raises(Undecodable):
        decode(arrived('{"count": 1, "n": NaN}'), order)
    with pytest.raises(UnknownType):
        decode(arrived('{"count": "3"}', **{"postroom-revision": "3"}), order)


@pytest.mark.parametrize("content_type", ["application/json", "application/octet-stream"])
def test_what_a_codec_returns_is_converted(content_type):
    codec = Codec(content_type=content_type, decode=lambda received: json.loads(received.payload))
    order = message("t", codec=codec)(make_dataclass("Order", [("count", int)]))

    assert repr(decode(arrived('{"count": 3.0}'), order)) == "Order(count=3)"


class Item(pydantic.BaseModel, extra="forbid"):
    unit_price: Decimal = pydantic.Field(serialization_alias="unitPrice")
    parts: "list[Item]" = []

    @pydantic.computed_field
    def is_free(self) -> bool:
        return not self.unit_price


@message("paid", codec=Codec())
class Paid(
    pydantic.BaseModel, alias_generator=pydantic.AliasGenerator(serialization_alias=to_camel)
):
    paid_at: datetime
    by_name: dict[str, tuple[Item | int, ...] | None]
    raw_data: dict


@message("wrapped", codec=Codec())
@dataclass
class Wrapped:
    paid: Paid


@pytest.mark.parametrize("zone", [None, UTC])
def test_a_model_with_output_aliases_reads_what_it_wrote(zone):
    item = Item(unit_price="1.50", parts=[Item(unit_price=0)])
    moment = datetime(2026, 1, 2, tzinfo=zone)
    paid = Paid(paid_at=moment, by_name={"unitPrice": (1, item)}, raw_data={"paidAt": 1})

    assert b'"paidAt":"2026' in encode(paid).payload
    assert decode(encode(paid), Paid) == paid
    assert decode(encode(Wrapped(paid)), Wrapped) == Wrapped(paid)


class Discount(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(Decimal(0), serialization_alias="amountOff")


@pytest.mark.parametrize(
    "codec",
    [
        Codec(),
        Codec(
            content_type="application/msgpack",
            encode=lambda event, _: msgspec.msgpack.encode(json.loads(to_library_json(event))),
            decode=lambda received: msgspec.msgpack.decode(received.payload),
        ),
    ],
)
def test_a_field_with_an_output_alias_does_not_get_its_default(codec):
    model = message("t", codec=codec)(pydantic.create_model("Model", __base__=Discount))
    wrapper = message("t", codec=codec)(make_dataclass("Wrapper", [("discount", Discount)]))

    for event in (model(amount=500), wrapper(Discount(amount=500))):
        assert decode(encode(event), type(event)) == event
