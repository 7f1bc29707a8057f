"""The codec of generated Protobuf classes; the library is optional.

When a field is read as a key or by `ids.body`, an enum counts as its name, and an unset `optional`
field as missing. A type without a handler is read with the imported class of that name, or with the
class that `type_from` has read it from. Otherwise `ids.body` does not read the message, which waits
under a placeholder id until its handler is deployed.
"""

import sys
from typing import Any

from postroom.message import Codec, Message

PROTOBUF = "application/x-protobuf"


def protobuf_codec(cls: Any) -> Codec:
    """Return the codec of a generated class."""

    def decode(message: Message) -> object:
        if message.payload.startswith(b"\0"):  # no field has the number 0
            raise ValueError(
                "it starts with a schema registry's id; give the class "
                "Codec.from_serializers(deserializer=ProtobufDeserializer(...))"
            )
        return cls.FromString(message.payload)

    return Codec(
        content_type=PROTOBUF, encode=lambda event, _: event.SerializeToString(), decode=decode
    )


def loaded_class(name: str) -> type | None:
    """Return the generated class with this full name, if the application has imported it."""
    if "google.protobuf.message" not in sys.modules:
        return None
    from google.protobuf import descriptor_pool, message_factory  # noqa: PLC0415

    try:
        descriptor = descriptor_pool.Default().FindMessageTypeByName(name)
    except KeyError, UnicodeError:
        return None
    return message_factory.GetMessageClass(descriptor)
