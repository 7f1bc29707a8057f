"""Keep the messages that a consumer has no record of in a temporary file, however many they are."""

import sqlite3
import weakref
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

from postroom._internal.clock import nearest_moment
from postroom.operations.notices import Notice
from postroom.operations.positions import Ranked
from postroom.store.reconciling import SentRow

_PAGE = 500
_SCHEMA = """
pragma journal_mode = off;
create table candidate (
    seq integer primary key, id, route, key, type, topic, created_at, deliver_at, expires_at,
    sent_at, due_at, rank, overtaken_by, is_lost
);
create index by_id on candidate (id);
create index by_key on candidate (key, overtaken_by, rank);
create index by_rank on candidate (rank);
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class MissingMessage:
    """A sent message that never took effect in one consumer."""

    consumer: str
    id: str
    key: str | None
    type: str
    sent_at: datetime
    overtaken_by: str | None
    """The id of a later message of its key that the consumer has handled or stored."""


class Candidates:
    """The methods that remove messages return how many; times are microseconds."""

    def __init__(self, consumer: str) -> None:
        self.order_warnings: list[Notice] = []
        """What a repair of these messages must report."""
        self._consumer = consumer
        self._count = 0
        self._file = sqlite3.connect("", check_same_thread=False)  # deleted when it is closed
        self._file.executescript(_SCHEMA)
        weakref.finalize(self, self._file.close)

    def __len__(self) -> int:
        """Return the number of messages."""
        return self._count

    def add(self, rows: Sequence[SentRow]) -> None:
        """Add messages."""
        self._count += len(rows)
        self._file.executemany(
            "insert into candidate values (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, null, 0)",
            ((*row, row.due_at, row.seq) for row in rows),
        )

    def __contains__(self, message_id: str) -> bool:
        """Return whether the message is among them."""
        sql = "select 1 from candidate where id = ?"
        return self._file.execute(sql, [message_id]).fetchone() is not None

    def has_any_key(self) -> bool:
        """Return whether any message has a key."""
        sql = "select 1 from candidate where key is not null"
        return self._file.execute(sql).fetchone() is not None

    def has_key(self, key: str | None, *, after: int = 0) -> bool:
        """Return whether a message of this key has a rank above `after`."""
        sql = "select 1 from candidate where key = ? and rank > ?"
        return self._file.execute(sql, [key, after]).fetchone() is not None

    def rows(self) -> Iterator[list[SentRow]]:
        """Yield the rows as they were added, in pages."""
        cursor = self._file.execute("select * from candidate")
        while page := cursor.fetchmany(_PAGE):
            yield [SentRow._make(row[: len(SentRow._fields)]) for row in page]

    def set_order(self, rows: Iterable[Ranked]) -> None:
        """Give the messages their ranks."""
        sql = "update candidate set rank = ? where id = ? and route = ?"
        self._file.executemany(sql, ((row.rank, row.id, row.route) for row in rows))

    def note_arrived(self, row: Ranked) -> None:
        """Record that this message has overtaken the earlier ones of its key."""
        self._file.execute(
            "update candidate set overtaken_by = ? "
            "where key = ? and rank < ? and overtaken_by is null",
            (row.id, row.key, row.rank),
        )

    def would_overtake(self, row: Ranked) -> bool:
        """Return whether `note_arrived` would record anything new."""
        sql = "select 1 from candidate where key = ? and rank < ? and overtaken_by is null"
        return self._file.execute(sql, [row.key, row.rank]).fetchone() is not None

    def note_lost(self, rows: Iterable[SentRow]) -> None:
        """Record that a running process has proven these lost; no backlog or prune hides them."""
        sql = "update candidate set is_lost = 1 where seq = ?"
        self._file.executemany(sql, ([row.seq] for row in rows))

    def remove(self, ids: Iterable[str], *, arrived: bool = False) -> int:
        """Remove these messages; if they have `arrived`, they overtake earlier ones."""
        rows = [{"id": message_id} for message_id in ids]
        self._file.executemany(
            "update candidate set overtaken_by = :id where overtaken_by is null "
            "and key = (select key from candidate where id = :id) "
            "and rank < (select rank from candidate where id = :id)",
            rows if arrived else (),
        )
        return self._removed(self._file.executemany("delete from candidate where id = :id", rows))

    def remove_due_before(self, moment: int) -> int:
        """Remove those that may have been published for the first time before then."""
        sql = "delete from candidate where due_at < ? and not is_lost"
        return self._removed(self._file.execute(sql, [moment]))

    def remove_all_due_before(self, moment: int) -> int:
        """Like `remove_due_before`, but also those that seemed lost."""
        return self._removed(self._file.execute("delete from candidate where due_at < ?", [moment]))

    def remove_expired(self, now: int) -> int:
        """Remove those that have expired."""
        sql = "delete from candidate where expires_at <= ?"
        return self._removed(self._file.execute(sql, [now]))

    def remove_sent_since(self, moment: int) -> int:
        """Remove those that were sent since then, unless they are known to be lost."""
        sql = "delete from candidate where sent_at >= ? and not is_lost"
        return self._removed(self._file.execute(sql, [moment]))

    def count_overtaken(self) -> int:
        """Count those that a later message of their key has overtaken."""
        return int(self._file.execute("select count(overtaken_by) from candidate").fetchone()[0])

    def pages(self, size: int = _PAGE) -> Iterator[list[MissingMessage]]:
        """Yield the messages in their original order; the caller may remove some in between."""
        sql = (
            "select rank, id, key, type, sent_at, overtaken_by from candidate "
            "where rank > ? order by rank limit ?"
        )
        after = -1
        while rows := self._file.execute(sql, [after, size]).fetchall():
            after = rows[-1][0]
            yield [
                MissingMessage(
                    consumer=self._consumer,
                    id=message_id,
                    key=key,
                    type=kind,
                    sent_at=nearest_moment(sent_at),
                    overtaken_by=later,
                )
                for _, message_id, key, kind, sent_at, later in rows
            ]

    def _removed(self, cursor: sqlite3.Cursor) -> int:
        count = max(cursor.rowcount, 0)
        self._count -= count
        return count
