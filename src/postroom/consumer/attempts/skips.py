"""Count the deliveries that end without an effect, for the consumer's heartbeat."""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime

from postroom import events
from postroom._internal.skips import TypeLabels
from postroom.consumer.failures import skip_event
from postroom.message import Message
from postroom.store.workers import SkipCount, Worker

_KEPT = 7 * 24 * 3600.0
"""Seconds after its last skip for which a count is kept."""
_OBSERVED = frozenset({events.Skipped, events.Duplicate})


@dataclass(slots=True)
class _Count:
    first_at: float
    last_at: float
    count: int = 0
    streak: int = 0


class Skips:
    """An observer that emits `Skipped` after the events that imply it, and counts all of them.

    Times are those of `time.monotonic`.
    """

    def __init__(self, consumer: str, emit: events.Observer) -> None:
        self._consumer = consumer
        self._emit = emit
        self._labels = TypeLabels()
        self._counts: dict[tuple[events.SkipReason, str], _Count] = {}
        self.effects = 0
        self.last_effect_at = -math.inf
        self.has_changed = False

    @property
    def is_empty(self) -> bool:
        """Whether nothing is counted."""
        return not self._counts

    def _ignores(self, kind: type[events.Event]) -> bool:
        """See `Observers.emit`."""
        return kind not in _OBSERVED

    def __call__(self, event: events.Event) -> None:
        """Count the event, or emit its `Skipped`."""
        if isinstance(event, events.Skipped):
            count = self._count_of(event.reason, event.type, time.monotonic())
            count.count += 1
            count.streak += 1
        elif isinstance(event, events.Duplicate):
            self.add(event.message, "stale" if event.stale else "duplicate")

    def add(self, message: Message, reason: events.SkipReason) -> None:
        """Report a message whose outcome is final."""
        self._emit(skip_event(self._consumer, message, reason))

    def add_intended(self, message: Message, reason: events.SkipReason) -> None:
        """Report a tick or a debounced call, of which any number may be skipped in a row."""
        self.add(message, reason)
        self._count_of(reason, message.type, time.monotonic()).streak = 0

    def _count_of(self, reason: events.SkipReason, kind: str, at: float) -> _Count:
        key = reason, self._labels.of(reason, kind)
        count = self._counts.get(key)
        if count is None:
            count = self._counts[key] = _Count(at, at)
        count.streak = self._streak(count)
        count.last_at = max(count.last_at, at)
        self.has_changed = True
        return count

    def _streak(self, count: _Count) -> int:
        return count.streak if count.last_at > self.last_effect_at else 0

    def adopt(self, ended: Worker, monotonic: Callable[[datetime | None], float]) -> None:
        """Add the counts of a worker whose record is about to be deleted."""
        self.effects += ended.effect_count
        for skipped in ended.skipped:
            last_at = monotonic(skipped.last_at)
            count = self._count_of(skipped.reason, skipped.type, last_at)
            count.first_at = min(count.first_at, monotonic(skipped.first_at))
            count.count += skipped.count
            if last_at > self.last_effect_at:
                count.streak += skipped.streak
        self.last_effect_at = max(self.last_effect_at, monotonic(ended.latest_effect_at))

    def counts(self, moment: Callable[[float], datetime]) -> list[SkipCount]:
        """Return the counts, after dropping the old ones; `moment` converts a time."""
        for key, count in list(self._counts.items()):
            if time.monotonic() - count.last_at > _KEPT:
                del self._counts[key]
                self._labels.forget(*key)
        return [
            SkipCount(
                reason=reason,
                type=kind,
                count=count.count,
                streak=self._streak(count),
                first_at=moment(count.first_at),
                last_at=moment(count.last_at),
            )
            for (reason, kind), count in self._counts.items()
        ]
