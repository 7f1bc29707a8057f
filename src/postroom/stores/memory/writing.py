"""Build the memory store's statements, as functions that change a transaction's draft."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from postroom.statement import Statement
from postroom.store import NO_KEYS, Addressed, Kept
from postroom.stores.memory.draft import Draft


@dataclass(frozen=True, slots=True)
class Deed(Statement):
    """A statement without SQL."""

    do: Callable[[Draft], int] = field(kw_only=True)
    """Returns how many rows it affected."""


class Writing:
    """Implements the `Writer` contract."""

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        return _deed("insert", lambda draft: draft.insert(messages))

    def cancel(self, message_ids: Collection[str]) -> Statement:
        """Return the statement that deletes messages that are still scheduled; 1 row for each."""
        return _deed("cancel", lambda draft: draft.cancel(message_ids))

    def move(self, message_ids: Collection[str], deliver_at: datetime) -> Statement:
        """Return the statement that reschedules messages unless they expire first; 1 row each."""
        return _deed("move", lambda draft: draft.move(message_ids, deliver_at))

    def mark(self, consumer: str, message_id: str, *, key: str | None = None) -> Statement:
        """Return the statement that marks a message in the inbox; 1 row if new, else 0."""
        return _deed("mark", lambda draft: draft.mark(consumer, message_id, key))

    def unmark(self, mark: Statement) -> Statement:
        """Return a no-op statement: a handler cannot commit its mark early in this store."""
        del mark
        return _deed("unmark", lambda _draft: 0)

    def mark_many(
        self, consumer: str, message_ids: Collection[str], *, keys: Mapping[str, str] = NO_KEYS
    ) -> Statement:
        """Return the statement that marks many messages; 1 row for each that `mark` counts."""
        return _deed(
            "mark-many",
            lambda draft: sum(draft.mark(consumer, one, keys.get(one)) for one in message_ids),
        )

    def keep(self, kept: Sequence[Kept]) -> Statement:
        """Return the statement that stores messages in this order; 1 row for each newly stored."""
        return _deed("keep", lambda draft: sum(draft.keep(one) for one in kept))

    def start(self, consumer: str, message_id: str, attempt: int, *, most: int) -> Statement:
        """Return the statement that counts a handler start; 0 rows if there were `most` already."""
        return _deed("start", lambda draft: draft.start(consumer, message_id, attempt, most))

    def advance(
        self, consumer: str, key: str, version: int, *, gapless_from: int | None = None
    ) -> Statement:
        """Return the statement that records a key's version; 0 rows unless the key advances."""
        return _deed("advance", lambda draft: draft.advance(consumer, key, version, gapless_from))

    def passed(self, consumer: str, key: str, version: int) -> Statement:
        """Return the statement that affects 1 row if the key has reached this version."""
        return _deed("passed", lambda draft: draft.passed(consumer, key, version))

    def hurry(self, consumer: str, key: str, *, up_to: int | None = None) -> Statement:
        """Return the statement that makes a key's waiting, non-blocking rows due now."""
        return _deed("hurry", lambda draft: draft.hurry(consumer, key, up_to))


def _deed(name: str, do: Callable[[Draft], int]) -> Deed:
    return Deed(sql="", rows=(), name=name, do=do)
