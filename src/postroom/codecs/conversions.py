"""Read JSON that does not fit its class as it is, if a conversion loses nothing.

msgspec's `strict=False` would lose some: it reads "null" as None, and rounds 3.0000000000000001.

A float such as 3.0 becomes an `int` only below 2**53, and text becomes a `float` only if it keeps
all digits. NaN and Infinity are read, so that one in an unknown field does no harm; `decoding`
refuses an event that has one.
"""

import json
import re
from contextlib import suppress
from decimal import Decimal
from typing import Any

import msgspec
from msgspec import inspect as types

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.foreign import ROUNDS_UP, field_types
from postroom.codecs.serializers import JsonNumber, codec_of, is_model, models_in, read_part, reader

_INTEGER = re.compile(r"(-?(?:0|[1-9][0-9]*))(?:\.0+)?")
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]{1,3})?")
_NON_FINITE = {"NaN", "Infinity", "-Infinity"}
_BOOLEANS = {"true": True, "false": False, 1: True, 0: False}
_EXACT_FLOATS = 2**53
"""From here on, a sender's float may have rounded the integer."""
_FROM_TEXT = (
    types.StrType,
    types.BytesType,
    types.ByteArrayType,
    types.DateTimeType,
    types.DateType,
    types.TimeType,
    types.TimeDeltaType,
    types.UUIDType,
    types.DecimalType,
)


def read_converted(document: bytes, cls: Any) -> Any:
    """Return the event; None if there is nothing to convert. Raises one of `JSON_ERRORS`."""
    if is_model(cls):  # pydantic converts numbers itself, unless the model is strict
        return codec_of(cls) and _read_own_output(cls, document)
    try:
        data = json.loads(
            document.decode(), parse_float=JsonNumber.parse, parse_constant=JsonNumber.parse
        )
    except JSON_ERRORS:
        return None
    return from_converted(data, cls)


def from_converted(data: object, cls: Any) -> Any:
    """Like `read_converted`, for plain data."""
    if is_model(cls):
        return None
    converter = _Converter()
    converted = converter.convert(data, types.type_info(cls))
    has_codec = codec_of(cls) is not None
    if not (converter.has_converted or (has_codec and models_in(cls))):
        return None

    def read_custom(kind: Any, value: object) -> object:
        if not is_model(kind):
            return read_part(kind, value)
        document = json.dumps(value).encode()  # which keeps NaN
        return _read_own_output(kind, document) if has_codec else reader(kind)(document)

    return msgspec.convert(converted, cls, dec_hook=read_custom, str_keys=True)


def _read_own_output(cls: type, document: bytes) -> object:
    """A codec writes a model with its output aliases, which pydantic does not read."""
    from postroom.codecs import pydantic_models  # noqa: PLC0415 - pydantic is optional

    return pydantic_models.read_own_output(cls, document)


class _Converter:
    def __init__(self) -> None:
        self.has_converted = False

    def convert(self, value: object, kind: types.Type | None) -> object:
        """Return the data for `msgspec.convert`, which reports whatever still does not fit."""
        options = _options(kind)
        if any(isinstance(option, types.RawType) for option in options):
            return msgspec.Raw(json.dumps(value, separators=(",", ":")).encode())
        untyped = types.AnyType() if _has(options, types.AnyType | types.CustomType) else None
        if isinstance(value, dict):
            kind = next((option for option in options if _takes_object(option, value)), None)
            fields, other = field_types(kind), getattr(kind, "value_type", untyped)
            return {key: self.convert(item, fields.get(key, other)) for key, item in value.items()}
        if isinstance(value, list):
            kind = next((option for option in options if _takes_array(option, value)), None)
            tag = [] if getattr(kind, "tag", None) is None else [None]
            places = iter(getattr(kind, "item_types", [*tag, *field_types(kind).values()]))
            other = getattr(kind, "item_type", untyped)
            return [self.convert(item, next(places, other)) for item in value]
        return self._convert_simple(value, options)

    def _convert_simple(self, value: object, options: list[types.Type]) -> object:
        classes = {cls for option in options for cls in _json_classes(option)}
        text = value.text if isinstance(value, JsonNumber) else None
        self.has_converted |= text in _NON_FINITE
        if text is not None and float not in classes and _has(options, types.DecimalType):
            return Decimal(text)
        if isinstance(value, str) and _has(options, types.DateTimeType | types.TimeType):
            return ROUNDS_UP.sub(rb"\1", value.encode()).decode()
        plain = value if text is None else float(text)
        for cls in () if type(plain) in classes else (int, float, bool):
            if cls in classes and (converted := _without_loss(value, cls)) is not None:
                self.has_converted = True
                plain = converted
                break
        return plain


def _without_loss(value: object, cls: type) -> float | None:
    """Return the value as an int, float or bool; None if that would lose something."""
    if cls is bool:
        return _BOOLEANS.get(value) if isinstance(value, str | int) else None
    if cls is int and isinstance(value, float):
        is_whole = value.is_integer() and abs(value) < _EXACT_FLOATS
        with suppress(ArithmeticError):  # an exponent beyond Decimal's range
            return (
                int(value) if is_whole and Decimal(getattr(value, "text", value)) == value else None
            )
    if not isinstance(value, str):
        return None
    if cls is int:
        return int(found[1]) if (found := _INTEGER.fullmatch(value)) else None
    is_exact = _NUMBER.fullmatch(value) and Decimal(value) == Decimal(repr(float(value)))
    return float(value) if is_exact else None


def _options(kind: types.Type | None) -> list[types.Type]:
    """Return the members of a union, or else the type itself."""
    if isinstance(kind, types.UnionType):
        return [option for member in kind.types for option in _options(member)]
    if isinstance(kind, types.Metadata):
        return _options(kind.type)
    return [] if kind is None else [kind]


def _has(options: list[types.Type], kind: Any) -> bool:
    return any(isinstance(option, kind) for option in options)


def _json_classes(kind: types.Type) -> set[type]:
    """Return the classes of the simple JSON values from which msgspec reads the type."""
    if isinstance(kind, types.LiteralType):
        return set(map(type, kind.values))
    if isinstance(kind, types.EnumType):
        return {type(member.value) for member in kind.cls}
    if isinstance(kind, types.CustomType):
        return {cls for cls in (int, float) if cls in getattr(kind.cls, "__mro__", ())}
    simple: dict[type, set[type]] = {
        types.IntType: {int},
        types.FloatType: {float},
        types.BoolType: {bool},
    }
    return {str} if isinstance(kind, _FROM_TEXT) else simple.get(type(kind), set())


def _takes_object(kind: types.Type, value: dict[object, object]) -> bool:
    if isinstance(kind, types.StructType):
        return not kind.array_like and (kind.tag is None or value.get(kind.tag_field) == kind.tag)
    return isinstance(kind, types.DictType | types.DataclassType | types.TypedDictType)


def _takes_array(kind: types.Type, value: list[object]) -> bool:
    if isinstance(kind, types.StructType):
        return kind.array_like and (kind.tag is None or value[:1] == [kind.tag])
    return isinstance(kind, types.CollectionType | types.TupleType | types.NamedTupleType)
