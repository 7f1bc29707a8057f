"""Check before a publish that an SNS topic will deliver it: SNS also confirms what it drops.

The answers are cached, because an account may list subscriptions only 30 times a second.

A relay notices the removal of a topic's last subscription within 30 seconds, unless its listings
are throttled. It notices a first subscription within two seconds, and until then
`allow_no_subscribers` still drops messages. Without permission to list subscriptions, it logs a
warning and continues.

The size limit is the topic's `MaximumMessageSize`, at most 1 MiB. Above 256 KiB, a message must
also fit in the subscribed queues when escaped as ASCII JSON. A relay without
`sqs:GetQueueAttributes` assumes that they take 1 MiB.
"""

import asyncio
import math
from contextlib import suppress
from dataclasses import dataclass, field

from postroom._internal.cache import BoundedCache
from postroom._internal.logs import get_logger
from postroom._internal.tasks import for_each
from postroom.broker import APPLY
from postroom.brokers.sqs import errors, mapping
from postroom.brokers.sqs.client import Client, missing
from postroom.errors import RefusedForGood, RefusedForNow

_MAX_AGE = 30.0
_MAX_REFUSAL_AGE = 2.0
"""Seconds; short, because with `allow_no_subscribers` a first subscriber misses that much."""
_log = get_logger(__name__)


@dataclass(slots=True)
class _Topic:
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)
    was_checked: bool = False
    refusal: RefusedForNow | None = None
    check_at: float = -math.inf
    endpoints: list[str] = field(default_factory=list)
    limit: int = mapping.TOPIC_BYTES
    queue_limit: int = mapping.QUEUE_BYTES
    read_limits_at: float = -math.inf


class Topics:
    """What a publisher knows about its topics. Methods raise BrokerUnavailable."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._topics = BoundedCache[str, _Topic]()
        """By name. An evicted topic has its subscriptions and limits read again."""

    def forget(self) -> None:
        """Read everything again, because this process has changed the topology."""
        self._topics.clear()

    async def check_subscribers(self, name: str) -> RefusedForNow | None:
        """Return the refusal of all messages, unless the topic may have a subscriber."""
        topic = self._topics.setdefault(name, _Topic())
        async with topic.reading:
            if _now() >= topic.check_at:
                topic.refusal = await self._list_subscribers(name, topic)
                topic.was_checked = True
                topic.check_at = _now() + (_MAX_REFUSAL_AGE if topic.refusal else _MAX_AGE)
        return topic.refusal

    async def check_size(self, name: str, message: mapping.Encoded) -> RefusedForGood | None:
        """Return the refusal of a message over the default limit, unless that was raised."""
        if message.size <= mapping.TOPIC_BYTES:
            return None
        topic = self._topics.setdefault(name, _Topic())
        async with topic.reading:
            if _now() >= topic.read_limits_at:
                topic.limit = await topic_limit(self._client, name)
                if topic.limit > mapping.TOPIC_BYTES:
                    queue_limits = await for_each(topic.endpoints, self._queue_limit)
                    topic.queue_limit = min([mapping.QUEUE_BYTES, *queue_limits])
                topic.read_limits_at = _now() + _MAX_AGE
        if message.size > topic.limit:
            return RefusedForGood(
                f"it has {message.size} bytes with its headers and encoding, which is over the "
                f"limit of {topic.limit} for {name}: raise the topic's MaximumMessageSize, and "
                "allow sns:GetTopicAttributes"
            )
        if (size := mapping.size_in_envelope(message)) > topic.queue_limit:
            return RefusedForGood(
                f"it has up to {size} bytes in SNS's envelope, but a queue of {name} takes only "
                f"{topic.queue_limit}: send less, or raise a MaximumMessageSize that is under 1 MiB"
            )
        return None

    async def _list_subscribers(self, name: str, topic: _Topic) -> RefusedForNow | None:
        try:
            subscriptions = await self._client.subscriptions(name)
        except errors.Throttled as error:
            had_subscribers = topic.was_checked and topic.refusal is None
            return None if had_subscribers else RefusedForNow(error.reason, count_attempt=False)
        except errors.AccessDenied:
            if not topic.was_checked:
                _log.warning(
                    "topic %s drops messages if it has no subscription, and this process cannot "
                    "check that: allow sns:ListSubscriptionsByTopic",
                    name,
                )
            return None
        if subscriptions is None:
            return RefusedForNow(missing("topic", name).reason, no_subscribers=True)
        if not subscriptions:
            return RefusedForNow(f"topic {name} has no subscription: {APPLY}", no_subscribers=True)
        topic.endpoints = [subscription["Endpoint"] for subscription in subscriptions]
        return None

    async def _queue_limit(self, endpoint: str) -> int:
        own_queues = await self._client.queue_arn("")
        queue = None
        if endpoint.startswith(own_queues):
            with suppress(errors.AccessDenied):
                queue = await self._client.queue_attributes(endpoint.removeprefix(own_queues))
        return int((queue or {}).get("MaximumMessageSize", mapping.MAX_BYTES))


async def topic_limit(client: Client, name: str) -> int:
    """Return a topic's size limit; the default if it cannot be read."""
    arn = await client.topic_arn(name)
    try:
        reply = await client.call("sns:GetTopicAttributes", TopicArn=arn)
    except errors.AccessDenied, errors.NotFound:
        return mapping.TOPIC_BYTES
    return int(reply["Attributes"].get("MaximumMessageSize", mapping.TOPIC_BYTES))


def _now() -> float:
    return asyncio.get_running_loop().time()
