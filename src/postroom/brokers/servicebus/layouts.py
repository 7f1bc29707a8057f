"""Tell a publisher how many partitions a queue or topic has.

The entity's user metadata starts with `postroom-partitions=N`. A relay with the option `partitions`
pauses while it cannot read that number.
"""

import asyncio
import math

from postroom._internal.logs import get_logger
from postroom.broker import APPLY
from postroom.brokers.servicebus.management import Management
from postroom.brokers.servicebus.names import Names
from postroom.brokers.servicebus.topology import partitions_of
from postroom.errors import BrokerUnavailable, TopologyMissing

_MAX_AGE, _MAX_AGE_UNPARTITIONED = 5.0, 60.0
"""Seconds; longer than in other drivers, because management requests count toward throttling."""
_OPTIONAL_TIMEOUT = 5.0
_log = get_logger(__name__)


class Layouts:
    """Reads the number from the entity, so that a changed URL cannot reorder a key."""

    def __init__(self, management: Management, names: Names, *, required: bool) -> None:
        """Unless `required`, an entity that cannot be read is assumed to have no partitions."""
        self._management = management
        self._names = names
        self._required = required
        self._cached: dict[str, tuple[int | None, float]] = {}
        """By topic: the number, and when to read it again."""

    def forget(self, topic: str) -> None:
        """Read the topic's number again on its next use, unless it has never been readable."""
        partitions, expires_at = self._cached.get(topic, (None, math.inf))
        if expires_at < math.inf:
            self._cached[topic] = partitions, -math.inf

    async def partitions(self, topic: str, timeout: float) -> int | None:
        """Return the number, or None for a session per key. Raises BrokerUnavailable."""
        now = asyncio.get_running_loop().time
        partitions, expires_at = self._cached.get(topic, (None, -math.inf))
        if now() < expires_at:
            return partitions
        required = self._required or partitions is not None
        try:
            async with asyncio.timeout(timeout if required else min(timeout, _OPTIONAL_TIMEOUT)):
                partitions = await self._read(topic)
            max_age = _MAX_AGE if self._required or partitions else _MAX_AGE_UNPARTITIONED
        except (BrokerUnavailable, TimeoutError) as error:
            reason = error.reason if isinstance(error, BrokerUnavailable) else "no answer in time"
            if required:
                self._management.forget_denials()
                raise BrokerUnavailable(
                    f"cannot read the number of partitions of {topic}: {reason}"
                ) from error
            # The right Send and the AMQP port must remain enough for a relay without the option.
            _log.debug("assuming that %s has no partitions: %s", topic, reason)
            max_age = _MAX_AGE_UNPARTITIONED if topic in self._cached else math.inf
        self._cached[topic] = partitions, now() + max_age
        return partitions

    async def _read(self, topic: str) -> int | None:
        entity = await self._management.entity(topic, is_queue=self._names.is_queue(topic))
        if entity is None:
            raise TopologyMissing(f"it does not exist: {APPLY}")
        return partitions_of(entity.settings)
