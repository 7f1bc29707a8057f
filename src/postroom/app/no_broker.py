"""`NoBroker`: what a relay has in place of a default broker that no setting names."""

from collections.abc import Sequence
from datetime import timedelta

from postroom.broker import BrokerFeatures
from postroom.checks.finding import Finding
from postroom.errors import BrokerError, BrokerUnavailable
from postroom.message import Message


class NoBroker:
    """Is unavailable from its first message on, so that messages wait without counting attempts."""

    def __init__(self, features: BrokerFeatures, missing: Finding) -> None:
        self.features = features
        self._reason = f"{missing.problem}; {missing.fix}"
        self._is_needed = False

    async def publish(
        self,
        messages: Sequence[Message],
        *,
        timeout: timedelta,  # noqa: ARG002
    ) -> Sequence[BrokerError | None]:
        """Send nothing."""
        self._is_needed = True
        return [BrokerUnavailable(self._reason) for _ in messages]

    async def ping(self) -> None:
        """Raise BrokerUnavailable once a message has needed a broker."""
        if self._is_needed:
            raise BrokerUnavailable(self._reason)
