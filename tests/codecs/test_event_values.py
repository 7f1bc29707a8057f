"""Ordinary values and spellings of event classes are accepted, and decode unchanged."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Generic, TypeVar
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from django.utils.safestring import SafeString

from postroom import Message, message, upcast
from postroom.codecs import decode, encode
from postroom.consumer.handlers import Handlers
from postroom.errors import InvalidMessage

T = TypeVar("T")
CLASSES = {
    "dataclass": lambda hint: make_dataclass("Event", [("value", hint)]),
    "without-eq": lambda hint: make_dataclass("Event", [("value", hint)], eq=False),
    "struct": lambda hint: msgspec.defstruct("Event", [("value", hint)]),
    "attrs": lambda hint: attrs.define(type("Event", (), {"__annotations__": {"value": hint}})),
    "pydantic": lambda hint: pydantic.create_model("Event", value=(hint, ...)),
}
REPEATED = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))


def round_trip(kind, hint, value):
    cls = message("event")(CLASSES[kind](hint))
    return decode(encode(cls(value=value)), cls).value


@pytest.mark.parametrize("kind", CLASSES)
@pytest.mark.parametrize(
    "moment", [REPEATED, REPEATED.replace(fold=1), REPEATED.replace(month=3, day=29)]
)
def test_a_time_in_a_clock_change_keeps_its_instant(kind, moment):
    instant = moment.astimezone(UTC)

    assert round_trip(kind, datetime, moment) == instant
    nested = round_trip(kind, dict[datetime, list[set[datetime]]], {moment: [{moment}]})
    assert nested == {instant: [{instant}]}


def test_a_nested_class_may_compare_by_identity():
    @dataclass(eq=False)
    class Line:
        count: int

    assert round_trip("dataclass", Line, Line(2)).count == 2
    with pytest.raises(InvalidMessage, match="different value"):
        round_trip("dataclass", Any, Line(2))


@pytest.mark.parametrize("kind", CLASSES)
@pytest.mark.parametrize(
    ("base", "arguments"),
    [
        (str, ["é"]),
        (int, [7]),
        (float, [0.1]),
        (bytes, [b"a"]),
        (Decimal, ["1.10"]),
        (datetime, [2026, 1, 2, 3, 4, 5, 6, REPEATED.tzinfo]),
        (date, [2026, 1, 2]),
        (time, [3, 4, 5, 6]),
        (timedelta, [-1, 2, 3]),
        (list, [[1]]),
        (dict, [{"a": 1}]),
    ],
)
def test_a_subclass_of_a_builtin_type_is_sent_as_that_type(kind, base, arguments):
    subclass = type("Subclass", (base,), {})

    assert round_trip(kind, base, subclass(*arguments)) == base(*arguments)
    if kind != "pydantic" and base not in {list, dict}:
        assert type(round_trip(kind, subclass, subclass(*arguments))) is subclass


def test_a_safe_string_works_wherever_a_string_does():
    text = SafeString("a")

    sent = encode({text: [text]}, type=text, key=text, topic=text, headers={text: text})

    assert sent.payload == b'{"a":["a"]}'


@pytest.mark.parametrize("kind", ["pydantic", "struct", "dataclass", "frozen"])
def test_a_parameterized_class_has_the_type_of_its_generic_class(kind):
    bases = {"pydantic": [pydantic.BaseModel], "struct": [msgspec.Struct]}.get(kind, [])

    @dataclass
    class ByCard:
        digits: str

    @message("changed", revision=2)
    class Changed(*bases, Generic[T]):
        payment: T

    if not bases:
        dataclass(Changed, frozen=kind == "frozen")
    upcast(Changed, from_revision=1)(lambda old: {"payment": old})
    event, handlers = Changed[ByCard](payment=ByCard("42")), Handlers()

    sent = encode(event)
    handlers.add(Changed[ByCard], lambda *_: None, into=None, topic=None)

    assert handlers.of(sent)[1] == event
    assert handlers.of(Message(type="changed", payload=b'{"digits": "42"}'))[1] == event
    assert encode(event, type=Changed[ByCard]).payload == sent.payload
