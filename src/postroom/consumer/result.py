"""The results of one delivery, and of one attempt at a message."""

from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import Literal

from postroom.store.outcome import Retry

LOCK_ADVICE = "look for a slow handler, a frozen process or a transaction that stays open"
LOCKED = f"another transaction has locked its inbox row: {LOCK_ADVICE}"

Action = Literal["retry", "dead", "ignore", "pause"]
"""What to do about a handler's error.

- `retry`: retry with backoff, and dead-letter the message after the last attempt.
- `dead`: dead-letter the message immediately.
- `ignore`: record the message as handled, without an effect.
- `pause`: treat the error as an outage; the consumer pauses and then retries.
"""


class Result(StrEnum):
    """How a delivery ended."""

    DONE = "done"
    """Effect and inbox row are committed."""
    DUPLICATE = "duplicate"
    """Skipped, because the message had already taken effect."""
    STALE = "stale"
    """Skipped, because its key had already reached this version or higher."""
    STORED = "stored"
    """Stored in the inbox to be handled later: it failed, or must wait for an earlier message."""
    FAILED = "failed"
    """Rolled back; the broker delivers it again."""
    DEAD = "dead"
    """Dead-lettered with the reason, in the broker or as a dead row in the inbox."""
    RETURNED = "returned"
    """Requeued without counting an attempt, because of a (suspected) database outage."""


@dataclass(frozen=True, slots=True)
class Failed:
    """The handler raised or could not be called; the transaction was rolled back."""

    error: BaseException


@dataclass(frozen=True, slots=True)
class Unavailable:
    """The consumer's database, or another dependency, is unavailable."""

    reason: str


@dataclass(frozen=True, slots=True)
class Locked:
    """Only the message's key must wait, usually because its inbox row is locked."""

    delay: timedelta
    by_peer: bool = False
    """Whether a live worker is known to run the message."""

    def as_retry(self) -> Retry:
        """Return the outcome for a stored message."""
        if self.by_peer:
            error = "it waits for another worker's attempt at it"
            return Retry(self.delay, error, attempted=False, wait_reason="peer")
        return Retry(self.delay, LOCKED, attempted=False, wait_reason="locked")


@dataclass(frozen=True, slots=True)
class Split:
    """Nothing in the batch has taken effect, and the message at `index` must be attempted alone."""

    index: int

    def of[T](self, batch: list[T]) -> tuple[list[T], list[T], list[T]]:
        """Return the messages before that one, that one, and those after it."""
        return batch[: self.index], [batch[self.index]], batch[self.index + 1 :]


AttemptOutcome = Result | Failed | Unavailable | Locked
BatchOutcome = Literal[Result.DONE] | Split
