"""Tell a misspelled rule from one whose field is absent by design, and which may fall back."""

import re
from difflib import get_close_matches
from typing import Any

from postroom.codecs.serializers import field_names
from postroom.consumer import Consumer
from postroom.ids import FieldRule
from postroom.message import Message, is_protobuf

_JSON_KEY = re.compile(rb'"([\w-]{1,80})"\s*:')
_SEARCHED_BYTES = 8192
_MIN_SIMILARITY = 0.85


def similar_id_field(consumer: Consumer, message: Message) -> str | None:
    """Return a field of the message whose name is nearly one that the `ids` rule reads."""
    rule = consumer.ids
    for part, name in rule.names if isinstance(rule, FieldRule) else ():
        if part == "header":
            present = {header.lower() for header in message.headers}
        else:
            present = _body_fields(consumer, message)
        if name in present:
            continue
        # A prefix makes another field, as in `x-request-id`.
        initial = name[:1].lower()
        fields = {field.lower(): field for field in sorted(present) if field[:1].lower() == initial}
        if similar := get_close_matches(name.lower(), fields, n=1, cutoff=_MIN_SIMILARITY):
            return fields[similar[0]]
    return None


def _body_fields(consumer: Consumer, message: Message) -> set[str]:
    if keys := _JSON_KEY.findall(message.payload[:_SEARCHED_BYTES]):
        return {key.decode() for key in keys}
    # A binary payload has its names only in its class.
    classes: list[Any] = [entry.into for entry in consumer.handlers.registrations if entry.codec]
    names: set[str] = set()
    for cls in classes:
        names.update(cls.DESCRIPTOR.fields_by_name if is_protobuf(cls) else field_names(cls))
    return names
