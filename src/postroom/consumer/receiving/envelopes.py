"""Decide whether a consumer unwraps a CloudEvent that lacks its content type."""

from dataclasses import replace

from postroom.broker import Source
from postroom.codecs.decoding import JSON
from postroom.codecs.envelope import unlabelled_event
from postroom.codecs.foreign import sender_id
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.rules import has_name_of_source
from postroom.errors import UnknownType
from postroom.ids import every_delivery, native, own, position
from postroom.message import Message, made_at

_DAPR_DEFAULT_TYPE = "com.dapr.event.sent"


def event_to_handle(options: ConsumerOptions, message: Message) -> Message | None:
    """Return the event in an untyped message, if that has no id or no handler as it is.

    A consumer that reads the envelope as ordinary JSON keeps its handler, id and payload.
    One that ignores the envelope as an unknown type keeps ignoring it.
    """
    if message.type not in {"", message.topic} or b'"specversion"' not in message.payload:
        return None
    ignores_unknown = options.errors.get(UnknownType) == "ignore"
    if options.ids is not own or message.id or sender_id(message):
        ignores_body = options.ids in (own, native, position, every_delivery)
        is_put = message.content_type == JSON and made_at(message.id) is not None
        if is_put or not ignores_body or options.type_from or options.handlers.find(message):
            return None
        if ignores_unknown and not has_name_of_source(options.source, message):
            return None
    event = unlabelled_event(message)
    if event is None or options.handlers.find(event):
        return event
    if event.type == _DAPR_DEFAULT_TYPE:
        return replace(event, type=message.type)
    # The topic's handler wants it, so a dead letter is safer than ignoring its inner type.
    return None if ignores_unknown and options.handlers.find(message) else event


def was_put_wrapped(options: ConsumerOptions, message: Message) -> bool:
    """Return whether it stays wrapped only because its producer has moved to Postroom."""
    if options.ids is not own or options.type_from or b'"specversion"' not in message.payload:
        return False
    is_put = "postroom-seq" in message.headers and options.source != Source()
    return is_put and unlabelled_event(message.with_headers({})) is not None
