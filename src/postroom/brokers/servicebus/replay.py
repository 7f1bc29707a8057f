"""Build the copy of a dead letter that a replay sends."""

from typing import Any

from azure.servicebus import ServiceBusReceivedMessage
from azure.servicebus.amqp import (
    AmqpAnnotatedMessage,
    AmqpMessageBodyType,
    AmqpMessageHeader,
    AmqpMessageProperties,
)

from postroom.brokers.mapping import decode_text
from postroom.brokers.servicebus import mapping
from postroom.brokers.servicebus.names import Source
from postroom.brokers.servicebus.publisher import Outgoing
from postroom.message import Message

_KEYLESS = mapping.encode(Message(id="-", type="-", payload=b"")).session_id
_KEPT = (
    "to",
    "subject",
    "reply_to",
    "content_type",
    "content_encoding",
    "creation_time",
    "group_sequence",
    "reply_to_group_id",
)
_INT32, _INT64 = 2**31, 2**63


def copy_of(raw: ServiceBusReceivedMessage, source: Source, position: int) -> Outgoing:
    """Return the copy for this group only. Its MessageId is the same on every attempt."""
    message = mapping.decode(raw, source.topic)
    encoded: Any = _copy(raw, message, source.subscription, position)
    if message.key is not None and mapping.in_partition(raw):
        # The number of partitions may have changed; the publisher applies the current one.
        mapping.set_session(encoded, message.key, None)
    return Outgoing(source.topic, message.key, encoded, keeps_session=mapping.is_foreign(raw))


def _copy(
    raw: ServiceBusReceivedMessage, message: Message, subscription: str, position: int
) -> AmqpAnnotatedMessage:
    original = raw.raw_amqp_message
    system = original.properties or AmqpMessageProperties()
    header = original.header or AmqpMessageHeader()
    own_id = "" if system.message_id is None else _name(system.message_id)
    properties: dict[Any, Any] = {
        _name(name): _value(value)
        for name, value in (original.application_properties or {}).items()
        if _name(name) not in mapping.DEAD_LETTER_PROPERTIES
    }
    properties[mapping.ID] = mapping.properties_of(raw).get(mapping.ID, own_id)
    properties[mapping.GROUP] = subscription
    annotations: dict[Any, Any] = {
        name: _value(value)
        for name, value in (original.annotations or {}).items()
        if not _name(name).startswith("x-opt-") or _name(name).startswith("x-opt-jms-")
    }
    correlation = system.correlation_id
    return AmqpAnnotatedMessage(
        # Without a time to live, the copy gets the entity's.
        header={"durable": header.durable, "priority": header.priority},
        properties={
            **{name: getattr(system, name) for name in _KEPT},
            "message_id": mapping.short_form(properties[mapping.ID], str(position)),
            "correlation_id": _text(correlation) if isinstance(correlation, bytes) else correlation,
            "group_id": system.group_id or _KEYLESS,
        },
        application_properties=properties,
        annotations=annotations,
        **_body(raw, message),
    )


def _body(raw: ServiceBusReceivedMessage, message: Message) -> dict[str, Any]:
    if raw.body_type == AmqpMessageBodyType.DATA:
        return {"data_body": list(raw.body)}
    if raw.body_type == AmqpMessageBodyType.SEQUENCE:
        return {"sequence_body": _value(list(raw.body))}
    # The SDK leaves out a value that is empty or zero.
    return {"value_body": _value(raw.body)} if raw.body else {"data_body": message.payload}


def _value(value: Any) -> Any:
    """Undo the SDK's decoding, which returns text as bytes and all integers as `int`."""
    if isinstance(value, bytes):
        text = _text(value)
        return text if isinstance(text, str) else bytearray(text)
    if isinstance(value, int) and not -_INT32 <= value < _INT32:
        return {"TYPE": "LONG" if value < _INT64 else "ULONG", "VALUE": value}
    if isinstance(value, list):
        return [_value(item) for item in value]
    if isinstance(value, dict):
        names = (_text(name) if isinstance(name, bytes) else name for name in value)
        return dict(zip(names, map(_value, value.values()), strict=True))
    return value


def _text(value: bytes) -> str | bytes:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value


def _name(value: object) -> str:
    return decode_text(value) if isinstance(value, bytes) else str(value)
