"""What periodic tasks and the hooks for failed tasks ask of a store."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from secrets import randbits

from postroom.message import REPLAY, Message, made_at
from postroom.store.outcome import Dead, Settled
from postroom.store.values import Kept

TICK = "task-tick"
"""The header with the time of a periodic task's tick."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleRecord:
    """How far a periodic task has come."""

    name: str
    consumer: str
    expression: str
    timezone: str
    created_at: datetime
    covered_until: datetime
    """The ticks up to this time were put or skipped."""
    last_tick: datetime | None = None
    """The last tick that was put."""
    next_tick: datetime | None = None
    """None if the running processes no longer declare the task."""
    revision: int = 0
    """The stored revision when this record was read, for compare-and-set; 0 if it is new."""

    def next_revision(self) -> int:
        """Return 1 for a new record, or else a random number: a failover can set a counter back."""
        return 2 + randbits(62) if self.revision else 1


@dataclass(frozen=True, slots=True)
class DeadWithHook(Dead):
    """The outcome of a failed task; `settle` stores `hook` in the transaction that records it."""

    hook: Kept = field(kw_only=True)


def hooks_of(settled: Sequence[Settled], done: Collection[int]) -> list[Kept]:
    """Return the hooks of the failed tasks among the rows that a settle has changed."""
    return [
        row.outcome.hook
        for row in settled
        if isinstance(row.outcome, DeadWithHook) and row.entry.seq in done
    ]


def tick_time(message: Message) -> datetime | None:
    """Return the time of a tick; None for any other call, such as one that an operator triggers."""
    if TICK not in message.headers or message.key is None or made_at(message.id) is not None:
        return None
    try:
        return datetime.fromisoformat(message.headers[TICK]).astimezone(UTC)
    except ValueError:
        return None


def is_replayed(message: Message) -> bool:
    """Return whether an operator has replayed, retried or reprocessed the tick."""
    return REPLAY in message.headers


def skip_detail(name: str, skipped: Sequence[datetime]) -> str:
    """Return the audit log's text for missed ticks."""
    return f"missed ticks of {name}, {skipped[0].isoformat()} to {skipped[-1].isoformat()}"
