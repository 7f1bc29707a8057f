"""Find the fields of a class that can contain a datetime."""

from collections.abc import Collection, Iterator
from functools import cache
from typing import Any

import msgspec


@cache
def timed_fields(cls: Any) -> Collection[str] | None:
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
    return any(isinstance(part, timed) for part in _kinds(kind))


def _kinds(kind: msgspec.inspect.Type) -> Iterator[msgspec.inspect.Type]:
    """Yield this type and all its nested types, each once."""
    waiting: list[object] = [kind]
    seen: set[int] = set()
    while waiting:
        item = waiting.pop()
        if id(item) in seen:
            continue
        seen.add(id(item))
        if isinstance(item, tuple | list):
            waiting.extend(item)
        elif isinstance(item, msgspec.inspect.Type):
            yield item
            waiting.extend(getattr(item, name) for name in item.__struct_fields__)
        elif isinstance(item, msgspec.inspect.Field):
            waiting.append(item.type)
