"""Find an envelope that has fitted a class only because the class's fields have defaults."""

import json
from contextlib import suppress
from typing import Any

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.serializers import field_names, wire_name

_ENVELOPES = {
    "Kafka Connect": ("payload", "schema"),
    "Debezium": ("after", "op", "source"),
    "SNS": ("Message", "TopicArn", "Type"),
    "EventBridge": ("detail", "detail-type", "source"),
    "MassTransit": ("message", "messageType"),
}
"""The members by which each is known; the first has the event."""


def has_unread_fields(event: object, cls: Any, envelope: bytes, data: bytes) -> bool:
    """Return whether the envelope's data has a field that got its default instead."""
    return not _members(data).keys().isdisjoint(_unread(event, cls, envelope))


def refuse_unread_envelope(event: object, cls: Any, document: bytes) -> None:
    """Raise ValueError if the document is a known envelope, of which the class has read nothing."""
    members = _members(document).keys()
    for sender, names in _ENVELOPES.items():
        if (
            members >= {*names}
            and len(_unread(event, cls, document)) == len([*field_names(cls)]) > 0
        ):
            raise ValueError(
                f"the payload is an envelope of {sender}, so every field would get its default; "
                f"give the handler a class with the field `{names[0]}`"
            )


def _unread(event: object, cls: Any, document: bytes) -> set[str]:
    """Return the names in JSON of the fields that have no value from the document."""
    # A model's validator or alias may read from anywhere in the document.
    given = getattr(event, "__pydantic_fields_set__", None)
    if given is not None:
        return {wire_name(cls, name) for name in field_names(cls) if name not in given}
    return {wire_name(cls, name) for name in field_names(cls)} - _members(document).keys()


def _members(document: bytes) -> dict[str, object]:
    with suppress(*JSON_ERRORS):
        if isinstance(data := json.loads(document), dict):
            return data
    return {}
