"""Fake outboxes that record what a use case puts."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from typing import Unpack

from postroom._internal.clock import Clock
from postroom.codecs.encoding import PutOptions
from postroom.connections.await_check import must_await
from postroom.message import Limits, Message
from postroom.outbox import SyncOutbox
from postroom.policies.route import Routes
from postroom.stores.memory import MemoryStore
from postroom.testing.assertions import PutAssertions, Record, snapshot


class _Recorder(PutAssertions):
    """Runs the real outbox on a memory store, so that it accepts and refuses the same calls."""

    def __init__(
        self,
        *,
        routes: Routes | None = None,
        limits: Limits | None = None,
        clock: Clock | None = None,
    ) -> None:
        """Start empty; `clock` decides whether a message with `deliver_at` is still scheduled."""
        self._store = MemoryStore() if clock is None else MemoryStore(clock=clock)
        self._outbox = SyncOutbox(self._store, routes=routes, limits=limits)
        self._transaction = self._store.begin()
        self._records: tuple[Record, ...] = ()
        self._committed: tuple[Record, ...] = ()
        self._depth = 0

    def _read(self) -> Sequence[Record]:
        return self._records

    def commit(self) -> None:
        """Keep everything so far, whatever is rolled back later."""
        self._transaction.commit()
        self._transaction, self._committed = self._store.begin(), self._records

    def rollback(self) -> None:
        """Undo every put, cancel and move since the last commit."""
        self._transaction.rollback()
        self._transaction, self._records = self._store.begin(), self._committed

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Commit at the end of the block, or undo the block's calls if it raises.

        A nested block is a savepoint. Use a plain `with`, also in async code.
        """
        transaction, before = self._transaction, self._records
        self._depth += 1
        try:
            with transaction.savepoint():
                yield
        except BaseException:
            if self._transaction is transaction:
                self._records = before
            else:  # the block called commit() or rollback()
                self.rollback()
            raise
        finally:
            self._depth -= 1
        if not self._depth:
            self.commit()

    def _put(self, events: Sequence[object], options: PutOptions) -> tuple[Message, ...]:
        messages = self._outbox.put(self._transaction, *events, **options)
        self._records += tuple(map(Record, map(snapshot, events), messages, strict=False))
        return messages

    def _cancel(self, message_ids: Sequence[str]) -> int:
        gone = {one for one in message_ids if self._outbox.cancel(self._transaction, one)}
        self._records = tuple(one for one in self._records if one.message.id not in gone)
        return len(gone)

    def _move(self, message_ids: Sequence[str], deliver_at: datetime) -> int:
        move, transaction = self._outbox.move, self._transaction
        moved = {one for one in message_ids if move(transaction, one, deliver_at=deliver_at)}
        self._records = tuple(
            Record(event, replace(one, deliver_at=deliver_at) if one.id in moved else one)
            for event, one in self._records
        )
        return len(moved)


class SyncRecordingOutbox(_Recorder):
    """A fake `SyncOutboxPort` for one unit of work at a time; it needs no database.

        outbox = SyncRecordingOutbox()
        place_order("42", outbox)
        outbox.assert_put(OrderPlaced("42"))

    Events are validated, encoded and routed by the real outbox, which raises its usual errors.
    """

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Record the events; see `SyncOutbox.put`."""
        return self._put(events, options)

    def cancel(self, *message_ids: str) -> int:
        """Remove scheduled messages from the record; see `SyncOutbox.cancel`."""
        return self._cancel(message_ids)

    def move(self, *message_ids: str, deliver_at: datetime) -> int:
        """Reschedule recorded messages; see `SyncOutbox.move`."""
        return self._move(message_ids, deliver_at)


class RecordingOutbox(_Recorder):
    """A fake `OutboxPort`: a `SyncRecordingOutbox` whose `put`, `cancel` and `move` are awaited."""

    @must_await
    async def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Record the events; see `SyncOutbox.put`."""
        return self._put(events, options)

    @must_await
    async def cancel(self, *message_ids: str) -> int:
        """Remove scheduled messages from the record; see `SyncOutbox.cancel`."""
        return self._cancel(message_ids)

    @must_await
    async def move(self, *message_ids: str, deliver_at: datetime) -> int:
        """Reschedule recorded messages; see `SyncOutbox.move`."""
        return self._move(message_ids, deliver_at)
