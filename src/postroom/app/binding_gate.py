"""Keep a type in the outbox while a declared consumer's group is known not to receive it.

The broker would accept the message for the groups that have its topic, and the others would never
get it. The records of the consumers tell what is bound, so a relay needs no permission for that.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress

from postroom._internal.patterns import matches_pattern
from postroom.app.resources import Resources
from postroom.broker import with_defaults
from postroom.consumer import Consumer
from postroom.consumer.derived import gets_history, is_local
from postroom.consumer.records import declared_record
from postroom.errors import StoreError
from postroom.message import Message
from postroom.policies.route import Route
from postroom.store.consumers import SubscriptionRecord, consumer_record, covers

_POLL_SECONDS = 1.0
_TIMEOUT = 2.0


class BindingGate:
    """Reads a consumer's record until it has all subscriptions that this process declares."""

    def __init__(self, resources: Resources, consumers: Sequence[Consumer]) -> None:
        self._resources = resources
        configured = (consumer.within(resources.routes) for consumer in consumers)
        self._unbound: dict[Consumer, Sequence[SubscriptionRecord]] = dict.fromkeys(
            filter(self._can_miss, configured), ()
        )
        self._lock = asyncio.Lock()
        self._due_at = 0.0

    def _can_miss(self, consumer: Consumer) -> bool:
        broker = self._resources.brokers.get(consumer.broker or "")
        if broker is None or is_local(consumer) or consumer.source.queue or consumer.source.stream:
            return False
        return with_defaults(broker).keeps_unused_bindings or not gets_history(consumer, broker)

    async def update(self) -> bool:
        """Return whether any type must wait."""
        if self._unbound:
            async with self._lock:
                if time.monotonic() >= self._due_at:
                    await asyncio.gather(*map(self._read, list(self._unbound)))
                    self._due_at = time.monotonic() + _POLL_SECONDS
        return any(self._unbound.values())

    async def _read(self, consumer: Consumer) -> None:
        store, unbound = consumer.store, self._unbound[consumer]
        # A database that cannot be read changes nothing; a relay may lack access to a consumer's.
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(_TIMEOUT):
                if store.path is None or store.path.exists():
                    await self._resources.open_store(store, wait=False)
                    record = await consumer_record(store, consumer.name)
                    bound = [each for each in record.subscriptions if not each.until]
                    has_group = record.location is None or record.broker == consumer.broker
                    wanted = declared_record(consumer, None).subscriptions
                    unbound = [
                        each for each in wanted if has_group and bound and _lacks(bound, each)
                    ]
        if unbound:
            self._unbound[consumer] = unbound
        else:
            del self._unbound[consumer]

    def reason(self, route: Route, message: Message) -> str | None:
        """Return why a message, which has its published topic, must wait."""
        for consumer, unbound in self._unbound.items():
            if consumer.broker != route.broker or consumer.name in route.consumers:
                continue
            for each in unbound:
                if covers([each.type], message.type) and _has_topic(each, message.topic):
                    return (
                        f"the group of consumer {consumer.name} does not receive {message.topic} "
                        "yet: start that consumer with the new code, or run "
                        "`postroom topology --apply`"
                    )
        return None


def _lacks(bound: Sequence[SubscriptionRecord], wanted: SubscriptionRecord) -> bool:
    return not any(
        _has_topic(each, wanted.topic or "") if each.topic else each.type == wanted.type
        for each in bound
    )


def _has_topic(subscription: SubscriptionRecord, topic: str) -> bool:
    return matches_pattern(subscription.topic or "", topic)
