"""The records by which running attempts can be seen, cancelled and handed over."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal, NamedTuple

from postroom.message import Entry
from postroom.store.lane import Lane
from postroom.store.outcome import Retry, SkipReason

INTERRUPTED = Retry(
    delay=timedelta(0),
    error="its handler was interrupted",
    attempted=False,
    wait_reason="interrupted",
)
"""The outcome that ends a handover without a result."""
Bottleneck = Literal[
    "transactions",
    "concurrency",
    "connections",
    "key",
    "cpu",
    "write_lock",
    "deadlocks",
    "event_loop",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningAttempt:
    """A call of a handler that has lasted long enough to be recorded."""

    message_id: str
    type: str
    handler: str
    """The name of its task or function."""
    key: str | None
    attempt: int
    started_at: datetime
    progress: str = ""
    """What the handler has last reported."""
    progress_at: datetime | None = None
    limit: float | None = None
    """The lower of its `timeout` and its `time_limit`, in seconds."""
    cancelled_by: str | None = None
    """Who has cancelled it; set once its worker has read the request."""

    @property
    def active_at(self) -> datetime:
        """When the attempt started, or last reported progress."""
        return max(self.started_at, self.progress_at or self.started_at)


@dataclass(frozen=True, slots=True, kw_only=True)
class FinishedAttempt:
    """One of a worker's last attempts."""

    fingerprint: str
    """See `fingerprint`."""
    type: str
    handler: str
    outcome: Literal["succeeded", "failed", "cancelled", "interrupted"]
    finished_at: datetime
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class PausingMessage:
    """A message whose attempts pause its consumer, and are therefore never counted."""

    message_id: str
    handler: str
    key: str | None
    error: str
    pauses: int
    others_succeed: bool
    """Whether the worker has handled another message between its pauses."""
    first_at: datetime
    last_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerStats:
    """A worker's attempts at one task or message type. The counts start at `since`."""

    type: str
    handler: str
    since: datetime
    succeeded: int = 0
    failed: int = 0
    total_seconds: float = 0
    max_seconds: float = 0
    last_success_at: datetime | None = None
    last_failure_at: datetime | None = None
    last_error: str = ""
    """The class of the exception; the failure history has its text."""
    last_failed_id: str | None = None
    """None unless the id is a UUID, because any other may hold personal data."""
    module: str | None = None
    """Of a task that is named after its function."""
    revision: int = 1
    """Of the handler's class."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SkipCount:
    """The deliveries of one type that ended without an effect, for one reason."""

    reason: SkipReason
    type: str
    """Shortened and escaped; `_other` stands for the types after the first 50."""
    count: int
    streak: int
    """How many of them came after the worker's last effect."""
    first_at: datetime
    last_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleStats:
    """Whether the rule of `ids`, `type_from`, `key_from` or `version_from` finds its field."""

    option: str
    rule: str
    """Its title; in the counts of one type, followed by a tab and that type."""
    has_found: bool
    missed: int
    """The messages in which it found nothing, until it first did."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Worker:
    """One consumer in one process, as of its last heartbeat."""

    name: str
    """The same as in `Stats.relays`."""
    consumer: str
    host: str
    pid: int
    version: str
    concurrency: int
    state: Literal["running", "stopping", "stopped", "lost"]
    """A worker is `lost` if its next heartbeat has not come within `valid_seconds`."""
    started_at: datetime
    seen_at: datetime
    valid_seconds: float
    handlers: Sequence[HandlerStats] = ()
    """One for each type that it handles."""
    running: Sequence[RunningAttempt] = ()
    """For a lost worker: what it was running when it was last seen."""
    finished: Sequence[FinishedAttempt] = ()
    """Oldest first."""
    awaiting_turn: Sequence[str] = ()
    """The fingerprints of the messages that wait to run alone, because of earlier crashes."""
    cancellations: str | None = None
    """A hash of the cancellations that it has read; None in a stored record without it."""
    cancelling: Sequence[str] = ()
    """The fingerprints of those whose attempts have not ended yet."""
    rate: float = 0
    """Messages per second in its last seconds of continuous work; 0 if that is unknown."""
    bottleneck: Bottleneck | None = None
    """What was saturated in those seconds."""
    is_standing_by: bool = False
    """Whether it waits for another consumer to leave an existing queue."""
    skipped: Sequence[SkipCount] = ()
    """These, `rules` and `effects` include the counts of the ended workers that it has deleted."""
    rules: Sequence[RuleStats] = ()
    effects: int | None = None
    """How many messages took effect; None in a stored record without this count."""
    last_effect_at: datetime | None = None
    subscriptions: Sequence[str] = ()
    """The fingerprints of its group and of its subscriptions; see `store/consumers.py`."""
    pausing: Sequence[PausingMessage] = ()
    finished_until_at: datetime | None = None
    """It holds no delivery that it had received by then."""
    delays_starts: bool = True
    """Whether due messages may wait for a rate limit or a broker's retry; True if unknown."""
    pause_reason: str = ""
    """The outage that pauses it, for people; empty if none does."""
    is_paused_by_lock: bool = False
    """Whether a lock timeout or a deadlock has caused that pause."""
    checked_server: str | None = None
    """After a failover: the new server, once it has found its last messages there."""

    @property
    def effect_count(self) -> int:
        """`effects`, or else the recent successes."""
        if self.effects is None:
            return sum(stats.succeeded for stats in self.handlers)
        return self.effects

    @property
    def latest_effect_at(self) -> datetime | None:
        """`last_effect_at`, or else the last success, which may be an ignored error."""
        if self.effects is None:
            return max(filter(None, (each.last_success_at for each in self.handlers)), default=None)
        return self.last_effect_at

    @property
    def is_alive(self) -> bool:
        """Whether its running attempts count."""
        return self.state in ("running", "stopping")


class HandOver(NamedTuple):
    """A stored message whose running attempt holds only its key, so that its lane can move."""

    entry: Entry
    worker: str
    lane: Lane | None = None
    """Its lane, until the worker knows that the row is waiting."""


def handed_over(worker: str, delay: timedelta) -> Retry:
    """Return the outcome of a row that waits for this worker, which alone may then change it."""
    # Not the text of 0.8.0, whose frozen worker would take the row for its own.
    error = f"it is running in {worker}"
    return Retry(delay, error, attempted=False, wait_reason="running", wait_detail=worker)


def fingerprint(message_id: str) -> str:
    """Return a short hash that stands for an id in records that `erase` does not search."""
    return hashlib.sha256(message_id.encode("utf-8", "surrogatepass")).hexdigest()[:16]
