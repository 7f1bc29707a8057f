"""The rows by which `reconcile` compares an outbox with an inbox."""

from dataclasses import dataclass
from typing import NamedTuple

from postroom._internal.clock import to_micros
from postroom.message import Entry

UNSENT = 2**62
"""The `sent_at` of a row that has yet to be sent."""


class SentRow(NamedTuple):
    """A sent row without its payload; times are microseconds since 1970."""

    seq: int
    id: str
    route: str
    key: str | None
    type: str
    topic: str
    created_at: int
    deliver_at: int | None
    expires_at: int | None
    sent_at: int

    @property
    def due_at(self) -> int:
        """The earliest time of its first publish; a replay renews `sent_at`."""
        return max(self.created_at, min(self.deliver_at or 0, self.sent_at))

    @classmethod
    def of(cls, row: Entry) -> SentRow:
        """Return the columns of a whole row."""
        message = row.message
        times = (row.created_at, message.deliver_at, message.expires_at)
        sent_at = to_micros(row.settled_at) if row.settled_at else UNSENT
        names = (message.id, row.route, message.key, message.type, message.topic)
        return cls._make((row.seq, *names, *(at and to_micros(at) for at in times), sent_at))


@dataclass(frozen=True, slots=True, kw_only=True)
class LossCheck:
    """How far an outbox's sent messages were compared with one inbox; times are microseconds."""

    consumer: str
    shares_database: bool
    """Whether its inbox is in the outbox's database."""
    checked_since: int | None = None
    checked_until: int | None
    """The rows sent between these two times were checked; None if no row can be."""
    checked_at: int
    drained_until: int | None = None
    """At its last reading, the broker had nothing for the consumer that was sent before then."""
    unchecked: str = ""
    """For people: why some or all of its messages are not checked."""
    lost: int = 0
    """The number of lost messages that are neither repaired nor given up."""
