"""Explain which part of an event JSON cannot represent, and how to fix it."""

import math
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from decimal import Decimal
from uuid import UUID

from postroom.codecs.text import UNFIT, written

NAIVE = "is a time without a zone; use datetime.now(UTC)"


def cause(event: object, error: Exception | None) -> str:
    """Return an error message that names the field that does not round-trip, and the fix."""
    name, private = type(event).__qualname__, ""
    try:
        for path, value in walk(event, ""):
            if said := _wrong(value):
                return f"{name}{path} {said}"
            if path.rpartition(".")[2].startswith("_"):
                private = private or path
    except RecursionError:
        return f"{name} contains itself, or too many levels; refer to what is in it by an id"
    hint = f"; {private} begins with _, and such fields do not travel" if private else ""
    if error is not None:
        return f"{name} would not come back unchanged: {error}{hint}"
    return (
        f"{name} would come back different from what was put{hint}; annotate its fields with the "
        "types that they hold (sets, tuples, UUIDs and times need it), and let it compare by value"
    )


def _wrong(value: object) -> str | None:
    lost = isinstance(value, float) and not math.isfinite(value)
    if lost or (isinstance(value, Decimal) and not value.is_finite()):
        return f"is {value}, which does not come back unchanged; use None or text"
    if isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError as error:
            return surrogate(error)
    if isinstance(value, datetime) and value.utcoffset() is None:
        return NAIVE
    if not list(_parts(value)):
        try:
            written(value)
        except UNFIT as error:
            return f"is a {type(value).__qualname__}, which JSON cannot hold ({error})"
    return None


def surrogate(error: UnicodeEncodeError) -> str:
    """Return an error message that locates the lone surrogate in a string."""
    return (
        f"contains the lone surrogate U+{ord(error.object[error.start]):04X} at position "
        f"{error.start}, which is no character; decode the text with errors='replace'"
    )


def walk(value: object, path: str) -> Iterator[tuple[str, object]]:
    """Yield a value and all its nested values, each with its path."""
    yield path, value
    if type(value) not in _LEAVES:
        for step, part in _parts(value):
            yield from walk(part, path + step)


_LEAVES = frozenset({str, int, float, bool, bytes, type(None), Decimal, UUID, datetime})
"""Common types without nested values; a fast path, because `_parts` is slow to find none."""


def _parts(value: object) -> Iterator[tuple[str, object]]:
    """Yield the direct children of a value: fields, items and keys."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield f" key {key!r:.40}", key
            yield f"[{key!r:.40}]", item
    elif isinstance(value, list | tuple | set | frozenset):
        for index, item in enumerate(value):
            yield f"[{index}]", item
    else:
        for name in _fields(type(value)):
            if hasattr(value, name):
                yield f".{name}", getattr(value, name)


def _fields(cls: type) -> Iterable[str]:
    """Return the names of the fields of a struct, dataclass, pydantic model or attrs class."""
    for listed in ("__struct_fields__", "__dataclass_fields__", "__pydantic_fields__"):
        if hasattr(cls, listed):
            names: Iterable[str] = getattr(cls, listed)
            return names
    return [each.name for each in getattr(cls, "__attrs_attrs__", ())]
