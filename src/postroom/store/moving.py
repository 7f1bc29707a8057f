"""What moving and retiring a consumer need of a store."""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple, Protocol

from postroom.message import Entry
from postroom.store import Kept


class InboxRow(NamedTuple):
    """A handled id; the time is in microseconds since 1970."""

    handled_at: int
    message_key: bytes
    message_id: str


class VersionRow(NamedTuple):
    """The last handled version of a key."""

    key_hash: bytes
    key: str
    version: int
    gapless: bool
    changed_at: int


class ConsumerTables(Protocol):
    """Each call is one transaction, and repeating it changes nothing more."""

    async def count_ids(self, consumer: str) -> tuple[int, int]:
        """Return the number of the consumer's inbox rows, and of its key versions."""
        ...

    async def inbox_rows(
        self, consumer: str, *, after: InboxRow | None, limit: int
    ) -> Sequence[InboxRow]:
        """Return the next inbox rows, by their time."""
        ...

    async def version_rows(
        self, consumer: str, *, after: VersionRow | None, limit: int
    ) -> Sequence[VersionRow]:
        """Return the next key versions, by their hash."""
        ...

    async def handled_times(self, consumer: str, ids: Collection[str]) -> Mapping[str, datetime]:
        """Return when the consumer marked those of the ids that its inbox has."""
        ...

    async def types_of(self, ids: Collection[str]) -> Sequence[tuple[str, str, str]]:
        """Return the id, type and topic of each row that has one of these ids."""
        ...

    async def add_inbox_rows(self, consumer: str, rows: Sequence[InboxRow]) -> None:
        """Add the rows that the consumer lacks, with their times."""
        ...

    async def add_version_rows(self, consumer: str, rows: Sequence[VersionRow]) -> None:
        """Add the versions; a key that the consumer has keeps the higher one."""
        ...

    async def store_messages(self, consumer: str, kept: Sequence[Kept]) -> None:
        """Run `keep` for the consumer's messages."""
        ...

    async def take_over_rows(
        self, rows: Sequence[Entry], *, in_place: bool, unmark: Mapping[str, datetime]
    ) -> None:
        """Give stored messages to the consumer of their `route`, unless it has stored their id.

        With `in_place` they are rows of this database, which keep their seq. `unmark` has the ids
        whose inbox row at that consumer is deleted, if it is older than the given time.
        """
        ...

    async def unmark(self, consumer: str, ids: Mapping[str, datetime]) -> None:
        """Delete the inbox row of each id, if it is older than the given time."""
        ...

    async def delete_rows(self, seqs: Sequence[int]) -> None:
        """Delete these rows, in any state."""
        ...

    async def delete_ids(self, consumer: str, *, limit: int) -> int:
        """Delete about `limit` inbox rows or key versions; return 0 if none was left."""
        ...

    async def delete_schedules(self, consumer: str, names: Collection[str]) -> None:
        """Delete the records of these periodic tasks."""
        ...

    async def delete_consumer(self, consumer: str, workers: Collection[str]) -> None:
        """Delete these workers, and the consumer's start counts, limits and cancellations."""
        ...
