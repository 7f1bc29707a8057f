"""The steps of a move in the databases: stored messages, ids, versions, schedules and losses."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from functools import lru_cache, partial

from postroom._internal.clock import to_micros
from postroom.desk.losses import Ledger
from postroom.message import Entry, Message, State
from postroom.message.derived_ids import MOVED_FROM
from postroom.operations.changes.consumer_change import Progress, stored_pages
from postroom.operations.changes.move_plan import MovePlan
from postroom.operations.changes.retire import scheduled_tasks
from postroom.policies.route import local_type
from postroom.store import inbox_route, periodic_route
from postroom.store.cancellations import read_cancellations
from postroom.store.consumers import FOREVER, INBOX_PRECISION, NEVER
from postroom.store.gap_log import RECORDED, GapLog, open_gaps, write_gap
from postroom.store.reconciling import SentRow
from postroom.store.reserved_ids import all_workers
from postroom.store.waits import IDENTIFIED_AGAIN, with_error
from postroom.store.workers import fingerprint

_IDS_PER_TRANSACTION = 2000


class RecordMove:
    """Between two databases, a row is written to the new one before the old one deletes it."""

    def __init__(self, plan: MovePlan, progress: Progress) -> None:
        self.moved = 0
        """How many stored messages have moved."""
        self._plan = plan
        self._old, self._new = plan.old, plan.new
        self._progress = progress
        self._is_other_type = lru_cache(maxsize=4096)(self._has_other_handler)

    async def move_rows(self) -> None:
        """Pass on the stored messages of the moving types, in their order."""
        old, new = self._old, self._new
        in_place = old.database is new.database
        counts = (await old.database.store.quick_stats()).counts.get(inbox_route(old.name), {})
        total, done = sum(counts.values()), 0
        async for page in stored_pages(old.database, old.name, handled=new.consumer.keep_handled):
            if rows := list(filter(self._plan.moves, page)):
                await self._prepare(rows)
                moved = list(map(self._row_at_new, rows))
                unmark = await self._ignored_before(moved)
                await new.tables.take_over_rows(moved, in_place=in_place, unmark=unmark)
                if not in_place:
                    await old.tables.delete_rows([row.seq for row in rows])
                self.moved += len(rows)
            done += len(page)
            self._progress("moving stored messages", done, max(total, done))

    async def _prepare(self, rows: Sequence[Entry]) -> None:
        """Pass on the cancellations, and end the backoff of rows that only lacked their handler."""
        old_store = self._old.database.store
        new_store = self._new.database.store
        cancelled = await read_cancellations(self._old.database.store, self._old.name)
        workers = all_workers(self._new.name)
        for row in rows:
            if (actor := cancelled.get(fingerprint(row.message.id))) is not None:
                await new_store.request_cancel(workers, row.message.id, actor=actor)
            if _lacks_handler(row):
                await old_store.make_due(row.seq)

    def _row_at_new(self, row: Entry) -> Entry:
        message = self._plan.at_new(row.message)
        message = message.with_headers({MOVED_FROM: self._old.name, **message.headers})
        row = replace(row, route=inbox_route(self._new.name), message=message)
        if _lacks_handler(row):
            return replace(with_error(row, IDENTIFIED_AGAIN), due_at=row.created_at)
        return row

    async def _ignored_before(self, rows: Sequence[Entry]) -> dict[str, datetime]:
        """Return, by id, the time before which the new consumer can only have ignored a message.

        On a shared topic, that has left an inbox row, which would make the message a duplicate.
        """
        old = self._old
        handled = await old.tables.handled_times(old.name, [row.message.id for row in rows])
        messages = (row.message for row in rows if row.message.id not in handled)
        return {message.id: self._handler_added_at(message) for message in messages}

    def _handler_added_at(self, message: Message) -> datetime:
        if self._plan.earlier_move_at is not None:
            return NEVER  # none of the new consumer's ids is from an ignored message
        period = self._new.periods.get(self._new.consumer.handlers.type_of(message))
        if period is None or period.until or period.started_at is None:
            return FOREVER
        return period.started_at - INBOX_PRECISION

    async def copy_ids(self, total: int) -> None:
        """Copy the handled ids, except those whose row shows a type that does not move."""
        old, new = self._old, self._new
        stores = [home.store for home in {self._plan.sources.main, old.database, new.database}]
        tables = [store.consumer_tables() for store in stores]
        read = partial(old.tables.inbox_rows, old.name, limit=_IDS_PER_TRANSACTION)
        until, last, done = to_micros(self._plan.ids_until), None, 0
        while page := await read(after=last):
            ids = [row.message_id for row in page]
            known = [row for outbox in tables for row in await outbox.types_of(ids)]
            others = {row_id for row_id, kind, topic in known if self._is_other_type(kind, topic)}
            rows = [row for row in page if row.handled_at <= until and row.message_id not in others]
            await new.tables.add_inbox_rows(new.name, rows)
            ignored = {row.message_id for row in page if row.handled_at > until}
            await self._unmark_ignored([row for row in known if row[0] in ignored])
            last, done = page[-1], done + len(page)
            self._progress("copying ids", done, max(total, done))

    async def _unmark_ignored(self, known: Sequence[tuple[str, str, str]]) -> None:
        """Let a repair find the moving messages that both consumers have only ignored."""
        messages = (
            Message(id=row_id, type=kind, topic=topic, payload=b"") for row_id, kind, topic in known
        )
        moving = filter(self._plan.moving_type, messages)
        if times := {message.id: self._handler_added_at(message) for message in moving}:
            await self._new.tables.unmark(self._new.name, times)

    def _has_other_handler(self, kind: str, topic: str) -> bool:
        """Return whether such a message is known not to move; the new consumer may yet need it."""
        message = Message(type=kind, topic=topic, payload=b"")
        is_own = self._new.consumer.handlers.find(message) is not None
        return (is_own or self._plan.stays(message)) and self._plan.moving_type(message) is None

    async def copy_versions(self, total: int) -> None:
        """Copy the key versions."""
        read = partial(self._old.tables.version_rows, self._old.name, limit=_IDS_PER_TRANSACTION)
        last, done = None, 0
        while total and (page := await read(after=last)):
            await self._new.tables.add_version_rows(self._new.name, page)
            last, done = page[-1], done + len(page)
            self._progress("copying versions", done, max(total, done))

    async def move_schedules(self, actor: str) -> None:
        """Pass on the records and pauses of periodic tasks, so that their ticks continue."""
        old, new = self._old, self._new
        for name, record in (await scheduled_tasks(old.database, old.name)).items():
            if local_type(old.name, name) not in self._plan.types:
                continue
            moved = replace(record, consumer=new.name, revision=0)
            await new.database.store.advance_schedule(moved, (), ())
            if (pause := await old.pause_of(periodic_route(old.name, name))) is not None:
                route = periodic_route(new.name, name)
                await new.database.store.pause(route, actor=pause.actor, reason=pause.reason)
                await old.database.store.resume(pause.route, actor=actor, reason="moved")
            await old.tables.delete_schedules(old.name, [name])

    async def copy_gaps(self, actor: str) -> None:
        """Record the old group's open gaps for the new one, which now lacks those messages."""
        plan, old, new = self._plan, self._old, self._new
        log = GapLog(old.database.store)
        await log.update()
        audit = new.database.store
        for gap in open_gaps(log.recorded, log.cleared):
            if gap.group == old.consumer.group and (plan.retires or gap.topic in plan.topics):
                moved = replace(gap, group=new.consumer.group)
                await write_gap(audit, RECORDED, moved, actor=actor)

    async def move_losses(self) -> None:
        """Keep the last copies of the messages that the new consumer now lacks."""
        plan, outbox = self._plan, self._plan.sources.main.store
        old, new = (Ledger(outbox, side.database.store, side.name) for side in (plan.old, plan.new))

        def moves(row: SentRow) -> bool:
            return bool(plan.moving_type(Message(type=row.type, topic=row.topic, payload=b"")))

        await new.take_over(old, moves)


def _lacks_handler(row: Entry) -> bool:
    return row.state is State.WAITING and row.wait_reason == "no_handler"
