"""The results of changes."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from postroom.message import State
from postroom.operations.notices import Notice

Action = Literal["replay", "discard", "retry", "release", "discard_waiting"]
"""`replay` and `discard` take dead messages."""
MAX_PREVIEWED = 10_000
"""The most messages in one preview."""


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


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeResult:
    """What a change did or, from `preview`, would do."""

    count: int
    """The number of messages; for a release, of keys."""
    warnings: Sequence[Notice] = ()
    incomplete: bool = False
    """Whether a broker or a consumer's database was unreachable, and was left out."""
    progress: ReplayProgress | None = None
    """The outcome of a controlled replay; None for a preview and for other changes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreviewedMessage:
    """A message that a change will apply to."""

    id: str
    route: str
    """An outbox route or `inbox:NAME`, also for a broker's dead letter."""
    key: str | None
    type: str
    state: State
    error: str
    """The first line of its last error; empty if it has none."""
    broker: str | None
    """The name of the broker that has the dead letter; None for a row."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Preview:
    """What `Operations.apply` will change when it is given the token."""

    action: Action
    messages: Sequence[PreviewedMessage]
    """Exactly those that `apply` changes, in its order."""
    total: int
    """The number of all matches; more than `messages` if a limit cut them."""
    held: int
    """The number of messages that are held behind these, and that the change frees."""
    duplicate_risk: str | None
    """Why a replay could repeat an effect; `apply` then needs `allow_duplicates`."""
    warnings: Sequence[Notice]
    token: str
    """URL-safe text that names the messages and their state. It is not signed, and no secret."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Applied:
    """What `Operations.apply` has done so far; in its result, the counts add up to `total`."""

    action: Action
    total: int
    """The number of previewed messages."""
    changed: int
    skipped: int
    """Those that changed since the preview, or that a warning reports as out of reach."""
    warnings: Sequence[Notice] = ()
    progress: ReplayProgress | None = None
    """The outcome of a controlled replay; the messages that it did not reach count as skipped."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """Where the previewed messages are now; the counts add up to their number."""

    dead: int = 0
    waiting: int = 0
    """Waiting for a retry, held or scheduled."""
    pending: int = 0
    """Ready for a relay or consumer, or in flight."""
    finished: int = 0
    """Sent, handled or deleted."""
    unknown: int = 0
    """In a database or broker that is down, or possibly among dead letters that were not read."""
    warnings: Sequence[Notice] = ()
