"""What `reconcile` asks of a store: compare an outbox with an inbox, page by page."""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple, Protocol, runtime_checkable

from postroom._internal.clock import to_micros
from postroom.message import Entry, Message
from postroom.store import AuditRecord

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


@runtime_checkable
class Reconcilable(Protocol):
    """Optional: a store that `reconcile` can read and repair."""

    async def sent_seqs(self, since: datetime | None) -> range:
        """Return a range with the seqs of all rows that were sent since then."""
        ...

    async def sent_rows(self, first_seq: int, *, limit: int) -> Sequence[SentRow]:
        """Return the sent rows from this seq on, in order."""
        ...

    async def unmarked(self, consumer: str, message_ids: Sequence[str]) -> set[str]:
        """Return those of the ids that the consumer's inbox does not have."""
        ...

    async def audit_after(self, number: int, *, limit: int) -> Sequence[tuple[int, AuditRecord]]:
        """Return the audit records after this number, with their numbers, oldest first."""
        ...

    async def redeliver(self, consumer: str, messages: Sequence[Message], *, actor: str) -> int:
        """Store the messages as `keep` does, in one audited transaction; return how many.

        A sent row of the consumer without an inbox row is replaced: its commit was lost.
        """
        ...
