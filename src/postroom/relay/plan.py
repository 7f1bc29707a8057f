"""Decide what to do with each row of a batch, without side effects."""

from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from postroom.abilities.reserved_rows import HAS_EXPIRED
from postroom.lane import lane_of
from postroom.message import Entry
from postroom.outcome import Dead, Settled

EXPIRED = Dead(error=HAS_EXPIRED, blocks=False, attempted=False)


@dataclass(slots=True)
class Plan:
    """The rows of one read, grouped by action."""

    send: list[Entry] = field(default_factory=list)
    """Rows to publish together, in order."""
    alone: list[Entry] = field(default_factory=list)
    """Suspects to publish one at a time; only the first of each key."""
    hold: list[Entry] = field(default_factory=list)
    """Rows to hold behind an earlier message of their key."""
    give_up: list[Settled] = field(default_factory=list)
    """Expired or unreadable rows, which become dead without being published."""
    misplaced: list[tuple[Entry, int]] = field(default_factory=list)
    """Rows in the wrong lane for their key, each with the correct lane."""


def plan(entries: Sequence[Entry], *, suspects: Container[int], now: datetime, park: bool) -> Plan:
    """Group the rows of one read, which must be in `seq` order within each lane.

    A key stops at its first row that cannot be published now. Its later rows are held, so that the
    next read finds other keys.
    """
    result = Plan()
    stopped: set[str] = set()
    for entry in entries:
        message = entry.message
        if message.key is not None and (expected := lane_of(message.key, "")) != entry.lane:
            result.misplaced.append((entry, expected))
        if entry.behind or (message.key in stopped and entry.seq not in suspects):
            result.hold.append(entry)
        elif message.key in stopped:
            continue
        elif message.expires_at is not None and message.expires_at <= now:
            result.give_up.append(Settled(entry=entry, outcome=EXPIRED))
            continue
        elif entry.unreadable is not None:
            unreadable = Dead(error=entry.unreadable, blocks=park, attempted=False)
            result.give_up.append(Settled(entry=entry, outcome=unreadable))
            if not park:
                continue
        elif entry.seq in suspects:
            result.alone.append(entry)
        else:
            result.send.append(entry)
            continue
        if message.key is not None:
            stopped.add(message.key)
    result.alone = _not_behind(result.send, result.alone)
    return result


def _not_behind(send: Sequence[Entry], alone: Sequence[Entry]) -> list[Entry]:
    """Return the suspects with no earlier message of their key in `send`, which may be refused."""
    if not alone:
        return []
    going = {entry.message.key for entry in send} - {None}
    return [entry for entry in alone if entry.message.key not in going]
