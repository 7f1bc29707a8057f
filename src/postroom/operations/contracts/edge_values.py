"""The usual and the extreme values of a schema for a simple value; none depends on the run."""

import math
import re
import string
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from importlib import import_module
from typing import Any
from uuid import NAMESPACE_URL, uuid5
from zlib import crc32

from postroom.operations.contracts.schemas import Schema

Choices = tuple[object, ...]
"""Values for one purpose, the best first; an example gets the first that its class accepts."""

_MAX_LENGTH = 2048
_LARGE = (2**53 - 1, 10**9, 10**6, 1000, 100)
_DIGITS = ("1.123456789012345678", "1.123456789", "1.123456", "1.1234", "1.123", "1.12")
_UUID = "0190b1de-7c00-4000-8000-000000000001"
_UUID_VERSIONS = tuple(_UUID.replace("-4000-", f"-{version}000-") for version in "4713568")
_COMMON_TEXTS = (
    *("user@example.com", "https://example.com/", "EUR", "DE", "en", "123456", "+12025550123"),
    *("2020-01-02", "2020-01-02T03:04:05Z", "UTC", "192.0.2.1", "2001:db8::1", "{}", "[]", _UUID),
)
"""For a validator, whose rule no schema shows."""
_TIMES = ("2020-01-02T03:04:05", "2100-12-31T23:59:59.123456", "1969-07-20T20:17:40")
_BASE64: list[Choices] = [("ZGF0YQ==",), ("",), ("/wD+",)]
_BY_FORMAT: dict[str, list[Choices]] = {
    "date-time": [(f"{_TIMES[0]}Z",), (f"{_TIMES[1]}+05:30",), (f"{_TIMES[2]}Z",)],
    "iso-date-time": [(_TIMES[0],), (f"{_TIMES[1]}+05:30", _TIMES[1]), (_TIMES[2],)],
    "date": [(text[:10],) for text in _TIMES],
    "iso-time": [("03:04:05", "03:04:05Z"), ("23:59:59.123456", "23:59:59.123456+05:30")],
    "iso-duration": [("PT60S",), ("PT0S",), ("P400DT1.5S",), ("-PT1S",)],
    "time": [("03:04:05Z",), ("23:59:59.123456+05:30",)],
    "duration": [("PT60S",), ("PT0S",), ("P400DT1S",)],
    **dict.fromkeys(("base64", "byte"), _BASE64),
}
_ANY: list[Choices] = [("text",), (1.5,), (True,), ([1],), ({"key": "text"},), (None,)]
_CHARACTERS = string.ascii_letters + string.digits + string.punctuation + " "
_CATEGORIES = {"DIGIT": r"\d", "WORD": r"\w", "SPACE": r"\s"}


def edge_values(schema: Schema, name: str) -> list[Choices]:
    """Return the choices, starting with a usual value that differs with the field's `name`."""
    kind = schema.get("type")
    if "const" in schema or "enum" in schema:
        return [(value,) for value in schema.get("enum") or [schema.get("const")]]
    if kind in {"null", "boolean"}:
        return [(None,)] if kind == "null" else [(True,), (False,)]
    if kind in {"integer", "number"} or schema.get("format") == "decimal":
        choices = _numbers(schema, name)
    else:
        choices = _texts(schema, name) if kind == "string" else _ANY
    given = schema.get("examples")
    return [(example,) for example in given] + choices if isinstance(given, list) else choices


def _numbers(schema: Schema, name: str) -> list[Choices]:
    is_integer = schema["type"] == "integer"
    multiple = Decimal(str(schema.get("multipleOf", 0)))
    step = multiple or Decimal(1 if is_integer else "0.01")
    lowest = _bound(schema, "minimum", "exclusiveMinimum", step)
    highest = _bound(schema, "maximum", "exclusiveMaximum", -step)

    def allowed(*values: Decimal | float | str) -> Choices:
        numbers = [min(max(Decimal(value), lowest), highest) for value in values]
        if multiple:
            numbers = [number // multiple * multiple for number in numbers]
        return tuple(map({"integer": int, "number": float, "string": str}[schema["type"]], numbers))

    usual = 2 + crc32(name.encode()) % 90
    choices = [
        allowed(usual, 1, 100, 2020),
        allowed(0),
        allowed(*(-number for number in _LARGE), -1),
        allowed(*_LARGE),
    ]
    if is_integer:
        return choices
    return [
        allowed(f"{usual}.5", "0.5"),
        *choices,
        allowed(*_DIGITS, *(f"0{text[1:]}" for text in _DIGITS)),
    ]


def _bound(schema: Schema, inclusive: str, exclusive: str, step: Decimal) -> Decimal:
    if exclusive in schema:
        return Decimal(str(schema[exclusive])) + step
    return Decimal(str(schema.get(inclusive, math.copysign(math.inf, -step))))


def _texts(schema: Schema, name: str) -> list[Choices]:
    text_format = str(schema.get("format") or schema.get("contentEncoding") or "")
    if text_format.startswith("uuid"):
        return [(str(uuid5(NAMESPACE_URL, name)), *_UUID_VERSIONS)]
    if text_format in _BY_FORMAT:
        return _BY_FORMAT[text_format]
    shortest: int = min(schema.get("minLength", 0), _MAX_LENGTH)
    longest: int = min(schema.get("maxLength", max(256, shortest)), _MAX_LENGTH)

    def fitted(text: str) -> str:
        return text.ljust(shortest, "x")[:longest]

    pattern = schema.get("pattern") or schema.get("x-pattern")
    matches = _matching(pattern, shortest, longest) if pattern else []
    return [
        (*matches[:1], fitted(name), *_COMMON_TEXTS),
        *((text,) for text in matches[1:]),
        (fitted(""),),
        tuple(fitted("x" * length) for length in (longest, 100, 64, 32, 16)),
        (fitted("Zoë & Søn, 東京"),),
    ]


def _matching(pattern: str, shortest: int, longest: int) -> list[str]:
    """Return texts for the pattern; none if Python cannot parse it."""
    with suppress(re.error):
        parsed = import_module("re._parser").parse(pattern)  # nothing public parses a pattern
        lengths = (max(shortest, 1), shortest, longest, 32, 8, 3)
        return [_sample(parsed, turn, length) for turn, length in enumerate(lengths)]
    return []


def _sample(parsed: Iterable[tuple[object, Any]], turn: int, length: int) -> str:
    """Return a match; `turn` chooses among alternatives, and `length` is that of a repetition."""
    text = ""
    for operator, argument in parsed:
        match str(operator):
            case "LITERAL":
                text += chr(argument)
            case "ANY" | "NOT_LITERAL":
                text += "x"
            case "IN":
                text += _member(argument, turn)
            case "BRANCH":
                text += _sample(argument[1][turn % len(argument[1])], turn, length)
            case "SUBPATTERN":
                text += _sample(argument[-1], turn, length)
            case "MAX_REPEAT" | "MIN_REPEAT":
                least, most, part = argument
                times = min(max(least, min(length, most)), _MAX_LENGTH)
                text += _sample(part, turn, min(length, 1)) * times
        text = text[: 2 * _MAX_LENGTH]
    return text


def _member(items: list[tuple[object, Any]], turn: int) -> str:
    """Return a character of a set such as `[a-z_]`, from another of its parts in each turn."""
    parts = [_characters(str(operator), argument) for operator, argument in items]
    if str(items[0][0]) == "NEGATE":
        return next((letter for letter in _CHARACTERS if letter not in "".join(parts)), "")
    characters = parts[turn % len(parts)]
    return characters[-1:] if turn // len(parts) % 2 else characters[:1]


def _characters(operator: str, argument: Any) -> str:
    if operator == "RANGE":
        return "".join(map(chr, range(argument[0], argument[1] + 1)))
    if operator == "CATEGORY":
        escape = _CATEGORIES[str(argument).rpartition("_")[2]]
        return "".join(
            re.findall(escape.upper() if "NOT" in str(argument) else escape, _CHARACTERS)
        )
    return chr(argument) if operator == "LITERAL" else ""
