"""Tell how far a consumer has caught up with its broker, for the patience of `ParkGaps`."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from typing import NamedTuple

from postroom.broker import Delivery, HasBacklog
from postroom.consumer.options import ConsumerOptions
from postroom.errors import PostroomError
from postroom.message import Message

_QUERY_TIMEOUT = 5.0
_SMALL_BACKLOG, _SMALL_BACKLOG_TIME = 1000, timedelta(minutes=1)
"""An idle process assumes that its peers receive this many messages in this time."""


class Period(NamedTuple):
    """The consumer has been receiving since `start`, and has all that was published by `end`."""

    start: datetime
    end: datetime


class _Position:
    """The position of one subscription, in the store's time."""

    def __init__(
        self, options: ConsumerOptions, broker: object, pending: Callable[[], Sequence[Delivery]]
    ) -> None:
        self.pending = pending
        self.received = 0
        self._options = options
        self._broker = broker
        self._lock = asyncio.Lock()
        self._period: Period | None = None
        self._first_at: datetime | None = None
        self._sampled_at: datetime | None = None
        self._target: tuple[datetime, int] | None = None
        """A time, and the value of `received` at which its backlog will have arrived."""

    async def period(self, now: datetime, max_age: timedelta) -> Period | None:
        async with self._lock:
            self._first_at = self._first_at or now
            if self._sampled_at is None or abs(now - self._sampled_at) >= max_age:
                self._sampled_at = now
                end = await self._received_until(now)
                if end is not None and end >= self._first_at:
                    self._period = Period(self._period.start if self._period else now, end)
            return self._period

    async def _received_until(self, now: datetime) -> datetime | None:
        backlog, oldest_at = await self._backlog()
        if not backlog or oldest_at is not None:
            self._target = None
            return min(oldest_at, now) if backlog and oldest_at else now
        # Under steady load the backlog is never 0, so wait for as many messages as it had.
        self._target = at, received = self._target or (now, self.received + backlog)
        small = backlog <= _SMALL_BACKLOG and now - at >= _SMALL_BACKLOG_TIME
        if self.received < received and not (small and not self.pending()):
            return None
        self._target = now, self.received + backlog
        return at

    async def _backlog(self) -> tuple[int, datetime | None]:
        """Return the group's unfinished messages, and the publish time of the oldest if known."""
        broker, options = self._broker, self._options
        if isinstance(broker, HasBacklog):
            with suppress(PostroomError, TimeoutError):  # the consumer may lack the permission
                async with asyncio.timeout(_QUERY_TIMEOUT):
                    if unfinished := await broker.unfinished(options.topics, group=options.group):
                        return unfinished
        # Nothing is known of the broker's backlog, so it counts as large while work is pending.
        return (_SMALL_BACKLOG if self.pending() else 0), None


class CatchUp:
    """Follows a consumer's subscriptions. It queries the broker only while a message waits."""

    def __init__(self, options: ConsumerOptions) -> None:
        self._options = options
        self._position: _Position | None = None

    @contextmanager
    def receiving(
        self, broker: object = None, pending: Callable[[], Sequence[Delivery]] = tuple
    ) -> Iterator[_Position]:
        """Wrap a subscription; `pending` returns its unfinished deliveries."""
        self._position = _Position(self._options, broker, pending)
        try:
            yield self._position
        finally:
            self._position = None

    async def period(self, waiting: Message, now: datetime, max_age: timedelta) -> Period | None:
        """Return a period in which no earlier version of the message can have been published."""
        position = self._position
        if position is None:
            return None
        period = await position.period(now, max_age)
        arrived = any(
            message.key == waiting.key and (message.version or 0) < (waiting.version or 0)
            for message in (delivery.message for delivery in position.pending())
        )
        return None if arrived or position is not self._position else period
