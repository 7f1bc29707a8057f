"""Encode an event as JSON, verify that it round-trips, and explain which part does not."""

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from typing import Any, NamedTuple, get_type_hints
from uuid import UUID

import msgspec

from postroom._internal.logs import warn_once
from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.serializers import (
    field_names,
    lenient_writers,
    models_in,
    nested_kinds,
    objects_in,
    plain,
    reader,
    to_json,
    writer,
)
from postroom.errors import InvalidMessage


class _Codec(NamedTuple):
    """The cached encoder and decoder for the events of one class."""

    write: Callable[[object], bytes]
    read: Callable[[bytes], object]
    comparable: bool
    """Whether two events with the same content are equal."""
    allows_naive: bool
    """Whether a datetime may lack a time zone, as in a task's call, which no other system reads."""


def payload_of(event: object, cls: Any) -> bytes:
    """Return the event as JSON. Raises `InvalidMessage` unless it decodes to an equal value."""
    try:
        return _checked_payload(event, cls)
    except InvalidMessage:
        from postroom.codecs.unset_fields import has_generated_default  # noqa: PLC0415 - rare

        # Only a task's call may take another form, because no other system reads it.
        for write in lenient_writers(has_generated_default) if _allows_naive(type(event)) else ():
            with suppress(*JSON_ERRORS):
                payload = write(event)
                if is_same_content(event, reader(cls)(payload)):
                    return payload
        if cls is not type(event) or (parameterized := _parameterized(event)) is None:
            raise
    return _checked_payload(event, parameterized)


def _parameterized(event: object) -> Any:
    """Return `Changed[ByCard]` for an instance of a generic class, if the arguments are known."""
    cls: Any = type(event)
    if (recorded := getattr(event, "__orig_class__", None)) is not None:
        return recorded
    if not (parameters := getattr(cls, "__parameters__", ())):
        return None
    # A frozen or slotted instance cannot record them, so take them from its fields.
    try:
        hints = get_type_hints(cls)
    except NameError:
        return None
    held = {hint: type(getattr(event, name)) for name, hint in hints.items() if hint in parameters}
    return cls[tuple(held[each] for each in parameters)] if len(held) == len(parameters) else None


def _checked_payload(event: object, cls: Any) -> bytes:
    actual: Any = type(event)
    try:
        write, read, comparable, allows_naive = _codec(actual, cls)
        payload = write(event)
        back = read(payload)
    except NameError as error:
        raise InvalidMessage(
            f"{actual.__qualname__}: {error}; annotations are needed at run time, so import that "
            "name at the top of the class's module, outside TYPE_CHECKING"
        ) from error
    except JSON_ERRORS as error:
        raise InvalidMessage(_explain(event, error)) from error
    try:
        same = event == back if comparable else plain(event) == plain(back)
        same = same or _content(event) == _content(back)
    except ArithmeticError, TypeError, ValueError, RecursionError:  # as for a signaling NaN
        same = False
    if not same:
        raise InvalidMessage(_explain(event, None, _changed_part(event, back)))
    if cls is not Any and not allows_naive:
        _refuse_naive(event, cls)
    return payload


def is_same_content(value: object, decoded: object) -> bool:
    """Return whether a value has survived its round trip."""
    try:
        return value == decoded or _content(value) == _content(decoded)
    except ArithmeticError, TypeError, ValueError, RecursionError:
        return False


def _changed_part(value: object, decoded: object) -> str:
    """Return the path of the first part that has changed, with both types if they differ."""
    are_dicts = isinstance(value, dict) and isinstance(decoded, dict)
    if type(value) is not type(decoded) and not are_dicts:
        return f" (from {type(value).__qualname__} to {type(decoded).__qualname__})"
    decoded_parts = dict(parts_of(decoded))
    for step, part in parts_of(value):
        if step in decoded_parts and not is_same_content(part, decoded_parts[step]):
            return step + _changed_part(part, decoded_parts[step])
    return ""


def _content(value: object) -> object:
    """Return a form of the value that compares by content, where `==` does not.

    A time in a repeated or skipped hour equals no time of another zone (PEP 495), and a nested
    class may compare by identity.
    """
    if isinstance(value, datetime) and value.utcoffset() is not None:
        return value.astimezone(UTC)
    if isinstance(value, Mapping):
        return {_content(key): _content(item) for key, item in value.items()}
    for container in (list, tuple, set, frozenset):
        if isinstance(value, container):
            return container(map(_content, value))
    cls = type(value)
    if not (names := field_names(cls)):
        return value
    declared = getattr(cls, "__dataclass_fields__", {})
    compared = [name for name in names if name not in declared or declared[name].compare]
    compared += ["__pydantic_private__", "__pydantic_extra__"]
    return cls, *(_content(getattr(value, name, None)) for name in compared)


@cache
def _codec(actual: Any, cls: Any) -> _Codec:
    config = getattr(actual, "__struct_config__", None)
    comparable = actual.__eq__ is not object.__eq__ and (config is None or config.eq)
    codec = _Codec(writer(actual), reader(cls), comparable, _allows_naive(actual))
    if not codec.allows_naive:
        _warn_of_computed_fields(cls)
    return codec


def _warn_of_computed_fields(cls: Any) -> None:
    for model in models_in(cls):
        from postroom.codecs.pydantic_models import computed_fields  # noqa: PLC0415 - optional

        if names := ", ".join(computed_fields(model)):
            warn_once(model.__qualname__, f"its computed fields are not sent ({names})", _AS_IT_IS)


def _allows_naive(cls: type) -> bool:
    return hasattr(cls, "__postroom_naive_times__")


def _refuse_naive(event: object, cls: Any) -> None:
    fields = _datetime_fields(cls)
    if fields is None or type(event) is not cls:
        _refuse_naive_in(event, "")
        return
    for name in fields:
        value = getattr(event, name)
        if type(value) is not datetime or value.tzinfo is not UTC:
            _refuse_naive_in(value, f".{name}")


def _refuse_naive_in(whole: object, path: str) -> None:
    if any(map(_is_naive, objects_in(whole))):  # only an error needs the slow paths
        place = next(place for place, value in walk(whole, path) if _is_naive(value))
        raise InvalidMessage(f"{place} {_NAIVE}")


def _is_naive(value: object) -> bool:
    return isinstance(value, datetime) and value.utcoffset() is None


@cache
def _datetime_fields(cls: Any) -> Collection[str] | None:
    """Return the fields of the class that can contain a value that decodes as a datetime.

    Returns None if the class is not a dataclass or struct but may contain datetimes.
    """
    whole = msgspec.inspect.type_info(cls)
    if isinstance(whole, msgspec.inspect.DataclassType | msgspec.inspect.StructType):
        return [field.name for field in whole.fields if _has_times(field.type)]
    return None if _has_times(whole) else ()


def _has_times(kind: msgspec.inspect.Type) -> bool:
    # A custom type is a pydantic model, which may contain anything.
    timed = msgspec.inspect.DateTimeType | msgspec.inspect.CustomType
    return any(isinstance(part, timed) for part in nested_kinds(kind))


_AS_IT_IS = "if another system expects the class's own JSON, declare @message(..., codec=Codec())"
_NAIVE = f"is a datetime without a time zone; use datetime.now(UTC), or {_AS_IT_IS}"


def _explain(event: object, error: Exception | None, changed: str = "") -> str:
    """Return an error message that names the field that does not round-trip, and the fix."""
    name, private = type(event).__qualname__, ""
    try:
        for path, value in walk(event, ""):
            problem = _problem_of(value)
            if problem and not (problem is _NAIVE and _allows_naive(type(event))):
                return f"{name}{path} {problem}"
            if path.rpartition(".")[2].startswith("_"):
                private = private or path
    except RecursionError:
        return f"{name} contains itself or is nested too deeply; refer to nested objects by id"
    hint = f"; {private} begins with _, and such fields are not serialized" if private else ""
    has_own_json = hasattr(event, "__pydantic_serializer__")
    other_fix = f"; {_AS_IT_IS}" if has_own_json else ""
    if error is not None:
        return f"{name} would not survive a JSON round trip: {error}{hint}{other_fix}"
    return (
        f"{name}{changed} would decode to a different value{hint}; annotate its fields with the "
        "types that they hold (sets, tuples, UUIDs and times need it), and make it compare by value"
        f"{other_fix}"
    )


def _problem_of(value: object) -> str | None:
    lost = isinstance(value, float) and not math.isfinite(value)
    if lost or (isinstance(value, Decimal) and not value.is_finite()):
        return f"is {value}, which does not survive a JSON round trip; use None or a string"
    if isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError as error:
            return surrogate(error)
    if _is_naive(value):
        return _NAIVE
    if not list(parts_of(value)):
        try:
            to_json(value)
        except JSON_ERRORS as error:
            return f"is a {type(value).__qualname__}, which JSON cannot represent ({error})"
    return None


def surrogate(error: UnicodeEncodeError) -> str:
    """Return an error message that locates the lone surrogate in a string."""
    return (
        f"contains the lone surrogate U+{ord(error.object[error.start]):04X} at position "
        f"{error.start}, which is not a valid character; decode the text with errors='replace'"
    )


def walk(value: object, path: str) -> Iterator[tuple[str, object]]:
    """Yield a value and all its nested values, each with its path."""
    yield path, value
    if type(value) not in _LEAVES:
        for step, part in parts_of(value):
            yield from walk(part, path + step)


_LEAVES = frozenset({str, int, float, bool, bytes, type(None), Decimal, UUID, datetime})
"""Common types without nested values; a fast path, because `_parts` is slow to find none."""


def parts_of(value: object) -> Iterator[tuple[str, object]]:
    """Yield the direct children of a value: fields, items and keys."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield f" key {key!r:.40}", key
            yield f"[{key!r:.40}]", item
    elif isinstance(value, list | tuple | set | frozenset):
        for index, item in enumerate(value):
            yield f"[{index}]", item
    else:
        for name in field_names(type(value)):
            if hasattr(value, name):
                yield f".{name}", getattr(value, name)
