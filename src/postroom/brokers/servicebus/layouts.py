"""Tell a publisher how many partitions a queue or topic has, and whether anything receives it.

The entity's user metadata starts with `postroom-partitions=N`. A relay pauses until it has read the
entity. Without the option `partitions`, it publishes unchecked if it lacks the right to read it.
"""

import asyncio
import math
from dataclasses import dataclass

from postroom._internal.logs import get_logger
from postroom.broker import APPLY
from postroom.brokers.servicebus.management import Management
from postroom.brokers.servicebus.names import Names
from postroom.brokers.servicebus.topology import partitions_of
from postroom.errors import BrokerUnavailable, ListingUnavailable, TopologyMissing

_MAX_AGE, _MAX_AGE_UNPARTITIONED = 5.0, 60.0
"""Seconds; longer than in other drivers, because management requests count toward throttling."""
_OPTIONAL_TIMEOUT = 5.0
_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Layout:
    """What a publisher must know of an entity; the defaults are assumed if it cannot be read."""

    partitions: int | None = None
    """None for a session per key."""
    has_subscribers: bool = True


class Layouts:
    """Reads the number from the entity, so that a changed URL cannot reorder a key."""

    def __init__(
        self, management: Management, names: Names, *, required: bool, send_only: bool
    ) -> None:
        """With `required`, keys wait for an unreadable number; `send_only` reads nothing."""
        self._management = management
        self._names = names
        self._required = required
        self._send_only = send_only
        self._cached: dict[str, tuple[Layout, float]] = {}
        """By topic: the layout, and when to read it again."""

    def forget(self, topic: str) -> None:
        """Read the topic's layout again on its next use, unless it has never been readable."""
        if topic in self._cached and self._cached[topic][1] < math.inf:
            self._cached[topic] = self._cached[topic][0], -math.inf

    async def layout(self, topic: str, timeout: float, *, has_keys: bool) -> Layout:
        """Return the topic's layout. Raises BrokerUnavailable."""
        now = asyncio.get_running_loop().time
        known, expires_at = self._cached.get(topic, (None, -math.inf))
        layout = known or Layout()
        if self._send_only or now() < expires_at:
            return layout
        is_partitioned = self._required or layout.partitions is not None
        is_optional = known is not None and not is_partitioned
        try:
            async with asyncio.timeout(min(timeout, _OPTIONAL_TIMEOUT) if is_optional else timeout):
                layout = await self._read(topic)
            max_age = _MAX_AGE if self._required or layout.partitions else _MAX_AGE_UNPARTITIONED
        except (BrokerUnavailable, TimeoutError) as error:
            reason = error.reason if isinstance(error, BrokerUnavailable) else "no answer in time"
            if is_partitioned and has_keys:
                self._management.forget_denials()
                raise BrokerUnavailable(
                    f"cannot read the number of partitions of {topic}: {reason}"
                ) from error
            if known is None and not isinstance(error, ListingUnavailable):
                raise BrokerUnavailable(
                    f"cannot read the partitions and subscriptions of {topic}: {reason}; to "
                    "publish without the management API, set the option send_only=true"
                ) from error
            if is_partitioned:
                return layout
            _log.debug("cannot read the partitions and subscriptions of %s: %s", topic, reason)
            max_age = _MAX_AGE_UNPARTITIONED if known else math.inf
        self._cached[topic] = layout, (now() + max_age if layout.has_subscribers else -math.inf)
        return layout

    async def _read(self, topic: str) -> Layout:
        entity = await self._management.entity(topic, is_queue=self._names.is_queue(topic))
        if entity is None:
            raise TopologyMissing(f"it does not exist: {APPLY}")
        has_subscribers = entity.is_queue or await self._management.subscription_count(topic) != 0
        return Layout(partitions_of(entity.settings), has_subscribers)
