"""Choose the codecs with which a consumer's rules read a body and a key."""

from postroom.codecs.serializers import codec_of
from postroom.consumer.handlers import Handlers
from postroom.consumer.registration import Registration
from postroom.message import Codec, Message, is_protobuf


def body_codec(handlers: Handlers, message: Message) -> Codec | None:
    """Return the codec of the message's class, or the one that all classes share; None for JSON."""
    registration = handlers.find(message)
    if registration is None and (own_class := _generated_class(handlers, message)):
        return codec_of(own_class)
    candidates = handlers.registrations if registration is None else [registration]
    codecs = [candidate.codec for candidate in candidates if candidate.into is not None]
    codec = codecs[0] if codecs and codecs.count(codecs[0]) == len(codecs) else None
    return None if codec is None or codec.is_json else codec


def lacks_protobuf_class(handlers: Handlers, message: Message) -> bool:
    """Return whether only another type's class can parse it, which may mix up the fields."""
    if handlers.find(message) is not None or not _has_protobuf_class(handlers):
        return False
    return _generated_class(handlers, message) is None


def _generated_class(handlers: Handlers, message: Message) -> type | None:
    """Return the imported Protobuf class that the type names, although it has no handler."""
    has_schema_id = message.payload.startswith(b"\0")
    if has_schema_id or not _has_protobuf_class(handlers):
        return None
    from postroom.codecs.protobuf import loaded_class  # noqa: PLC0415 - rarely needed

    return loaded_class(message.type)


def _has_protobuf_class(handlers: Handlers) -> bool:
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
