"""Build the statements that an SQL store runs in a caller's transaction."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import cast

from postroom._internal.clock import span_micros, to_micros
from postroom.message import SENSITIVE, Message
from postroom.store import NO_KEYS, Addressed, Kept, inbox_route
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry
from postroom.store.statement import Scalar, Statement
from postroom.store.workers import HandOver
from postroom.stores.neutral import NeutralStore
from postroom.stores.rows import digest as digest_of
from postroom.stores.rows import error_columns, message_mark, micros, new_row, seen_key

Values = Mapping[str, Scalar]


class SqlWriter(NeutralStore):
    """Implements the `Writer` contract, except for `insert`."""

    def _statement(self, name: str, rows: Sequence[Values]) -> Statement:
        """Return the named query with these parameter rows, and the current time as `now`."""
        raise NotImplementedError

    def cancel(self, message_ids: Collection[str]) -> Statement:
        """Return the statement that deletes messages that are still scheduled; 1 row for each."""
        return self._statement("cancel", [{"id": one} for one in message_ids])

    def move(self, message_ids: Collection[str], deliver_at: datetime) -> Statement:
        """Return the statement that reschedules messages unless they expire first; 1 row each."""
        moment = to_micros(deliver_at)
        return self._statement("move", [{"id": one, "deliver_at": moment} for one in message_ids])

    def overdue(self, message_id: str, routes: Collection[str]) -> Statement:
        """Return the statement that counts a message's scheduled rows whose time has come."""
        return self._statement("overdue", [{"id": message_id, "route": route} for route in routes])

    def claim(self, digest: bytes, window: timedelta) -> Statement:
        """Return the statement that claims a unique value; 0 rows if an unexpired claim has it."""
        return self._statement("claim", [{"digest": digest, "length": span_micros(window)}])

    def unclaim(self, digest: bytes) -> Statement:
        """Return the statement that ends a claim which this transaction has taken."""
        return self._statement("unclaim", [{"digest": digest}])

    def assign_claims(self, digests: Collection[bytes], message_id: str) -> Statement:
        """Return the statement that records whose claims this transaction has taken."""
        owner = {"message_key": digest_of(message_id)}
        return self._statement("assign-claim", [{"digest": one, **owner} for one in digests])

    def free_claims(self, message_ids: Collection[str]) -> Sequence[Statement]:
        """Return the statement that ends the claims of scheduled messages."""
        rows: list[Values] = [{"id": one, "message_key": digest_of(one)} for one in message_ids]
        return [self._statement("free-claims", rows)]

    def join_call(
        self, digest: bytes, route: str, call: Message, grace: timedelta
    ) -> Sequence[Statement]:
        """Return the statement that locks the digest's call and counts 1, if that is scheduled."""
        row = {"digest": digest, "route": route, "deliver_at": micros(call.deliver_at)}
        # The record expires one `grace` after its call is due.
        return [self._statement("join-call", [{**row, "length": span_micros(2 * grace)}])]

    def assign_call(self, digest: bytes, call: Message, grace: timedelta) -> Statement:
        """Return the statement that records the digest's call, until `grace` after that is due."""
        row = {"digest": digest, "id": call.id, "deliver_at": micros(call.deliver_at)}
        return self._statement("assign-call", [{**row, "length": span_micros(grace)}])

    def schedule_call(self, route: str, message_id: str) -> Statement:
        """Return the statement that makes a new row scheduled and due, if it is ready."""
        return self._statement("schedule-call", [{"id": message_id, "route": route}])

    def mark(self, consumer: str, message_id: str, *, key: str | None = None) -> Statement:
        """Return the statement that marks a message in the inbox; 1 row if new, else 0."""
        row = message_mark(consumer, message_id)
        if key is None:
            return self._statement("mark", [row])
        return self._statement("mark-behind", [{**row, "route": inbox_route(consumer), "key": key}])

    def unmark(self, mark: Statement) -> Statement:
        """Return the statement that deletes only the inbox row this `mark` wrote; 1 row."""
        return self._statement("unmark", cast("Sequence[Values]", mark.rows))

    def mark_many(
        self, consumer: str, message_ids: Collection[str], *, keys: Mapping[str, str] = NO_KEYS
    ) -> Statement:
        """Return the statement that marks many messages; 1 row for each that `mark` counts."""
        route = inbox_route(consumer)
        # A consistent lock order keeps two batches that share messages from deadlocking.
        rows = [
            {**message_mark(consumer, one), "route": route, "key": keys.get(one)}
            for one in sorted(message_ids)
        ]
        return self._statement("mark-many-behind" if keys else "mark-many", rows)

    def keep(self, kept: Sequence[Kept]) -> Statement:
        """Return the statement that stores messages in this order; 1 row for each newly stored."""
        statement = self._statement("keep", [_kept_row(one) for one in kept])
        for item in kept:
            if SENSITIVE in item.message.headers:
                return replace(statement, sensitive=True)
        return statement

    def start(self, consumer: str, message_id: str, attempt: int, *, most: int) -> Statement:
        """Return the statement that counts a handler start; 0 rows if there were `most` already."""
        row = {**message_mark(consumer, message_id), "attempt": attempt, "most": most}
        return self._statement("start", [row])

    def advance(
        self, consumer: str, key: str, version: int, *, gapless_from: int | None = None
    ) -> Statement:
        """Return the statement that records a key's version; 0 rows unless the key advances."""
        row = {**seen_key(consumer, key), "version": version}
        if gapless_from is None:
            return self._statement("advance", [row])
        return self._statement("advance-by-one", [{**row, "first": gapless_from}])

    def retain(self, consumer: str, retention: timedelta) -> Statement:
        """Return the statement that records the consumer's inbox retention."""
        row: Values = {"consumer": consumer, "retention": span_micros(retention)}
        return self._statement("retain", [row])

    def owned(self, lane: Lane) -> Statement:
        """Return the statement that counts 1 if the lane still has this epoch."""
        return self.owned_many([lane])

    def owned_many(self, lanes: Collection[Lane]) -> Statement:
        """Return the statement that counts the lanes that still have their epochs."""
        rows: list[Values] = [
            {"route": lane.route, "number": lane.number, "epoch": lane.epoch} for lane in lanes
        ]
        return self._statement("has-epoch", rows)

    def has_row(self, route: str, message_id: str) -> Statement:
        """Return the statement that counts 1 if the outbox has this row."""
        return self._statement("has-row", [{"id": message_id, "route": route}])

    def still_handed_over(self, row: HandOver) -> Statement:
        """Return the statement that counts 1 if the row still waits for this worker."""
        entry = row.entry
        values = {"id": entry.message.id, "route": entry.route, "worker": row.worker}
        return self._statement("still-handed-over", [values])

    def unblocked(self, consumer: str, key: str | None) -> Statement:
        """Return the statement that counts 1 unless a stored message of the key must go first."""
        return self._statement("unblocked", [{"route": inbox_route(consumer), "key": key}])

    def passed(self, consumer: str, key: str, version: int) -> Statement:
        """Return the statement that affects 1 row if the key has reached this version."""
        return self._statement("passed", [{**seen_key(consumer, key), "version": version}])

    def hurry(self, consumer: str, key: str, *, up_to: int | None = None) -> Statement:
        """Return the statement that makes a key's waiting, non-blocking rows due now."""
        row = {"route": inbox_route(consumer), "key": key, "up_to": up_to}
        return self._statement("hurry", [row])


def _kept_row(kept: Kept) -> Values:
    """Return the column values of a newly stored message's row."""
    state, blocks, delay = "ready", False, None
    match kept.outcome:
        case Retry():
            state, blocks = "waiting", kept.outcome.blocks
            delay = span_micros(kept.outcome.delay)
        case Dead():
            state, blocks = "dead", kept.outcome.blocks
    return {
        **new_row(Addressed(inbox_route(kept.consumer), kept.message), 0),
        **message_mark(kept.consumer, kept.message.id),
        **({} if kept.lane is None else {"lane": kept.lane}),
        "state": state,
        "blocks": blocks,
        "attempts": kept.attempts,
        **error_columns(kept.outcome),
        "delay": delay,
    }
