"""Build the memory store's statements, as functions that change a transaction's draft."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from postroom.message import Message
from postroom.store import NO_KEYS, Addressed, Kept
from postroom.store.lane import Lane
from postroom.store.statement import Statement
from postroom.store.workers import HandOver
from postroom.stores.memory.changes import Changes
from postroom.stores.memory.tables import Mark
from postroom.stores.neutral import NeutralStore


@dataclass(frozen=True, slots=True)
class MemoryStatement(Statement):
    """A statement without SQL."""

    do: Callable[[Changes], int] = field(kw_only=True)
    """Returns how many rows it affected."""
    marked: dict[Mark, datetime] = field(default_factory=dict, compare=False)
    """The inbox rows that it has written."""


class MemoryWriter(NeutralStore):
    """Implements the `Writer` contract."""

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        return _statement("insert", lambda changes: changes.insert(messages))

    def external_refusal(self, route: str) -> str | None:
        """Return None: it is an ordinary route here, so that tests need no connector."""
        del route
        return None

    def cancel(self, message_ids: Collection[str]) -> Statement:
        """Return the statement that deletes messages that are still scheduled; 1 row for each."""
        return _statement("cancel", lambda changes: changes.cancel(message_ids))

    def move(self, message_ids: Collection[str], deliver_at: datetime) -> Statement:
        """Return the statement that reschedules messages unless they expire first; 1 row each."""
        return _statement("move", lambda changes: changes.move(message_ids, deliver_at))

    def overdue(self, message_id: str, routes: Collection[str]) -> Statement:
        """Return the statement that counts a message's scheduled rows whose time has come."""
        return _statement("overdue", lambda changes: changes.overdue(message_id, routes))

    def claim(self, digest: bytes, window: timedelta) -> Statement:
        """Return the statement that claims a unique value; 0 rows if an unexpired claim has it."""
        return _statement("claim", lambda changes: changes.claim(digest, window))

    def unclaim(self, digest: bytes) -> Statement:
        """Return the statement that ends a claim which this transaction has taken."""
        return _statement("unclaim", lambda changes: changes.unclaim(digest))

    def assign_claims(self, digests: Collection[bytes], message_id: str) -> Statement:
        """Return the statement that records whose claims this transaction has taken."""
        return _statement("assign-claim", lambda changes: changes.assign(digests, message_id))

    def free_claims(self, message_ids: Collection[str]) -> Sequence[Statement]:
        """Return the statement that ends the claims of scheduled messages."""
        return [_statement("free-claims", lambda changes: changes.free_claims(message_ids))]

    def join_call(
        self, digest: bytes, route: str, call: Message, grace: timedelta
    ) -> Sequence[Statement]:
        """Return the statement that locks the digest's call and counts 1, if that is scheduled."""
        return [
            _statement("join-call", lambda changes: changes.join_call(digest, route, call, grace))
        ]

    def assign_call(self, digest: bytes, call: Message, grace: timedelta) -> Statement:
        """Return the statement that records the digest's call, until `grace` after that is due."""
        return _statement("assign-call", lambda changes: changes.assign_call(digest, call, grace))

    def schedule_call(self, route: str, message_id: str) -> Statement:
        """Return the statement that makes a new row scheduled and due, if it is ready."""
        return _statement("schedule-call", lambda changes: changes.schedule_call(route, message_id))

    def mark(self, consumer: str, message_id: str, *, key: str | None = None) -> Statement:
        """Return the statement that marks a message in the inbox; 1 row if new, else 0."""
        return _marking("mark", consumer, {message_id: key}.items())

    def unmark(self, mark: Statement) -> Statement:
        """Return the statement that deletes only the inbox rows that this `mark` committed."""
        marked = mark.marked if isinstance(mark, MemoryStatement) else {}
        return _statement("unmark", lambda changes: changes.unmark(marked))

    def mark_many(
        self, consumer: str, message_ids: Collection[str], *, keys: Mapping[str, str] = NO_KEYS
    ) -> Statement:
        """Return the statement that marks many messages; 1 row for each that `mark` counts."""
        return _marking("mark-many", consumer, [(id_, keys.get(id_)) for id_ in message_ids])

    def keep(self, kept: Sequence[Kept]) -> Statement:
        """Return the statement that stores messages in this order; 1 row for each newly stored."""
        return _statement("keep", lambda changes: sum(changes.keep(one) for one in kept))

    def start(self, consumer: str, message_id: str, attempt: int, *, most: int) -> Statement:
        """Return the statement that counts a handler start; 0 rows if there were `most` already."""
        return _statement(
            "start", lambda changes: changes.start(consumer, message_id, attempt, most)
        )

    def advance(
        self, consumer: str, key: str, version: int, *, gapless_from: int | None = None
    ) -> Statement:
        """Return the statement that records a key's version; 0 rows unless the key advances."""
        return _statement(
            "advance", lambda changes: changes.advance(consumer, key, version, gapless_from)
        )

    def retain(self, consumer: str, retention: timedelta) -> Statement:
        """Return the statement that records the consumer's inbox retention."""
        return _statement("retain", lambda changes: changes.retain(consumer, retention))

    def owned(self, lane: Lane) -> Statement:
        """Return the statement that counts 1 if the lane still has this epoch."""
        return self.owned_many([lane])

    def owned_many(self, lanes: Collection[Lane]) -> Statement:
        """Return the statement that counts the lanes that still have their epochs."""
        return _statement("has-epoch", lambda changes: sum(map(changes.tables.is_owned, lanes)))

    def on_server(self, server: str) -> Statement:
        """Return the statement that counts 1 on this server, and 0 on others."""
        return _statement("on-server", lambda changes: int(changes.tables.server == server))

    def has_row(self, route: str, message_id: str) -> Statement:
        """Return the statement that counts 1 if the outbox has this row."""
        return _statement("has-row", lambda changes: changes.has_row(route, message_id))

    def still_handed_over(self, row: HandOver) -> Statement:
        """Return the statement that counts 1 if the row still waits for this worker."""
        waiting = row._replace(lane=None)
        return _statement(
            "still-handed-over", lambda changes: int(bool(changes.tables.handed_over(waiting)))
        )

    def unblocked(self, consumer: str, key: str | None) -> Statement:
        """Return the statement that counts 1 unless a stored message of the key must go first."""
        return _statement("unblocked", lambda changes: changes.unblocked(consumer, key))

    def passed(self, consumer: str, key: str, version: int) -> Statement:
        """Return the statement that affects 1 row if the key has reached this version."""
        return _statement("passed", lambda changes: changes.passed(consumer, key, version))

    def hurry(self, consumer: str, key: str, *, up_to: int | None = None) -> Statement:
        """Return the statement that makes a key's waiting, non-blocking rows due now."""
        return _statement("hurry", lambda changes: changes.hurry(consumer, key, up_to))


def _statement(name: str, do: Callable[[Changes], int]) -> MemoryStatement:
    return MemoryStatement(sql="", rows=(), name=name, do=do)


def _marking(
    name: str, consumer: str, ids_and_keys: Collection[tuple[str, str | None]]
) -> MemoryStatement:
    marked: dict[Mark, datetime] = {}

    def do(changes: Changes) -> int:
        new = [(consumer, id_) for id_, key in ids_and_keys if changes.mark(consumer, id_, key)]
        marked.update((mark, changes.marks[mark]) for mark in new)
        return len(new)

    return MemoryStatement(sql="", rows=(), name=name, do=do, marked=marked)
