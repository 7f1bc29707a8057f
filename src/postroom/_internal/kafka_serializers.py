"""Call confluent-kafka's serializers with the context that its own producer gives them."""

from typing import Any

from confluent_kafka.serialization import MessageField, SerializationContext


def serialize(serializer: Any, field: str, value: object, message: Any) -> Any:
    """Return the bytes of the message's `key` or `value`."""
    added: Any = []  # a serializer may write the schema id in a header
    data = serializer(value, SerializationContext(message.topic, MessageField(field), added))
    message.headers.update(added)
    return data


def deserialize(deserializer: Any, field: str, data: bytes, message: Any) -> object:
    """Return what the bytes of the message's `key` or `value` hold."""
    headers = {name: text.encode(errors="replace") for name, text in message.headers.items()}
    headers.update(message.broker_fields.headers)
    context = SerializationContext(message.topic, MessageField(field), list(headers.items()))
    return deserializer(data, context)
