"""Encode messages as AMQP frames, refusing those that can never be published."""

import time
from collections.abc import Sequence

from postroom.brokers.rabbitmq import frames, mapping
from postroom.brokers.rabbitmq.confirms import Outgoing
from postroom.brokers.rabbitmq.mapping import Copy
from postroom.brokers.sizes import too_large
from postroom.errors import RefusedForGood
from postroom.message import Message

_TOPICS = 10_000


class Packer:
    """Encodes messages for one exchange, and caches the method frame per channel and topic."""

    def __init__(self, exchange: str, limit: int) -> None:
        """Refuse payloads over `limit` bytes."""
        self._exchange = exchange
        self._limit = limit
        self._methods: dict[tuple[int, str], bytes] = {}

    def pack(
        self, messages: Sequence[Message], *, channel: int, most: int
    ) -> list[Outgoing | RefusedForGood]:
        """Encode each message as frames of at most `most` bytes, or return its refusal."""
        stamp = frames.LONGLONG.pack(int(time.time()))
        return [self._packed(each, channel, stamp, most) for each in messages]

    def _packed(
        self, message: Message, channel: int, stamp: bytes, most: int
    ) -> Outgoing | RefusedForGood:
        payload, topic = message.payload, message.topic
        if len(payload) > self._limit:
            return too_large(len(payload), self._limit)
        try:
            flags, properties = mapping.properties_of(message, stamp)
            method = self._methods.get((channel, topic)) or self._method(channel, topic)
        except RefusedForGood as error:
            return error
        try:
            data = frames.message_frames(method, channel, properties, flags, payload, most)
        except ValueError:
            return RefusedForGood(f"its headers do not fit into one frame of {most} bytes")
        return Outgoing(data, message.id, topic, len(payload))

    def _method(self, channel: int, topic: str) -> bytes:
        try:
            found = frames.publish_method(channel, self._exchange, topic, mandatory=True)
        except UnicodeEncodeError as error:
            raise RefusedForGood(
                "its topic is not valid Unicode (an unpaired surrogate)"
            ) from error
        except ValueError as error:
            raise RefusedForGood(f"its topic {error}") from error
        if len(self._methods) >= _TOPICS:
            self._methods.clear()
        self._methods[channel, topic] = found
        return found


def packed_copy(
    copy: Copy, *, exchange: str, routing_key: str, channel: int, most: int
) -> Outgoing | None:
    """Encode a copy as frames, or return None if its properties do not fit into one frame."""
    method = frames.publish_method(channel, exchange, routing_key, mandatory=True)
    try:
        data = frames.message_frames(
            method, channel, (copy.properties,), copy.flags, copy.body, most
        )
    except ValueError:
        return None
    return Outgoing(data, copy.id, routing_key, len(copy.body))
