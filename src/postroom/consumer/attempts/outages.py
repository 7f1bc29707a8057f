"""Follow the outages that pause a worker, for its heartbeat."""

import math
import time
from collections.abc import Collection
from typing import NamedTuple

from postroom import events
from postroom._internal.redact import redacted

_NEXT_TRY = 3.0
"""Seconds for which a pause still counts after its end, which is only the next try."""
_RECENT = 30.0
"""A pause within so many seconds after another is a repeated one."""
_MAX_REASON = 500


class _Pause(NamedTuple):
    reason: str
    is_repeated: bool
    ended_at: float = math.inf


class Outages:
    """An observer of one worker's pauses. Times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self._pauses: dict[bool, _Pause] = {}
        """The last one, by `ConsumerPaused.stored`."""
        self._resumed_at = -math.inf
        self._was_paused = False
        self.reason = ""
        """Why the worker is paused, as of the last `update`."""

    def _ignores(self, kind: type[events.Event]) -> bool:
        """See `Observers.emit`."""
        return kind not in {events.ConsumerPaused, events.ConsumerResumed}

    def __call__(self, event: events.Event) -> None:
        """Note the start or the end of a pause."""
        now = time.monotonic()
        if isinstance(event, events.ConsumerPaused):
            self._pauses[event.stored] = _Pause(event.error, now - self._resumed_at < _RECENT)
        elif isinstance(event, events.ConsumerResumed):
            self._resumed_at = now
            if pause := self._pauses.get(event.stored):
                self._pauses[event.stored] = pause._replace(ended_at=now)

    def update(self, now: float, starts: Collection[float], last_effect_at: float) -> None:
        """Set `reason`, given the starts of the running attempts; one short pause is left out."""
        reason = ""
        for pause in self._pauses.values():
            until = pause.ended_at + _NEXT_TRY
            # Between repeated pauses, an effect is no recovery until it has stayed up for a while.
            has_recovered = last_effect_at > (until if pause.is_repeated else pause.ended_at)
            # The attempt after a pause may take long to fail again; an earlier one says nothing.
            is_trying = now < until or any(pause.ended_at <= start < until for start in starts)
            if is_trying and not has_recovered:
                reason = redacted(pause.reason.partition("\n")[0])[:_MAX_REASON]
        self.reason = reason if self._was_paused else ""
        self._was_paused = bool(reason)
