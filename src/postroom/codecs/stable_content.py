"""Give an event the same JSON in every process, for the hash in a derived id.

Each process orders sets of text and Protobuf maps differently. All other JSON stays byte for byte
as it is, because no release may change an id that was stable.
"""

from collections.abc import Iterable, Mapping
from datetime import timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.protobuf import loaded_class
from postroom.codecs.serializers import field_names, protobuf_as_data, to_readable_json
from postroom.message import is_protobuf

_Members = tuple[bytes, ...]
"""The JSON of a set's members, sorted."""
_NUMBERS = (int, float, Decimal, UUID, timedelta)
"""Their hashes, and so their order in a set, are the same in every process."""


def readable_content(event: object) -> bytes:
    """Return the stable JSON of an event that has a codec."""
    return with_sorted_sets(to_readable_json(event, _with_sorted_maps), event)


def with_sorted_sets(document: bytes, event: object) -> bytes:
    """Return the event's JSON, in which each array with the members of one of its sets is sorted.

    It edits the JSON, because only the event's own library knows how to write each field.
    """
    sets: set[_Members] = set()
    try:
        _collect_sets(event, sets, set())
        return _sorted(document, sets) if sets else document
    except JSON_ERRORS:
        return document


def _collect_sets(value: object, sets: set[_Members], seen: set[int]) -> None:
    parts = _parts(value)
    if not parts or id(value) in seen:
        return
    seen.add(id(value))
    for part in parts:
        _collect_sets(part, sets, seen)
    if isinstance(value, set | frozenset) and len(value) > 1 and not _has_only_numbers(value):
        sets.add(_in_order(_sorted(to_readable_json(member), sets) for member in value))


def _parts(value: Any) -> list[object]:
    if value is None or isinstance(value, (str, bytes, type, *_NUMBERS)):
        return []
    if isinstance(value, Mapping):
        return list(value.values())
    if isinstance(value, list | tuple | set | frozenset):
        return list(value)
    names: Iterable[str] = field_names(type(value)) or getattr(value, "__dict__", ())
    return [getattr(value, name, None) for name in list(names) if not _has_serializer(value, name)]


def _has_serializer(model: object, name: str) -> bool:
    """Return whether a pydantic model writes the field itself, and so chooses its order."""
    decorators = getattr(type(model), "__pydantic_decorators__", None)
    if decorators is None:
        return False
    serializers = decorators.field_serializers.values()
    named = {field for serializer in serializers for field in serializer.info.fields}
    field = getattr(type(model), "__pydantic_fields__", {}).get(name)
    annotations = {type(annotation).__name__ for annotation in getattr(field, "metadata", ())}
    return bool(
        decorators.model_serializers
        or named & {name, "*"}
        or annotations & {"PlainSerializer", "WrapSerializer"}
    )


def _has_only_numbers(value: object) -> bool:
    parts = _parts(value)
    return all(map(_has_only_numbers, parts)) if parts else isinstance(value, _NUMBERS)


def _in_order(members: Iterable[bytes]) -> _Members:
    """Order text as `sorted` does, so that a serializer which sorts keeps its ids."""

    def key(member: bytes) -> tuple[str, bytes]:
        return msgspec.json.decode(member) if member.startswith(b'"') else "", member

    return tuple(sorted(members, key=key))


def _sorted(document: bytes, sets: set[_Members]) -> bytes:
    if document.startswith(b"["):
        raw_items = msgspec.json.decode(document, type=list[msgspec.Raw])
        items = [_sorted(bytes(item), sets) for item in raw_items]
        members = _in_order(items)
        return b"[" + b",".join(members if members in sets else items) + b"]"
    if document.startswith(b"{"):
        fields = msgspec.json.decode(document, type=dict[str, msgspec.Raw])
        return msgspec.json.encode(
            {name: msgspec.Raw(_sorted(bytes(raw), sets)) for name, raw in fields.items()}
        )
    return document


def _with_sorted_maps(message: Any) -> object:
    data = protobuf_as_data(message)
    return msgspec.to_builtins(data, order="sorted") if _has_unordered_map(message) else data


def _has_unordered_map(message: Any) -> bool:
    """Return whether a Protobuf message has a map with several entries, at any depth."""
    if message.DESCRIPTOR.full_name == "google.protobuf.Any":
        packed: Any = loaded_class(message.TypeName())
        return packed is not None and _has_unordered_map(packed.FromString(message.value))
    for field, value in message.ListFields():
        if field.message_type is None:
            continue
        if field.message_type.GetOptions().map_entry:
            if len(value) > 1:
                return True
            parts = value.values()
        else:
            parts = [value] if is_protobuf(type(value)) else value
        if any(is_protobuf(type(part)) and _has_unordered_map(part) for part in parts):
            return True
    return False
