"""Decide what to do with each row of a batch, without side effects."""

from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from postroom.message import Entry
from postroom.store.lane import lane_of
from postroom.store.outcome import Dead, Settled

EXPIRED = Dead("expired while it waited", blocks=False, attempted=False, wait_reason="expired")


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
    """Expired, unreadable or misplaced rows, which become dead without being published."""


def plan(entries: Sequence[Entry], *, suspects: Container[int], now: datetime, park: bool) -> Plan:
    """Group the rows of one read, which must be in `seq` order within each lane.

    A key stops at its first row that cannot be published now. Its later rows are held, so that the
    next read finds other keys.
    """
    result = Plan()
    stopped: set[str] = set()
    for entry in entries:
        message = entry.message
        if (misplaced := _wrong_lane(entry)) is not None:
            # Before holding it: only the rows of its own lane would release it.
            refused = Dead(error=misplaced, blocks=park, attempted=False)
            result.give_up.append(Settled(entry=entry, outcome=refused))
        elif entry.behind or (message.key in stopped and entry.seq not in suspects):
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


def _wrong_lane(entry: Entry) -> str | None:
    """Return the error of a row whose key may have another owner, which would reorder it."""
    key = entry.message.key
    if key is None or entry.unreadable is not None or (lane := lane_of(key, "")) == entry.lane:
        return None
    return (
        f"its writer put it in lane {entry.lane}, but its key belongs in lane {lane}; correct the "
        f"writer, set the row's column `lane` to {lane}, and replay it"
    )


def _not_behind(send: Sequence[Entry], alone: Sequence[Entry]) -> list[Entry]:
    """Return the suspects with no earlier message of their key in `send`, which may be refused."""
    if not alone:
        return []
    going = {entry.message.key for entry in send} - {None}
    return [entry for entry in alone if entry.message.key not in going]
