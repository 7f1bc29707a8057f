"""Track for how long servers have rejected this process's credentials."""

from dataclasses import dataclass

from postroom import events
from postroom._internal.credentials import REFUSED

_ATTEMPT_SECONDS = 60.0
"""The time allowed for the next attempt to fail, after its backoff."""

Failure = events.StoreLost | events.Paused | events.ConsumerPaused | events.OutboxFailed


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejection:
    """A series of rejected logins."""

    first_at: float
    last_at: float
    expires_at: float


class Rejections:
    """Only time ends a series: a consumer resumes for each attempt, and some attempts time out."""

    def __init__(self) -> None:
        self._by_part: dict[str, Rejection] = {}

    def note(self, part: str, failure: Failure, now: float) -> None:
        """Record a failure of a relay, route or consumer, if it is a rejection."""
        if REFUSED not in failure.error:
            return
        self._by_part = self.lasting(0, now)
        previous = self._by_part.get(part)
        self._by_part[part] = Rejection(
            first_at=previous.first_at if previous else now,
            last_at=now,
            expires_at=now + failure.delay.total_seconds() + _ATTEMPT_SECONDS,
        )

    def lasting(self, seconds: float, now: float) -> dict[str, Rejection]:
        """Return the current series that span at least `seconds`, by part."""
        return {
            part: rejection
            for part, rejection in self._by_part.items()
            if now < rejection.expires_at and rejection.last_at - rejection.first_at >= seconds
        }
