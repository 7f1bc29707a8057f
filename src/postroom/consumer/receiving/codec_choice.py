"""Choose the codecs with which a consumer's rules read a body and a key."""

from postroom.consumer.handlers import Handlers
from postroom.consumer.registration import Registration
from postroom.message import Codec, Message, is_protobuf


def body_codec(handlers: Handlers, message: Message, *, is_typed: bool = True) -> Codec | None:
    """Return the codec of the message's handler, or the one that all classes share; None for JSON.

    A Protobuf class parses any other type's bytes too, into wrong fields. So it is shared only
    until the type is known, for a `type_from` that reads the body.
    """
    registration = handlers.find(message)
    if registration is None and is_typed and has_protobuf_class(handlers):
        return None
    candidates = handlers.registrations if registration is None else [registration]
    codecs = [candidate.codec for candidate in candidates if candidate.into is not None]
    codec = codecs[0] if codecs and codecs.count(codecs[0]) == len(codecs) else None
    return None if codec is None or codec.is_json else codec


def has_protobuf_class(handlers: Handlers) -> bool:
    """Return whether a handler takes a generated Protobuf class."""
    return any(is_protobuf(entry.into) for entry in handlers.registrations if entry.into)


def key_codecs(handlers: Handlers, topic: str) -> list[Codec | None]:
    """Return the codecs of the handlers' classes for this topic.

    If no class has this topic, the classes without a topic apply. If there are none, and no
    handler has this topic, all classes apply.
    """
    topic = topic.removeprefix(handlers.matcher.prefix)
    named: list[Registration] = []
    unnamed: list[Registration] = []
    for registration in handlers.registrations:
        if topic == registration.topic or topic in registration.types:
            named.append(registration)
        elif registration.topic is None:
            unnamed.append(registration)
    for registrations in (named, unnamed, () if named else handlers.registrations):
        codecs = [entry.codec for entry in registrations if entry.into not in {None, bytes}]
        if codecs:
            return codecs
    return []
