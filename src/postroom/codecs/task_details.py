"""Record what JSON drops from a task's arguments although `==` holds: time zones and enums."""

import sys
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from datetime import datetime, time
from enum import Enum
from functools import partial, reduce
from itertools import count
from operator import is_
from typing import Any
from zoneinfo import ZoneInfo

import msgspec

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.serializers import field_names, objects_in, to_json

_PLAIN = frozenset({str, int, float, bool, type(None)})


def details_of(value: object, *, is_untyped: bool) -> dict[str, str]:
    """Return a zone or an enum's class by path; raises ValueError for what would be lost."""
    details: dict[str, str] = {}
    if not any(map(_may_have_details, {type(part) for part in objects_in(value)})):
        return details

    def record(part: Any, path: str) -> object:
        cls = type(part)
        if isinstance(part, datetime | time) and (zone := _zone_of(part)):
            details[path] = zone
        elif isinstance(part, Enum) and is_untyped:
            details[path] = f"{cls.__module__}:{cls.__qualname__}"
            if _class_named(details[path]) is not cls:
                raise ValueError(f"a worker cannot find {cls.__qualname__}; annotate the parameter")
        elif (names := getattr(cls, "__sqlmodel_relationships__", ())) and _has_rows(part, names):
            raise ValueError(f"{cls.__name__} would arrive without {', '.join(names)}; pass its id")
        return part

    with suppress(RecursionError):  # the put refuses a value that contains itself
        _mapped(value, "", record)
    return details


def _may_have_details(cls: type) -> bool:
    return issubclass(cls, datetime | time | Enum) or hasattr(cls, "__sqlmodel_relationships__")


def with_details(value: object, details: Mapping[str, str]) -> object:
    """Apply a result of `details_of` to the decoded value, whose type may have changed since."""
    return _mapped(value, "", partial(_restored, details))


def _restored(details: Mapping[str, str], part: object, path: str) -> object:
    if (detail := details.get(path)) is None:
        return part
    if ":" in detail:
        cls = _class_named(detail)
        return part if cls is None or isinstance(part, Enum) else cls(part)
    if isinstance(part, datetime):
        return part.astimezone(ZoneInfo(detail))
    return part.replace(tzinfo=ZoneInfo(detail)) if isinstance(part, time) else part


def _zone_of(moment: datetime | time) -> str | None:
    zone = moment.tzinfo
    # A time of pytz keeps its offset in a sum, so the offset is all of it.
    if zone is None or zone.utcoffset(None) is not None or hasattr(zone, "localize"):
        return None
    if not (isinstance(zone, ZoneInfo) and zone.key):
        raise ValueError("its time zone has no name to store; use zoneinfo.ZoneInfo(NAME)")
    return zone.key


def _class_named(name: str) -> type[Enum] | None:
    """A stored call must not make a worker import a module."""
    module, _, qualified = name.partition(":")
    found: Any = sys.modules.get(module)
    found = reduce(lambda owner, step: getattr(owner, step, None), qualified.split("."), found)
    return found if isinstance(found, type) and issubclass(found, Enum) else None


def _has_rows(row: object, relationships: Collection[str]) -> bool:
    """Return whether a SQLModel row has related rows, or could load some."""
    state = sys.modules["sqlalchemy"].inspect(row, raiseerr=False)
    return state is not None and (state.has_identity or any(map(vars(row).get, relationships)))


def _mapped(value: Any, path: str, change: Callable[[Any, str], object]) -> Any:
    """Apply `change` to each part. A changed container is copied, and an object is modified."""
    if type(value) in _PLAIN:
        return change(value, path)
    if isinstance(value, Mapping):
        old = list(value.items())
        new = [_mapped(pair, f"{path}/{_step(pair[0])}", change) for pair in old]
        return value if all(map(is_, new, old, strict=True)) else dict(new)
    if isinstance(value, list | tuple | set | frozenset):
        steps = map(_step, value) if isinstance(value, set | frozenset) else count()
        new = [_mapped(item, f"{path}/{next(steps)}", change) for item in value]
        build = getattr(value, "_make", type(value))
        return value if all(map(is_, new, value, strict=True)) else build(new)
    for name in field_names(type(value)):
        field = getattr(value, name, None)
        if (part := _mapped(field, f"{path}/{name}", change)) is not field:
            is_struct = isinstance(value, msgspec.Struct)
            (msgspec.structs.force_setattr if is_struct else object.__setattr__)(value, name, part)
    return change(value, path)


def _step(key: object) -> str:
    """Return a name that is the same before and after the round trip."""
    try:
        return to_json(key).decode()
    except JSON_ERRORS:
        return str(key)
