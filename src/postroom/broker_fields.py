"""The parts of a broker's message that `Message` has no field for.

They are stored as JSON in the header `postroom-fields`, so every table and archive keeps them.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

from postroom.errors import RefusedForGood

type Value = (
    "str | bytes | float | Decimal | datetime | UUID | Sequence[Value] | Mapping[str, Value] | None"
)
"""The value of a header or a property; each broker accepts only some of these types."""


class _RecordTime(dict[str, "Value"]):
    """The properties of a received Kafka record.

    Programs copy a received message's properties to a put, and must not send its time with them.
    So the time is no item, and only `properties["timestamp"]` returns it.
    """

    milliseconds: int | None = None

    def __missing__(self, name: str) -> int:
        if name != "timestamp" or self.milliseconds is None:
            raise KeyError(name)
        return self.milliseconds


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerFields:
    """What `Message.broker_fields` returns."""

    key: bytes | None = None
    """The record's key, if it is not `Message.key` in UTF-8, or has a NUL."""
    tombstone: bool = False
    """Whether the record's value is null; `Message.payload` is then empty."""
    headers: Mapping[str, Value] = field(default_factory=dict)
    """The headers that are not text; `Message.headers` has a text form of all but the null ones."""
    properties: Mapping[str, Value] = field(default_factory=dict)
    """By their names in the broker's Python client, such as `reply_to`."""
    decoded_key: str | None = None
    """The text that a codec has converted to or from `key`."""
    is_received: bool = False
    """Whether a driver has read them, and no `put` has asked for them."""

    def __bool__(self) -> bool:
        """Return whether there is any field."""
        return self.key is not None or self.tombstone or bool(self.headers or self.properties)

    def _with_record_time(self, milliseconds: int | None) -> BrokerFields:
        properties = _RecordTime(self.properties)
        properties.milliseconds = milliseconds
        return replace(self, properties=properties)

    def to_header(self) -> str:
        """Return the stored form, in ASCII. Raises TypeError for a type that is no `Value`."""
        document: dict[str, object] = {}
        if self.key is not None:
            document["key"] = b64encode(self.key).decode()
            if self.decoded_key is not None:
                document["decoded_key"] = self.decoded_key
        if self.tombstone:
            document["tombstone"] = True
        if self.headers:
            document["headers"] = _stored_table(self.headers)
        if self.properties:
            document["properties"] = _stored_table(self.properties)
        if self.is_received:
            if (
                isinstance(self.properties, _RecordTime)
                and self.properties.milliseconds is not None
            ):
                document["record_time"] = self.properties.milliseconds
            document["received"] = True
        return _to_json(document)

    @classmethod
    def from_header(cls, text: str) -> BrokerFields:
        """Read the stored form. Any other text has no fields, because anyone can send a header."""
        try:
            document = json.loads(text)
            fields = cls(
                key=b64decode(document["key"]) if "key" in document else None,
                tombstone=document.get("tombstone") is True,
                headers=_restored_table(document.get("headers", {})),
                properties=_restored_table(document.get("properties", {})),
                decoded_key=document.get("decoded_key"),
                is_received=document.get("received") is True,
            )
            time = document.get("record_time")
            return fields if time is None else fields._with_record_time(int(time))
        except ValueError, TypeError, AttributeError, KeyError, ArithmeticError, RecursionError:
            return cls()

    def require_only(
        self,
        broker: str,
        *,
        key: bool = False,
        tombstone: bool = False,
        header_types: Collection[type] = (),
        properties: Collection[str] = (),
    ) -> None:
        """For drivers: raise RefusedForGood, which names the first field beyond these."""
        if self.key is not None and not key:
            raise RefusedForGood(f"{broker} cannot carry a binary key; use a text key")
        if self.tombstone and not tombstone:
            raise RefusedForGood(f"{broker} cannot carry a tombstone; send an empty payload")
        for name, value in self.headers.items():
            if type(value) not in header_types:
                raise RefusedForGood(
                    f"{broker} cannot carry the header {name} as {type(value).__name__}; use str"
                )
        for name in self.properties:
            if name not in properties:
                fix = f"it has {', '.join(sorted(properties))}" if properties else "use a header"
                raise RefusedForGood(f"{broker} has no property {name!r}; {fix}")


_to_json = json.JSONEncoder(separators=(",", ":")).encode


def _stored_table(table: Mapping[str, Value]) -> dict[str, object]:
    stored = {}
    for name, value in table.items():
        if not isinstance(name, str):
            raise TypeError(f"the name {name!r:.80} is not a string")
        stored[name] = _stored(name, value)
    return stored


def _stored(name: str, value: object) -> object:
    """Return JSON data; an object has one member, whose name is the value's type."""
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, list | tuple):
        return [_stored(name, item) for item in value]
    for tag, (cls, write, _) in _TAGGED.items():
        if isinstance(value, cls):
            return {tag: write(value)}
    raise TypeError(f"{name} is a {type(value).__name__}, which no broker can carry")


def _restored_table(stored: Mapping[str, object]) -> dict[str, Value]:
    return {name: _restored(value) for name, value in stored.items()}


def _restored(stored: Any) -> Any:
    if isinstance(stored, list):
        return [_restored(item) for item in stored]
    if not isinstance(stored, dict):
        return stored
    [(tag, content)] = stored.items()
    _, _, read = _TAGGED[tag]
    return read(content)


_TAGGED: dict[str, tuple[type, Callable[[Any], object], Callable[[Any], object]]] = {
    "bytes": (bytes, lambda data: b64encode(data).decode(), b64decode),
    "float": (float, float.__repr__, float),  # JSON has no NaN
    "decimal": (Decimal, str, Decimal),
    "time": (datetime, datetime.isoformat, datetime.fromisoformat),
    "uuid": (UUID, str, UUID),
    "table": (Mapping, _stored_table, _restored_table),
}
