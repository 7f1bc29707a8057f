"""Deliver some consumers' messages as another system would send them, and identify them by rules.

The checker is unchanged: such a message must get the same guarantees as any other.
"""

import json
from dataclasses import replace
from zlib import crc32

import postroom
from postroom import ids


def with_foreign_producers(rng, plan):
    """Return the plan, perhaps with foreign messages for the consumers that only a broker feeds."""
    if rng.random() > 0.3:
        return plan
    names = [
        consumer.name for consumer in plan.consumers if plan.routes[consumer.route] == "broker"
    ]
    return replace(plan, foreign=tuple(names))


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


def foreign_options(plan):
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
        "key_from": ids.body("meta.key"),
        "version_from": ids.body("meta.version"),
    }
