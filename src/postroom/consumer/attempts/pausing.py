"""Remember the messages whose handlers pause the consumer, for its heartbeat.

Such an attempt is not counted and leaves no failure, and any other commit ends the pause.
"""

import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import datetime

from postroom.consumer.attempts.request import Attempt
from postroom.consumer.result import Unavailable
from postroom.store.workers import PausingMessage

_FORGET_AFTER = 45.0
"""Seconds without another attempt, after which another worker has probably ended the message."""
_KEPT, _REPORTED = 100, 5
_MAX_ERROR = 300


@dataclass(slots=True)
class _Pauses:
    handler: str
    key: str | None
    first_at: float
    successes_before: int
    last_at: float = 0
    count: int = 0
    error: str = ""
    others_succeed: bool = False


class PausingMessages:
    """Times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self.by_id: dict[str, _Pauses] = {}

    def add(self, attempt: Attempt, successes: int) -> None:
        """Note the end of an attempt; `successes` counts those of the consumer so far."""
        message, outcome = attempt.message, attempt.outcome
        if not isinstance(outcome, Unavailable):
            if outcome is not None:
                self.by_id.pop(message.id, None)
            return
        if attempt.scope is None or attempt.registration is None:
            return  # its handler was not called
        if message.id not in self.by_id and len(self.by_id) >= _KEPT:
            return
        now = time.monotonic()
        first = _Pauses(attempt.registration.name, message.key, now, successes)
        pauses = self.by_id.setdefault(message.id, first)
        pauses.last_at = now
        pauses.count += 1
        pauses.error = outcome.reason.partition("\n")[0][:_MAX_ERROR]
        pauses.others_succeed = successes > pauses.successes_before

    def current(self, running: Collection[Attempt]) -> list[str]:
        """Return the ids to report; none in an outage, in which every message pauses."""
        active = {attempt.message.id for attempt in running} if self.by_id else set()
        before = time.monotonic() - _FORGET_AFTER
        for message_id, pauses in list(self.by_id.items()):
            if pauses.last_at < before and message_id not in active:
                del self.by_id[message_id]
        is_alone = len(self.by_id) == 1
        suspects = (
            name for name, pauses in self.by_id.items() if is_alone or pauses.others_succeed
        )
        return list(suspects)[:_REPORTED]

    def describe(self, message_id: str, moment: Callable[[float], datetime]) -> PausingMessage:
        """Return the record of one of the `current` messages; `moment` converts a time."""
        pauses = self.by_id[message_id]
        return PausingMessage(
            message_id=message_id,
            handler=pauses.handler,
            key=pauses.key,
            error=pauses.error,
            pauses=pauses.count,
            others_succeed=pauses.others_succeed,
            first_at=moment(pauses.first_at),
            last_at=moment(pauses.last_at),
        )
