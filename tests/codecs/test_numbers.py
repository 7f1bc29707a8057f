"""A number reaches the handler as it was sent, or the message is undecodable."""

import json
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from math import inf
from typing import Annotated

import pydantic
import pytest

from postroom import Codec, Message, message, upcast
from postroom.codecs import decode, encode
from postroom.codecs.decoding import TEXT_FIELDS
from postroom.errors import Undecodable

AMOUNT = "812345678901.23459"


def read(written, cls, **fields):
    return decode(Message(type="t", payload=f'{{"value": {written}}}'.encode(), **fields), cls)


def plain(kind):
    return make_dataclass("Event", [("value", kind)])


def model(kind):
    return pydantic.create_model("Event", value=(kind, ...))


class Money(Decimal):
    pass


@pytest.mark.parametrize("make", [plain, model])
@pytest.mark.parametrize(
    ("kind", "written"),
    [
        *((float, written) for written in ("NaN", '"NaN"', "Infinity", '"-inf"')),
        (float | None, "NaN"),
        (list[float], "[1, -Infinity]"),
        (dict, '{"rates": [NaN]}'),
        (Decimal, '"NaN"'),
        (Decimal, "NaN"),
        (model(float), '{"value": "nan"}'),
    ],
)
def test_nan_and_infinity_are_undecodable(make, kind, written):
    with pytest.raises(Undecodable, match=r"\$\.value"):
        read(written, make(kind))


def test_nan_is_undecodable_in_text_fields_and_from_a_codec():
    codec = Codec(decode=lambda received: json.loads(received.payload))

    with pytest.raises(Undecodable, match="not a finite number"):
        read('"nan"', plain(float), content_type=TEXT_FIELDS)
    with pytest.raises(Undecodable, match="not a finite number"):
        read("NaN", message("t", codec=codec)(plain(float | None)))


@pytest.mark.parametrize("make", [plain, model])
def test_nan_does_no_harm_as_text_or_in_an_unknown_field(make):
    assert read('"NaN", "unknown": NaN', make(str)).value == "NaN"


def test_an_infinity_that_put_accepts_is_read():
    @message("t")
    class Limit(pydantic.BaseModel, ser_json_inf_nan="constants"):
        value: float

    for event in (Limit(value=inf), message("t")(plain(Decimal))(Decimal("Infinity"))):
        assert decode(encode(event), type(event)) == event


@pytest.mark.parametrize("make", [plain, model])
@pytest.mark.parametrize("convert", [lambda number: number, lambda number: Decimal(str(number))])
@pytest.mark.parametrize("written", [AMOUNT, "19.90"])
def test_an_upcaster_keeps_every_digit(make, convert, written):
    cls = message("t", revision=2)(make(Decimal))
    upcast(cls, from_revision=1)(lambda old: {"value": convert(old["value"])})

    assert str(read(written, cls).value) == written


def test_an_upcaster_computes_with_floats():
    cls = message("t", revision=2)(plain(float))
    upcast(cls, from_revision=1)(lambda old: {"value": old["value"] * 0.5})

    assert read("1.50", cls).value == 0.75


@pytest.mark.parametrize(
    ("cls", "written"),
    [
        (model(Decimal | int), AMOUNT),
        (model(Annotated[Decimal, pydantic.BeforeValidator(lambda value: value)]), AMOUNT),
        (model(int), "9007199254740993.0"),
        (plain(Money), AMOUNT),
    ],
)
def test_a_number_that_passes_through_a_float_keeps_every_digit(cls, written):
    assert read(written, cls).value == Decimal(written)


def test_a_model_in_another_class_keeps_every_digit():
    @dataclass
    class Event:
        value: model(Decimal)
        ratio: float

    event = read(f'{{"value": {AMOUNT}}}, "ratio": 0.10000000000000001', Event)

    assert (event.value.value, event.ratio) == (Decimal(AMOUNT), 0.1)


@pytest.mark.parametrize(
    ("kind", "written"), [(str | Decimal, AMOUNT), (int, "3.0000000000000001")]
)
def test_a_number_that_would_be_rounded_is_undecodable(kind, written):
    with pytest.raises(Undecodable, match=r"would be rounded - at `\$\.value`"):
        read(written, model(kind))
