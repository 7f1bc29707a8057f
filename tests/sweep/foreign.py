"""Deliver some consumers' messages as another system would send them, and identify them by rules.

The checker is unchanged: such a message must get the same guarantees as any other.
"""

import json
from dataclasses import dataclass, replace
from zlib import crc32

import postroom
from postroom import ids
from tests.sweep.faults import process

_PREFIX = b"\0\xff"


def with_foreign_producers(rng, plan):
    """Return the plan, perhaps with foreign messages for the consumers that only a broker feeds."""
    if rng.random() > 0.3:
        return plan
    names = [
        consumer.name for consumer in plan.consumers if plan.routes[consumer.route] == "broker"
    ]
    return replace(plan, foreign=tuple(names), has_codec=rng.random() < 0.4)


def as_foreign(message):
    """Move the id, key and version into the body, and the type into a header."""
    meta = {"id": message.id, "key": message.key, "version": message.version}
    return replace(
        message,
        id="",
        type=message.topic,
        key=None,
        version=None,
        payload=json.dumps(json.loads(message.payload) | {"meta": meta}).encode(),
        headers={**message.headers, "kind": message.type},
    )


def as_binary(message):
    """Give a foreign message a payload and a key that only a codec reads, and broker fields."""
    from postroom.codecs.encoding import normalized  # noqa: PLC0415 - older releases lack it

    key = json.loads(message.payload)["meta"]["key"]
    binary = replace(
        message,
        payload=_PREFIX + message.payload,
        key=key and _PREFIX + key.encode(),
        headers={**message.headers, "severity": 20},
    )
    return normalized(binary, {"reply_to": "replies"})


def with_codec(world, order):
    """Return a subclass whose registry is down for a moment in each of the first seconds."""

    def read(data):
        now = world.clock.elapsed()
        if process.get() not in {None, "operator"} and now < 30 and now % 5 < 0.5:
            raise ConnectionError("the registry is down")
        return data.removeprefix(_PREFIX).decode()

    def decode(message):
        if message.payload.startswith(_PREFIX):
            # A failure makes a dead letter that the checker does not expect.
            assert message.broker_fields.headers == {"severity": 20}
            assert message.broker_fields.properties == {"reply_to": "replies"}
        return json.loads(read(message.payload))

    codec = postroom.Codec(
        content_type="avro/binary",
        decode=decode,
        decode_key=lambda data, _: read(data),
        blocking=True,
    )

    @postroom.message("binary-order", codec=codec)
    @dataclass
    class BinaryOrder(order):
        pass

    return BinaryOrder


def foreign_options(plan, *, has_codec=False):
    """Return the consumer's rules. A few types are found only once their messages are stored."""

    def type_of(delivery):
        message = delivery.message
        is_delivered = hasattr(delivery, "ack")
        may_wait = plan.options["mode"] != "broker" and plan.handler["inbox"]
        if is_delivered and may_wait and crc32(message.payload) % 5 == 0:
            return "not-yet-known"
        return message.headers.get("kind")

    return {
        "source": postroom.Source(topics=[plan.route]),
        "ids": ids.body("meta.id"),
        "type_from": type_of,
        "key_from": None if has_codec else ids.body("meta.key"),
        "version_from": ids.body("meta.version"),
    }
