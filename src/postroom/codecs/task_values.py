"""Store the arguments that a message's field could not hold.

Each is written as plain JSON, with a *shape* beside it if the JSON alone does not tell its type.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from importlib.util import find_spec
from typing import Any, NamedTuple, TypeAliasType, get_args, get_origin
from uuid import UUID

import msgspec

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.roundtrip import is_same_content
from postroom.codecs.serializers import reader, to_json, unsupported_class

_SCALARS = {cls.__name__: cls for cls in (UUID, datetime, date, time, timedelta, Decimal, bytes)}
_SEQUENCES = {cls.__name__: cls for cls in (list, tuple, set, frozenset)}


class Stored(NamedTuple):
    """An argument as it is in the payload."""

    json: Any
    shape: Any


def store_untyped(value: object) -> Stored | None:
    """Return the form of an unannotated argument; None if it needs no shape, or none helps.

    Raises ValueError for a value whose change the put would not notice.
    """
    try:
        shape = _shape_of(value)
    except RecursionError:
        return None
    with suppress(*JSON_ERRORS):
        if shape is not None:
            stored = Stored(msgspec.json.decode(to_json(value)), shape)
            if is_same_content(value, restore_untyped(*stored)):
                return stored
    return None


def _shape_of(value: Any) -> Any:
    """Return None for plain JSON, a type's name, or a container's name and its items' shapes."""
    if isinstance(value, dict):
        if hasattr(value, "getlist"):  # Django's and Werkzeug's; JSON would get their lists
            raise ValueError(
                f"a {type(value).__name__} has several values for each key; pass a plain dict"
            )
        pairs = [[_shape_of_key(key), _shape_of(item)] for key, item in value.items()]
        return ["dict", pairs] if any(map(any, pairs)) else None
    for name, cls in _SEQUENCES.items():
        if isinstance(value, cls):
            items = [_shape_of(item) for item in value]
            return [name, items] if cls is not list or any(items) else None
    return next((name for name, cls in _SCALARS.items() if isinstance(value, cls)), None)


def _shape_of_key(key: object) -> Any:
    return "int" if isinstance(key, int) else _shape_of(key)


def restore_untyped(json: Any, shape: Any) -> Any:
    """Return the argument that `store_untyped` was given; raises one of `JSON_ERRORS`."""
    match shape:
        case None:
            return json
        case "int":
            return int(json)
        case str() if shape in _SCALARS:
            return msgspec.convert(json, _SCALARS[shape])
        case ["dict", list(pairs)]:
            return {
                restore_untyped(key, key_shape): restore_untyped(item, item_shape)
                for (key, item), (key_shape, item_shape) in zip(
                    dict(json).items(), pairs, strict=True
                )
            }
        case [str(name), list(items)] if name in _SEQUENCES:
            return _SEQUENCES[name](
                restore_untyped(item, item_shape)
                for item, item_shape in zip(json, items, strict=True)
            )
    raise ValueError("its stored type is unknown")


_UNION_WORDS = ("typing.Optional", "typing.Union", "None", "NoneType")


class _Member(NamedTuple):
    """One type of a union, or the only type."""

    name: str
    cls: object
    validate: Callable[[Any], Any]
    write: Callable[[Any], bytes]
    read: Callable[[bytes], Any]


class Converter:
    """Converts one parameter, whose type is one of pydantic's or a union that msgspec refuses.

    The shape of a union's value is the name of its type, so equal JSON can mean different classes.
    """

    def __init__(self, annotations: list[Any]) -> None:
        """Take the types of the union; raises TypeError for one that JSON cannot represent."""
        self._members = [_member_of(annotation) for annotation in annotations]
        names = [member.name for member in self._members]
        for index, annotation in enumerate(annotations):
            if names.count(names[index]) > 1:  # as in `v1.Order | v2.Order`
                self._members[index] = self._members[index]._replace(name=repr(annotation))

    def store(self, value: object) -> Stored:
        """Raise ValueError unless the value has one of the types, and would come back unchanged."""
        errors: list[str] = []
        for member in sorted(self._members, key=lambda member: member.cls is not type(value)):
            try:
                valid = member.validate(value)
                payload = member.write(valid)
                if is_same_content(valid, member.read(payload)):
                    shape = member.name if len(self._members) > 1 else None
                    return Stored(msgspec.json.decode(payload), shape)
                errors.append(f"it would come back changed as {member.name}")
            except JSON_ERRORS as error:
                errors.append(str(error))
        raise ValueError("; ".join(errors))

    def restore(self, json: Any, shape: Any) -> Any:
        """Return the value as the type that stored it, or else as the first one that fits."""
        payload = to_json(json)
        errors: list[str] = []
        names = [member.name for member in self._members]
        if isinstance(shape, str) and shape not in names:
            shape = next((name for name in names if _words_of(name) == _words_of(shape)), None)
        for member in sorted(self._members, key=lambda member: member.name != shape):
            try:
                return member.read(payload)
            except JSON_ERRORS as error:
                errors.append(str(error))
        raise ValueError("; ".join(errors))


def _words_of(name: str) -> list[str]:
    """Return what `X | None` has in common with `typing.Optional[X]`, as Python 3.13 stored it."""
    return [word for word in re.findall(r"[\w.]+", name) if word not in _UNION_WORDS]


def _member_of(annotation: Any) -> _Member:
    origin = get_origin(annotation)
    name = annotation.__name__ if origin is None else repr(annotation)
    try:
        cls = unsupported_class(annotation)
    except JSON_ERRORS as error:
        problem = str(error)
    else:
        if cls is None:
            return _Member(name, origin or annotation, _unchanged, to_json, reader(annotation))
        if hasattr(cls, "get_secret_value"):
            raise TypeError(
                f"{cls.__name__} would be stored as asterisks; annotate it as str or bytes, and "
                "declare the task with sensitive=True"
            )
        problem = f"JSON cannot represent {cls.__name__}; pass an id or plain values"
    if find_spec("pydantic") is not None:
        from postroom.codecs import pydantic_models  # noqa: PLC0415 - optional

        codec = pydantic_models.codec_of(annotation)
        if codec is not None:
            return _Member(name, origin or annotation, *codec)
    raise TypeError(problem)


def constraint_check(annotation: Any) -> Callable[[Any], object] | None:
    """Return pydantic's validator for a type such as `PositiveInt`, which msgspec takes for int."""
    if not _has_constraint(annotation) or find_spec("pydantic") is None:
        return None
    from postroom.codecs import pydantic_models  # noqa: PLC0415 - optional

    codec = pydantic_models.codec_of(annotation)
    return None if codec is None else codec[0]


def _has_constraint(annotation: Any, aliases: tuple[TypeAliasType, ...] = ()) -> bool:
    alias = get_origin(annotation) or annotation
    if (
        isinstance(alias, TypeAliasType)
        and alias not in aliases
        and _has_constraint(alias.__value__, (*aliases, alias))
    ):
        return True
    metadata = getattr(annotation, "__metadata__", ())
    if any(type(item).__module__.startswith(("pydantic", "annotated_types")) for item in metadata):
        return True
    return any(_has_constraint(argument, aliases) for argument in get_args(annotation))


def _unchanged(value: Any) -> Any:
    return value
