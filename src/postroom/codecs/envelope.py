"""Read CloudEvents in structured mode, where attributes and data share one JSON payload.

The result is the same message as in binary mode, where the attributes are headers.

An envelope that is sent as plain JSON, in a message without a type, is unwrapped in two cases:

- The message has no id, and the consumer has no id rule. If `errors` would ignore the inner type
  although the topic has a handler, the message is a dead letter instead.
- No handler takes the message by its topic, and the consumer has no `type_from`. The consumer must
  have a `Source` or one of the options that identify messages, and its `ids` must be the default,
  `ids.native`, `ids.position` or `ids.every_delivery`. If it ignores `UnknownType`, its `Source`
  must name that topic.

Otherwise a `dict`, `bytes`, `Message` or class that fits the envelope gets all of it. Any other
class gets the `data`, unless the class has a field `data`, `data_base64` or `specversion`.
"""

import json
import re
from dataclasses import replace
from uuid import uuid4

import msgspec

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.foreign import (
    CONTENT_ENCODING,
    MAX_DECOMPRESSED,
    charset,
    charset_label,
    may_be_json,
    media_type,
    plain_json,
    without_lone_surrogates,
)
from postroom.message import Message
from postroom.message.cloudevents import SPECVERSION, understood

ENVELOPE = "application/cloudevents+json"
"""The content type of one event in structured mode."""
_BATCH = "application/cloudevents-batch+json"

_REQUIRED = ("specversion", "id", "source", "type")
_VERSION = "1."
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_NULL = b"null"
_STRING_OR_NON_FINITE = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"?|(NaN|-?Infinity)', re.DOTALL)
_ENVELOPE_ERRORS = (LookupError, *JSON_ERRORS)
_OF_ENVELOPE = {"content-type", CONTENT_ENCODING}
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_text = msgspec.json.Decoder(str).decode
_bytes = msgspec.json.Decoder(bytes).decode


def received(message: Message, *, typed: bool) -> Message:
    """Return a foreign CloudEvent, in either mode, with its attributes as message fields.

    Any other message is returned unchanged. The payload of a `typed` message, which has a Postroom
    type from its sender, is never unwrapped. An envelope that cannot be read as one event gets an
    empty id, because the transport's id is not the event's; `flaw` returns the reason. Never
    raises.
    """
    if typed or (media := media_type(message.content_type)) not in {ENVELOPE, _BATCH}:
        # An envelope in another format may have its attributes in the headers too.
        return understood(message)
    try:
        return understood(_unwrap(message, media))
    except _ENVELOPE_ERRORS:
        return replace(message, id="")


def unlabelled_event(message: Message) -> Message | None:
    """Return the CloudEvent in a payload that `received` has left wrapped; None if there is none.

    Such an envelope lacks its content type, or its data has NaN or Infinity, as Python writes them.
    """
    if not may_be_json(message.content_type) or SPECVERSION in message.headers:
        return None
    # msgspec refuses those numbers, so they pass as strings that no sender can have written.
    mark = uuid4().hex.encode()
    masked = _STRING_OR_NON_FINITE.sub(
        lambda found: b'"%b%b"' % (mark, found[1]) if found[1] else found[0], message.payload
    )
    try:
        event = _unwrap(replace(message, payload=masked), ENVELOPE)
    except _ENVELOPE_ERRORS:
        return None
    payload = re.sub(b'"%b(.+?)"' % mark, rb"\1", event.payload)
    if mark in payload or mark.decode() in repr(event.headers):
        return None
    return understood(replace(event, payload=payload))


def flaw(message: Message) -> str | None:
    """Return why an envelope could not be read as one event; None for any other message."""
    media = media_type(message.content_type)
    if media not in {ENVELOPE, _BATCH}:
        return None
    try:
        _unwrap(message, media)
    except _ENVELOPE_ERRORS as error:
        return str(error)
    return None


def _unwrap(message: Message, media: str) -> Message:
    """Return the event in binary mode. Raises one of `_ENVELOPE_ERRORS`."""
    if media == _BATCH:
        raise ValueError("CloudEvents batches are not supported; send each event separately")
    original = plain_json(message, MAX_DECOMPRESSED)
    envelope = without_lone_surrogates(original)
    members = {name: bytes(value) for name, value in _members(envelope).items()}
    encoded, data = members.pop("data_base64", _NULL), members.pop("data", None)
    attributes = {name: _attribute(value) for name, value in members.items() if value != _NULL}
    if missing := [name for name in _REQUIRED if not attributes.get(name)]:
        raise ValueError(f"a CloudEvent without {', '.join(missing)}")
    if not attributes["specversion"].startswith(_VERSION):
        raise ValueError(f"a CloudEvent of version {attributes['specversion']:.20}, not 1.0")
    if envelope != original:
        _require_valid_identity(original)
    content_type = attributes.pop("datacontenttype", "") or "application/json"
    beside = {
        name: text for name, text in message.headers.items() if name.lower() not in _OF_ENVELOPE
    }
    return replace(
        message,
        payload=_payload(data, content_type) if encoded == _NULL else _bytes(encoded),
        content_type=content_type,
        headers={**beside, **{f"ce-{name}": text for name, text in attributes.items()}},
    )


def _require_valid_identity(envelope: bytes) -> None:
    """Refuse half a surrogate pair where its replacement could make two ids or keys equal."""
    members = json.loads(envelope)  # which, unlike msgspec, keeps such a half
    for name in ("id", "source", "partitionkey"):
        if _SURROGATE.search(json.dumps(members.get(name), ensure_ascii=False)):
            raise ValueError(
                f"a CloudEvent whose {name} has half a surrogate pair; send valid Unicode"
            )


def _attribute(value: bytes) -> str:
    """Return an attribute's value as text; a non-string value stays JSON."""
    return _text(value) if value.startswith(b'"') else value.decode()


def _payload(data: bytes | None, content_type: str) -> bytes:
    """Return the data as its binary-mode payload: JSON verbatim, other data as encoded text."""
    if data is None:
        return b""
    media = media_type(content_type)
    if media.endswith(("/json", "+json")):
        return data
    return _text(data).encode(charset(charset_label(content_type) or "utf-8"))
