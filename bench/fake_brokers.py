"""Fake brokers that confirm, record or refuse a relay's messages."""

from collections.abc import Sequence
from datetime import timedelta
from itertools import chain, repeat
from pathlib import Path

from bench.timestamps import TimestampLog
from postroom.broker import BrokerFeatures
from postroom.errors import BrokerError, NotAttempted, RefusedForNow
from postroom.message import Message
from postroom.relay import RelayBroker

STUCK = "stuck"
"""The key that `RefuseKeyBroker` refuses."""


class NullBroker:
    """Confirms whatever it is given."""

    features = BrokerFeatures(
        durable=False,
        refusal_stops_key=True,
        ordered_by_key=True,
        spreads_keys=True,
        retry_holds_key=True,
        counts_attempts=False,
        delays_retry=False,
        dead_letters=False,
        reports_unroutable=False,
        max_message_bytes=None,
    )

    async def ping(self) -> None:
        """It is there."""

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Confirm them."""
        del timeout
        return [None] * len(messages)


class RecordingBroker(NullBroker):
    """Writes down what it is given, and when."""

    def __init__(self, path: Path) -> None:
        """Write to that file; one more process may do the same to another."""
        self._timestamps = TimestampLog(path)

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Record them and confirm them."""
        self._timestamps.add(messages)
        return await super().publish(messages, timeout=timeout)


class RefuseKeyBroker:
    """The broker, except that it refuses message key for now."""

    def __init__(self, broker: RelayBroker) -> None:
        """Pass on whatever has another key."""
        self._broker = broker

    @property
    def features(self) -> BrokerFeatures:
        """The same."""
        return self._broker.features

    async def ping(self) -> None:
        """The same."""
        await self._broker.ping()

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Refuse the first of the stuck key and leave its others, publish the rest."""
        rest = [message for message in messages if message.key != STUCK]
        answers = iter(await self._broker.publish(rest, timeout=timeout))
        stuck = chain([RefusedForNow("stuck")], repeat(NotAttempted("behind a refused one")))
        return [next(stuck) if message.key == STUCK else next(answers) for message in messages]
