"""Make a lab process kill or freeze itself at an exact point."""

import signal
from collections.abc import Collection, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

from postroom.events import Event
from postroom.process import forks
from postroom.store.outcome import Settled
from postroom.stores.sql.dialect import Transaction
from postroom.stores.sqlite import SqliteStore

WRITE_LOCKED = "write-locked"
"""The point inside a relay's settle transaction, while it holds SQLite's write lock."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KillPoint:
    """A point in message processing at which a process sends itself a signal."""

    event: str
    """An event's class name, WRITE_LOCKED, `before-commit` or `after-commit`."""
    nth: int = 1
    signal: int = signal.SIGKILL
    message: str = ""
    """Count only events with this message id; empty for any message."""


class Trigger:
    """Sends the signal to its own process when the point is reached.

    It is an ordinary observer, so Postroom needs no test hooks. SIGKILL allows no cleanup.
    """

    def __init__(self, point: KillPoint | None) -> None:
        """Arm the trigger for this point; with None it never fires."""
        self._point = point
        self._remaining = point.nth if point else 0

    def observe(self, event: Event) -> None:
        """Count an event of a relay or a consumer."""
        self.reach(type(event).__name__, _messages(event))

    def reach(self, name: str, messages: tuple[str, ...] = ()) -> None:
        """Count a point that was reached, and send the signal at the nth match."""
        point = self._point
        if point is None or point.event != name:
            return
        if point.message and point.message not in messages:
            return
        self._remaining -= 1
        if self._remaining == 0:
            # Another thread frozen with SQLite's write lock would block every other process.
            with forks.paused() if point.signal == signal.SIGSTOP else nullcontext():
                signal.raise_signal(point.signal)


class TriggeringSqliteStore(SqliteStore):
    """Reports WRITE_LOCKED to a trigger, since no event is emitted inside a transaction."""

    def __init__(self, path: Path, trigger: Trigger) -> None:
        super().__init__(path)
        self._trigger = trigger

    async def _keep_hooks(
        self, tx: Transaction, settled: Sequence[Settled], done: Collection[int]
    ) -> None:
        await super()._keep_hooks(tx, settled, done)  # the last step before a settle commits
        self._trigger.reach(WRITE_LOCKED)


def _messages(event: Event) -> tuple[str, ...]:
    entries = getattr(event, "entries", ())
    single = getattr(event, "message", None)
    if single is not None:
        return (single.id,)
    return tuple(entry.message.id for entry in entries)
