"""The state of a controlled replay."""

from dataclasses import dataclass
from typing import Literal

Stop = Literal["failed", "blocked", "timeout", "not_running", "cancelled"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayProgress:
    """How far a controlled replay has come."""

    total: int
    """The number of selected messages."""
    phase: Literal["canary", "replay", "done"]
    replayed: int = 0
    succeeded: int = 0
    """Handled by their consumer or, if they are outbox rows, confirmed by the broker."""
    failed: int = 0
    """Dead again, or waiting for a retry."""
    error: str | None = None
    """The first line of the first failure's error."""
    failed_id: str | None = None
    """The id of that message."""
    stopped: Stop | None = None
    """Why it ended early."""
    detail: str | None = None
    """Why it stopped or what it waits for, as a sentence."""

    @property
    def pending(self) -> int:
        """The replayed messages that have no outcome yet."""
        return self.replayed - self.succeeded - self.failed

    @property
    def left(self) -> int:
        """The selected messages that were not replayed."""
        return self.total - self.replayed
