"""Convert between Postroom messages and the bodies and attributes of SQS and SNS.

A message without a key is its own message group. A key that is not a valid `MessageGroupId`, or
starts with `postroom-`, is sent as `postroom-key-` plus its SHA-256. A dead letter's attribute
`postroom` also has `rejection`. A message whose attribute `postroom` cannot be read has no id, and
becomes a dead letter.

On a route with `queue`, nothing is encoded to make a message fit, so `put` refuses a blank payload
or header. `correlation-id`, `causation-id` and the trace context become attributes only while there
is room. `postroom` includes a `digest` of the body, so attributes that were copied to another body
give a foreign message.

A foreign message's attribute `Content-Type` or `contentType` is its content type. Its position is
the `MessageId` of SQS, not the one in an SNS envelope. On an existing queue, a message from
Postroom keeps its own topic, and a stored one has the queue's name in the hidden header
`postroom-destination`.
"""

import base64
import hashlib
import json
import re
import zlib
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

import msgspec

from postroom._internal.clock import nearest_moment, to_micros
from postroom._internal.logs import get_logger
from postroom.broker import ALL_TOPICS
from postroom.broker_fields import BrokerFields
from postroom.brokers.mapping import (
    INT64,
    decode_text,
    invalid_unicode,
    sender_of,
    set_received_fields,
)
from postroom.brokers.sqs import fields
from postroom.brokers.sqs.client import Fields
from postroom.brokers.sqs.fields import BINARY, NUMBER, STRING, is_allowed
from postroom.brokers.sqs.names import FIFO, Source
from postroom.codecs import received
from postroom.codecs.foreign import SERVICE_ID, sender_id
from postroom.codecs.validation import RESERVED
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, NO_HEADERS, REPLAY, SENSITIVE, Message
from postroom.message.chain import (
    CAUSATION,
    CHAIN,
    CORRELATION,
    DESTINATION,
    TRACEPARENT,
    TRACESTATE,
)
from postroom.message.cloudevents import Binding

METADATA, TYPE = "postroom", "postroom-type"
"""The attributes of every message. The type is a copy, for filter policies."""
MAX_BYTES = 1024 * 1024
QUEUE_BYTES = MAX_BYTES - 8 * 1024
"""The limit for a publish, which leaves room for the reason of a dead letter."""
TOPIC_BYTES = 256 * 1024
"""SNS's default limit, which a topic's MaximumMessageSize can raise to 1 MiB."""

_MAX_COPIED = 7
_ENVELOPE_BYTES = 4096
"""Room for the ARNs, URLs and signature that SNS adds."""
_NUMERIC = re.compile(r"-?\d{1,19}(\.\d{1,19})?([eE][-+]?\d\d?)?", re.ASCII)
"""Numbers within the service's range and its 38 digits."""
_CONTEXT_HEADERS = (
    *(CHAIN, CORRELATION, TRACEPARENT, CAUSATION, TRACESTATE),
    *("ce-correlationid", "ce-traceparent", "ce-causationid", "ce-tracestate"),
)
"""Postroom adds these by itself, so they become attributes only while there is room."""
_GROUP_ID = re.compile(r"(?!postroom-)[!-~]{1,128}")
_EVENTS = Binding("ce-", "ce_")
_DECODE_ERRORS = (ValueError, msgspec.MsgspecError, RecursionError, zlib.error)
_log = get_logger(__name__)


class Rejection(msgspec.Struct):
    """Why and when, in microseconds since 1970, a message became a dead letter."""

    reason: str
    attempts: int
    at: int


class _Metadata(msgspec.Struct, omit_defaults=True, kw_only=True):
    """All fields but the payload. They share one attribute, because a message may have only ten."""

    id: str
    type: str
    topic: str = ""
    key: str | None = None
    content_type: str
    version: int | None = None
    deliver_at: int | None = None
    expires_at: int | None = None
    headers: dict[str, str] = {}
    encoding: Literal["text", "base64", "empty", "zlib-base85"] = "text"
    rejection: Rejection | None = None
    fields: str | None = None
    """The broker fields; a dead letter has no other attributes, and SQS returns few parameters."""
    digest: str | None = None
    """Ties it to its body in a named queue, whose readers may copy attributes to new messages."""


class _Notification(msgspec.Struct, rename="pascal"):
    """The envelope that SNS adds without raw delivery."""

    type: Literal["Notification"]
    message_id: str
    topic_arn: str
    message: str
    subject: str | None = None
    message_attributes: dict[str, dict[str, Any]] | None = None


@dataclass(frozen=True, slots=True)
class Encoded:
    """An entry of SendMessageBatch without its `Id`, and its size as the service counts it."""

    fields: Fields
    size: int


def check_attributes(names: Collection[str]) -> None:
    """Raise ValueError unless these headers can be copied to attributes."""
    if isinstance(names, str) or len(names) > _MAX_COPIED:
        raise ValueError(f"attributes must be a list of up to {_MAX_COPIED} header names")
    for name in names:
        if not fields.is_attribute_name(name):
            raise ValueError(f"attributes: {name[:80]!r} is reserved, or not a valid name in SQS")


def encode(
    message: Message,
    *,
    fifo: bool,
    attributes: Collection[str] = (),
    numbers: Collection[str] = (),
    is_queue: bool = True,
) -> Encoded:
    """Return a message to publish, with copies of these headers. Raises RefusedForGood.

    The copies of `numbers` get that data type if their values allow it.
    """
    if message.version is not None and message.version not in INT64:
        raise RefusedForGood("its version does not fit into 64 bits")
    copies = {name: message.headers.get(name, "") for name in ("traceparent", *attributes)}
    try:
        encoded = _encode(message, _metadata_of(message), {TYPE: message.type, **copies})
        if fifo:
            encoded.fields.update(fifo_fields(message.key, _deduplication_id(message)))
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error
    for name in numbers:
        if _NUMERIC.fullmatch(copies[name]):
            encoded.fields["MessageAttributes"][name]["DataType"] = NUMBER
    if FIELDS not in message.headers:
        return encoded
    fields.check(message)
    encoded.fields.update(fields.parameters(message, fifo=fifo, is_queue=is_queue))
    sent = encoded.fields["MessageAttributes"]
    for name, value in message.broker_fields.headers.items():
        sent[name] = fields.attribute(name, value)
    fields.check_count(len(sent))
    return _measured(encoded.fields)


def encode_named(message: Message, *, fifo: bool) -> Encoded:
    """Return a message for a named queue: its body as it is, and its headers as attributes."""
    fields.check(message)
    if not is_allowed(_utf8_or_empty(message.payload)):
        raise RefusedForGood(
            "SQS cannot carry its payload, which is blank, binary or has a control character; "
            "give the class a codec that returns the text that the queue's consumers expect"
        )
    metadata = _metadata_of(message)
    metadata.digest = _digest(message.payload)
    try:
        entry = _encode(message, metadata, {}).fields
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error
    entry["MessageAttributes"].update(_attributes_for(message))
    if fifo:
        entry.update(fifo_fields(None, _deduplication_id(message)))
    if fifo and message.key is not None:
        if not fields.VALID_ID.fullmatch(message.key):
            raise RefusedForGood(f"its key is the MessageGroupId, and must be {fields.ID_RULE}")
        entry[fields.GROUP_ID] = message.key
    entry.update(fields.parameters(message, fifo=fifo, is_queue=True))
    return _measured(entry)


def _digest(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()[:16]


def _attributes_for(message: Message) -> Fields:
    """Return the user's headers as attributes, leaving room for the metadata."""
    typed_headers = message.broker_fields.headers
    text_headers = {
        name: text
        for name, text in message.headers.items()
        if not name.startswith(RESERVED) and name not in _CONTEXT_HEADERS
    }
    headers = {**text_headers, **typed_headers}
    fields.check_count(len(headers) + 1)
    for name in _CONTEXT_HEADERS:
        if len(headers) + 1 < fields.MAX_ATTRIBUTES and is_allowed(message.headers.get(name, "")):
            headers.setdefault(name, message.headers[name])
    return {name: fields.attribute(name, value) for name, value in headers.items()}


def _measured(entry: Fields) -> Encoded:
    size = len(entry["MessageBody"].encode()) + fields.size_of(entry["MessageAttributes"])
    return Encoded(entry, size)


def size_in_envelope(encoded: Encoded) -> int:
    """Return the most that a queue receives from SNS, which escapes the message as JSON."""
    escaped = json.dumps(encoded.fields, default=lambda data: base64.b64encode(data).decode())
    return len(escaped) + _ENVELOPE_BYTES


def encode_copy(message: Message, rejection: Rejection | None, *, compress: bool) -> Fields:
    """Return a received message as a dead letter or, without a rejection, as its replay."""
    metadata = _metadata_of(message)
    metadata.rejection = rejection
    if compress:
        metadata.encoding = "zlib-base85"
    return _encode(message, metadata, {}).fields


def fifo_fields(key: str | None, deduplication_id: str) -> Fields:
    """Return what a FIFO queue or topic requires. A message without a key is its own group."""
    if key is None:
        group = f"postroom-unkeyed-{deduplication_id}"
    elif _GROUP_ID.fullmatch(key):
        group = key
    else:
        group = f"postroom-key-{hashlib.sha256(key.encode()).hexdigest()}"
    return {"MessageGroupId": group, "MessageDeduplicationId": deduplication_id}


def _deduplication_id(message: Message) -> str:
    """Return an id that only a resend shares, because the service confirms what it drops."""
    row = message.headers.get("postroom-seq"), message.headers.get(REPLAY)
    identity = (message.id, message.topic, message.type, message.key, *sender_of(message), *row)
    return hashlib.sha256(msgspec.json.encode(identity) + message.payload).hexdigest()


def _metadata_of(message: Message) -> _Metadata:
    headers = dict(message.headers)
    broker_fields = headers.pop(FIELDS, None)
    return _Metadata(
        id=message.id,
        type=message.type,
        topic=message.topic,
        key=message.key,
        content_type=message.content_type,
        version=message.version,
        deliver_at=to_micros(message.deliver_at) if message.deliver_at else None,
        expires_at=to_micros(message.expires_at) if message.expires_at else None,
        headers=headers,
        fields=broker_fields,
    )


def _encode(message: Message, metadata: _Metadata, copies: Mapping[str, str]) -> Encoded:
    if metadata.encoding == "zlib-base85":
        body = base64.b85encode(zlib.compress(message.payload)).decode()
    elif not message.payload:
        metadata.encoding, body = "empty", "-"
    elif not is_allowed(body := _utf8_or_empty(message.payload)):
        metadata.encoding, body = "base64", base64.b64encode(message.payload).decode()
    packed = msgspec.json.encode(metadata).decode()
    if not packed.isascii():
        packed = packed.replace("\ufffe", r"\ufffe").replace("\uffff", r"\uffff")
    size = len(message.payload) if metadata.encoding == "text" else len(body)
    attributes = {}
    for name, text in ((METADATA, packed), *copies.items()):
        if is_allowed(text):
            attributes[name] = {"DataType": STRING, "StringValue": text}
            size += len(name) + len(STRING) + len(text.encode())
    return Encoded({"MessageBody": body, "MessageAttributes": attributes}, size)


def _utf8_or_empty(payload: bytes) -> str:
    try:
        return payload.decode()
    except UnicodeDecodeError:
        return ""


def decode(raw: Fields, source: Source) -> tuple[Message, Rejection | None]:
    """Convert a message from any sender, whatever it contains, with or without SNS's envelope."""
    body, message_id, sns_topic = _valid_unicode(raw.get("Body", "")), raw["MessageId"], None
    attributes = raw.get("MessageAttributes", {})
    if METADATA not in attributes and (notification := _notification(body)):
        body, message_id = notification.message, notification.message_id
        sns_topic = notification.topic_arn.rpartition(":")[2]
        attributes = attributes | _attributes_of(notification)
    topic = _topic(source, sns_topic)
    if METADATA in attributes:
        try:
            metadata = msgspec.json.decode(_text_of(attributes[METADATA]), type=_Metadata)
            if metadata.digest is None or metadata.digest == _digest(body.encode()):
                is_sent = metadata.digest is not None or TYPE in attributes  # and not our copy
                if source.foreign and is_sent and metadata.topic not in {"", topic}:
                    metadata.headers[DESTINATION] = topic
                if source.topic == ALL_TOPICS:
                    topic = metadata.topic or topic
                return received(_own_message(metadata, body, topic), typed=True), metadata.rejection
            attributes = {name: value for name, value in attributes.items() if name != METADATA}
            if SENSITIVE in metadata.headers:  # the sensitive data may have been copied too
                attributes[SENSITIVE] = {"StringValue": metadata.headers[SENSITIVE]}
        except _DECODE_ERRORS:
            _log.warning("message %s has an unreadable attribute `postroom`", raw["MessageId"])
            message_id = ""  # a consumer dead-letters it; the service's id would hide duplicates
    system = raw.get("Attributes", {})
    return _foreign_message(message_id, body, attributes, topic, system, fifo=source.fifo), None


def _text_of(attribute: Fields) -> str:
    text = attribute.get("StringValue") or decode_text(attribute.get("BinaryValue", b""))
    return _valid_unicode(text)


def _topic(source: Source, sns_topic: str | None) -> str:
    """Return the topic; empty for a raw delivery that may be from one of several."""
    if source.topic != ALL_TOPICS:
        return source.topic
    if sns_topic:
        return source.sns_topics.get(sns_topic, sns_topic.removesuffix(FIFO))
    if source.foreign:
        return source.queue.removesuffix(FIFO)
    return next(iter(source.sns_topics.values())) if len(source.sns_topics) == 1 else ""


def _own_message(metadata: _Metadata, body: str, topic: str) -> Message:
    metadata.headers.pop(FIELDS, None)
    if metadata.fields is not None:
        sent = BrokerFields.from_header(metadata.fields)
        set_received_fields(metadata.headers, sent.headers, sent.properties)
    return Message(
        id=metadata.id,
        type=metadata.type,
        topic=topic,
        key=metadata.key,
        content_type=metadata.content_type,
        payload=_payload(body, metadata.encoding),
        version=metadata.version,
        headers=metadata.headers or NO_HEADERS,
        deliver_at=None if metadata.deliver_at is None else nearest_moment(metadata.deliver_at),
        expires_at=None if metadata.expires_at is None else nearest_moment(metadata.expires_at),
    )


def _payload(body: str, encoding: str) -> bytes:
    if encoding == "zlib-base85":
        decompressor = zlib.decompressobj()
        payload = decompressor.decompress(base64.b85decode(body), 2 * MAX_BYTES)
        if not decompressor.eof:
            raise ValueError("the compressed payload is truncated or too large")
        return payload
    if encoding == "base64":
        return base64.b64decode(body, validate=True)
    return b"" if encoding == "empty" else body.encode()


def _foreign_message(
    message_id: str, body: str, attributes: Fields, topic: str, system: Fields, *, fifo: bool
) -> Message:
    headers = {}
    typed_headers = {}
    for wire_name, attribute in attributes.items():
        name = _EVENTS.received(wire_name) or wire_name
        headers[name] = _text_of(attribute)
        if (value := fields.typed_value(attribute)) is not None and not name.startswith(RESERVED):
            typed_headers[name] = value
    set_received_fields(headers, typed_headers, fields.received_properties(system, body, fifo=fifo))
    content_types = (
        headers[name] for name in attributes if re.fullmatch("(?i)content[-_]?type", name)
    )
    # On a standard queue, a message group is a tenant and not a unit of order.
    key = system.get(fields.GROUP_ID) if fifo else None
    message = Message(
        id=headers.pop("postroom-id", message_id),
        type=headers.pop(TYPE, topic),
        topic=topic,
        key=key,
        content_type=next(content_types, "application/octet-stream"),
        payload=body.encode(),
        headers=headers or NO_HEADERS,
    )
    if "postroom-id" not in attributes and sender_id(message):
        # In a header, so that a replayed dead letter still has it.
        message = message.with_headers({**headers, SERVICE_ID: message_id})
    return received(message, typed=TYPE in attributes)


def _notification(body: str) -> _Notification | None:
    try:
        return msgspec.json.decode(body, type=_Notification) if '"TopicArn"' in body else None
    except _DECODE_ERRORS:
        return None


def _attributes_of(notification: _Notification) -> Fields:
    """Return the envelope's subject and attributes in the form that SQS uses."""
    attributes: Fields = {}
    if notification.subject:
        attributes["sns-subject"] = {"StringValue": notification.subject}
    for name, attribute in (notification.message_attributes or {}).items():
        value = attribute.get("Value")
        text = value if isinstance(value, str) else json.dumps(value)
        attributes[name] = {"DataType": str(attribute.get("Type")), "StringValue": text}
        if attribute.get("Type") == BINARY:
            with suppress(ValueError):
                attributes[name] = {"BinaryValue": base64.b64decode(text, validate=True)}
    return attributes


def _valid_unicode(text: str) -> str:
    return text if text.isascii() else text.encode("utf-8", "backslashreplace").decode()
