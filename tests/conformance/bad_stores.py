"""Store drivers with one defect each."""

from dataclasses import replace
from datetime import timedelta

from postroom.message import State
from postroom.store import consumer_of
from postroom.store.outcome import Retry, Sent
from tests.conformance.running import Defects
from tests.conformance.simulated_store import Store

DEFECTS = Defects()
caught_by = DEFECTS.caught_by

ROLLBACK = "an_inbox_statement_is_undone_by_a_rollback"
DUPLICATE = "a_duplicate_waits_for_the_outcome_of_the_first"
INBOX_ROW = "only_a_prune_removes_an_inbox_row"
OTHER_ROW = "a_sent_row_settles_no_other_row"


# The caller's transaction


class Autocommits(Store):
    statement_name = ""

    def execute(self, statement, changes):
        if statement.name == self.statement_name:
            return self.autocommit(statement)
        return super().execute(statement, changes)


@caught_by("a_rollback_leaves_nothing", "['a'] == []")
class InsertsOutsideTheTransaction(Autocommits):
    statement_name = "insert"


@caught_by(ROLLBACK, "committed outside the transaction")
class MarksABatchOutsideTheTransaction(Autocommits):
    statement_name = "mark-many"


@caught_by(ROLLBACK, "committed outside the transaction")
class AdvancesOutsideTheTransaction(Autocommits):
    statement_name = "advance"


@caught_by("a_large_insert_is_undone_by_a_rollback", "committed outside the transaction")
class CommitsALargeInsert(Autocommits):
    statement_name = "copy"

    def insert(self, messages):
        statement = super().insert(messages)
        return replace(statement, name="copy") if len(messages) > 1000 else statement


@caught_by("a_retry_is_neither_cancelled_nor_moved", "a retry was cancelled")
class CancelsEveryRowWithADueTime(Store):
    def cancel(self, message_ids):
        rows = self._tables.outbox.values()
        deleted = [(row, None) for row in rows if row.due_at and row.message.id in message_ids]
        return replace(super().cancel(message_ids), do=lambda changes: changes._change(deleted))


# The inbox


@caught_by(DUPLICATE, "takes effect twice")
class ChecksThenInsertsABatch(Store):
    def rows_to_lock(self, statement, changes):
        return [] if statement.name == "mark-many" else super().rows_to_lock(statement, changes)


@caught_by(DUPLICATE, "dropped as a duplicate of a failed attempt")
class SkipsALockedInboxRow(Store):
    def rows_to_lock(self, statement, changes):
        rows = super().rows_to_lock(statement, changes)
        self.is_skipping = statement.name == "mark" and any(
            self.row_locks[row].locked() for row in rows
        )
        return [] if self.is_skipping else rows

    def execute(self, statement, changes):
        return 0 if self.is_skipping else super().execute(statement, changes)


@caught_by(INBOX_ROW, "an inbox row was forgotten")
class KeepsOnlyRecentInboxRows(Store):
    def execute(self, statement, changes):
        for mark in list(self._tables.inbox)[:-1000]:
            del self._tables.inbox[mark]
        return super().execute(statement, changes)


@caught_by(INBOX_ROW, "an inbox row was forgotten")
class ExpiresInboxRows(Store):
    async def sweep(self, lanes, **options):
        cutoff = self._clock.now() - timedelta(days=7)
        for mark, marked_at in list(self._tables.inbox.items()):
            if marked_at < cutoff:
                del self._tables.inbox[mark]
        return await super().sweep(lanes, **options)


@caught_by("unmark_deletes_only_the_row_of_its_mark", "an inbox row was forgotten")
class UnmarksForEveryConsumer(Store):
    def unmark(self, mark):
        names = {name for _, name in mark.marked}
        rows = {row: at for row, at in self._tables.inbox.items() if row[1] in names}
        return super().unmark(replace(mark, marked=rows))


# Reading


@caught_by("a_row_that_commits_after_a_later_one_is_read", "committed late was lost")
class ReadsOnlyPastItsCursor(Store):
    """Numbers rows when they are inserted, and skips new ones below the last that was sent."""

    def __init__(self, **options):
        super().__init__(**options)
        self.numbers = {}
        self.cursors = {}
        self.seen = set()

    def insert(self, messages):
        for _, message in messages:
            self.numbers.setdefault(message.id, len(self.numbers))
        return super().insert(messages)

    async def read(self, lanes, **options):
        self.seen.update(
            row.message.id
            for row in self._tables.outbox.values()
            if self.numbers.get(row.message.id, 2**32) >= self.cursors.get(row.lane, 0)
        )
        return [row for row in await super().read(lanes, **options) if row.message.id in self.seen]

    async def settle(self, lanes, settled, *, keep):
        for entry in (item.entry for item in settled):
            self.cursors[entry.lane] = self.numbers.get(entry.message.id, 0)
        return await super().settle(lanes, settled, keep=keep)


@caught_by("a_waiting_head_has_the_rest_of_its_key_behind", "'next': False")
class ReadsPastAFailedHead(Store):
    async def read(self, lanes, **options):
        return [replace(row, behind=False) for row in await super().read(lanes, **options)]


class ReadsPastSomeHeads(Store):
    async def read(self, lanes, **options):
        blocking = self._tables.blocking()
        return [
            replace(row, behind=self.blocks(blocking[row.route, row.message.key][0], row))
            if row.behind
            else row
            for row in await super().read(lanes, **options)
        ]


@caught_by("a_retry_that_is_due_blocks_its_key_until_it_is_read", "overtake the head")
class ReadsPastAHeadThatIsDue(ReadsPastSomeHeads):
    def blocks(self, head, _row):
        return head.due_at is None or head.due_at > self._clock.now()


@caught_by("a_head_blocks_its_key_on_every_topic_and_type", "overtake the head")
class ReadsPastAHeadOfAnotherTopic(ReadsPastSomeHeads):
    def blocks(self, head, row):
        return head.message.topic == row.message.topic


@caught_by("the_order_depends_on_neither_ids_nor_the_clock", "a key was reordered")
class OrdersByCreationTime(Store):
    async def read(self, lanes, **options):
        rows = await super().read(lanes, **options)
        return sorted(rows, key=lambda row: row.message.deliver_at or row.created_at)


@caught_by("a_row_that_does_not_fit_is_not_overtaken", "a key was reordered")
class FillsABatchWithSmallerRows(Store):
    async def read(self, lanes, *, max_bytes, **options):
        batch = []
        for row in await super().read(lanes, max_bytes=2**40, **options):
            if not batch or len(row.message.payload) <= max_bytes:
                batch.append(row)
                max_bytes -= len(row.message.payload)
        return batch


@caught_by("every_field_is_read_again_after_a_retry", "the message was changed")
class ReadsNoHeaders(Store):
    async def read(self, lanes, **options):
        rows = await super().read(lanes, **options)
        return [replace(row, message=replace(row.message, headers={})) for row in rows]


# Settling


@caught_by("a_late_owner_settles_nothing", "== frozenset()")
class IgnoresTheEpoch(Store):
    async def settle(self, lanes, settled, *, keep):
        current = self._tables.lanes
        lanes = [replace(lane, epoch=current[lane.route, lane.number].epoch) for lane in lanes]
        return await super().settle(lanes, settled, keep=keep)


class DeletesMoreThanItSent(Store):
    async def settle(self, lanes, settled, *, keep):
        done = await super().settle(lanes, settled, keep=keep)
        sent = [item.entry for item in settled if isinstance(item.outcome, Sent)]
        for row in list(self._tables.outbox.values()) if done and not keep else ():
            if row.state is State.READY and any(self.matches(entry, row) for entry in sent):
                self._tables.remove(row)
        return done


@caught_by(OTHER_ROW, "never sent is gone")
class DeletesTheMessageOnEveryRoute(DeletesMoreThanItSent):
    def matches(self, entry, row):
        return entry.message.id == row.message.id


@caught_by(OTHER_ROW, "never sent is gone")
class DeletesUpToTheSentRow(DeletesMoreThanItSent):
    def matches(self, entry, row):
        return (entry.route, entry.lane) == (row.route, row.lane) and row.seq < entry.seq


@caught_by("a_retry_that_is_due_keeps_its_place", "assert")
class MovesARetryToTheEnd(Store):
    async def settle(self, lanes, settled, *, keep):
        done = await super().settle(lanes, settled, keep=keep)
        for item in settled:
            if item.entry.seq in done and isinstance(item.outcome, Retry):
                self._tables.move_to_end(self._tables.outbox[item.entry.seq])
        return done


# Pruning


class PrunesTooMuch(Store):
    async def prune(self, *, sent_before, dry_run, **options):
        counts = await super().prune(sent_before=sent_before, dry_run=dry_run, **options)
        for row in list(self._tables.outbox.values()) if sent_before and not dry_run else ():
            if row.created_at < sent_before and self.matches(row):
                self._tables.remove(row)
        return counts


@caught_by("prune_takes_what_is_older_and_was_sent", "== 6")
class PrunesUnsentRows(PrunesTooMuch):
    def matches(self, row):
        return row.state is State.READY


@caught_by("prune_keeps_stored_messages_that_are_not_handled", "an unfinished row was deleted")
class PrunesStoredMessages(PrunesTooMuch):
    def matches(self, row):
        return consumer_of(row.route) is not None


@caught_by("the_age_of_a_sent_row_counts_from_its_sending", "pruned too early")
class PrunesByCreationTime(PrunesTooMuch):
    def matches(self, row):
        return row.state is State.SENT
