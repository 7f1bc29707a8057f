"""Move the messages and ids of some types from one stopped consumer to another.

Each step can be repeated, and no message leaves one place before it is in the next:

1. Bind the new consumer, so that both groups get what is published from now on.
2. Store the old group's backlog in the old inbox, and pass the moving rows to the new one.
3. Store the new group's backlog. It repeats those messages, and has its own types.
4. Copy the ids. They have no type, so step 3 has to show which of them belong to those own types.
5. Unbind the old consumer, and repeat step 2 for what has reached it meanwhile.
"""

import json
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from typing import cast

from postroom._derived_ids import MOVED_FROM
from postroom._internal.clock import to_micros
from postroom.abilities.gap_log import RECORDED, GapLog, open_gaps, write_gap
from postroom.abilities.moving import MovesConsumers
from postroom.abilities.optional import KeepsCancellations
from postroom.abilities.reserved_rows import all_workers, lacks_handler
from postroom.abilities.tasks import RunsTasks
from postroom.abilities.workers import fingerprint
from postroom.broker import ALL_TOPICS, Builder, Delivery, GapReporter, Keeper, Sample
from postroom.checks.takeovers import MOVE
from postroom.consumer.receiving.delivery import stored_row
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import identity_error, message_to_store
from postroom.consumer.versions import ParkGaps
from postroom.errors import CodecUnavailable, InvalidOperation
from postroom.message import Entry, Message, State
from postroom.operations.changes.consumer_change import (
    ConsumerChangeResult,
    Progress,
    require_stopped,
    stored_pages,
)
from postroom.operations.changes.drain import drain
from postroom.operations.changes.execute import announce
from postroom.operations.changes.move_plan import MovePlan, Side
from postroom.operations.changes.retire import Retirement, own_queues_of, scheduled_tasks
from postroom.operations.groups import queue_size
from postroom.operations.notices import counted
from postroom.outcome import Dead
from postroom.route import local_type
from postroom.store import IDENTIFIED_AGAIN, Kept, inbox_route, periodic_route

_IDS_PER_TRANSACTION = 2000
_DEAD_LETTERS_PER_TRANSACTION = 200
_CLOCK_MARGIN = timedelta(seconds=5)
_NEVER = datetime(1970, 1, 1, tzinfo=UTC)
_FOREVER = datetime(9999, 1, 1, tzinfo=UTC)


class Move:
    """The `ConsumerPlan` of a move."""

    def __init__(self, plan: MovePlan) -> None:
        self._plan = plan
        self._sources = plan.sources
        self._old, self._new = plan.old, plan.new
        self._old_store = plan.old.database.abilities.require_movable()
        self._new_store = plan.new.database.abilities.require_movable()
        self._progress: Progress = lambda *_: None
        self._moved = 0
        self._is_other_type = lru_cache(maxsize=4096)(self._has_other_handler)
        histories = [plan.old.histories.get(name) for name in plan.types]
        self._ids_until = max(
            history.ids_until_at if history and history.is_given_up else _FOREVER
            for history in histories
        )
        """Later ids are not copied: the old consumer ran without the handlers, and only ignored."""

    async def count(self) -> ConsumerChangeResult:
        """Return what it would take along."""
        plan, old = self._plan, self._old
        stored, left = Counter[str](), 0
        async for page in stored_pages(old.database, old.name, handled=self._takes_handled):
            moving = list(filter(self._moves, page))
            stored.update(row.state.value for row in moving)
            left += sum(row.state is not State.SENT for row in page if row not in moving)
        queues = await plan.queues(old) if plan.uses_broker else []
        if plan.uses_broker and old.broker and not queues and not self._new.consumer.is_local:
            text = f"{old.name} has no group in the broker; a queue of its `Source` is not read"
            self._sources.warn("group_not_found", text)
        if plan.retires and left:
            text = (
                f"{old.name} keeps {counted(left, 'stored message')} that {self._new.name} has no "
                f"handler for; `postroom retire {old.name}` deletes them"
            )
            self._sources.warn("not_retired", text)
        elif plan.remaining and not old.is_declared:
            text = f"{old.name} keeps {', '.join(sorted(plan.remaining))}"
            self._sources.note("not_retired", f"{text}; if it is removed, `postroom retire` it")
        ids, versions = (0, 0) if plan.is_repeat else await self._old_store.count_ids(old.name)
        return ConsumerChangeResult(
            types=tuple(plan.types),
            stored=dict(stored),
            queued=sum(queue_size(queue) + queue.dead for queue in queues),
            ids=ids,
            versions=versions if self._new.consumer.versions else 0,
            retired=plan.retires and not left,
            warnings=self._sources.notices,
        )

    async def run(self, actor: str, progress: Progress) -> ConsumerChangeResult:
        """Run the steps, while a pause keeps a worker that starts from handling anything."""
        plan, self._progress = self._plan, progress
        counts = await self.count()
        await self._pause(actor)
        if plan.uses_broker:
            await self._bind_new()
            await self._store_dead_letters(self._old)
            await self._store_dead_letters(self._new)
            await self._drain_old(is_last=False)
        await self._move_rows(sum(counts.stored.values()))
        if not plan.is_repeat:
            if plan.uses_broker:
                await self._drain_new()
            await self._copy_ids(counts.ids)
            await self._copy_versions(counts.versions)
            await self._move_schedules(actor)
        if plan.uses_broker:
            await self._unbind_old()
            await self._drain_old(is_last=True)
            await self._move_rows(0)
        await self._record(actor)
        is_retired = plan.retires and await self._retire_if_empty(actor)
        await self._resume(actor)
        announce(self._sources, MOVE, self._moved)
        return replace(counts, retired=is_retired, warnings=self._sources.notices)

    # Pauses

    async def _pause(self, actor: str) -> None:
        old, reason = self._old, self._plan.pause_reason
        earlier = (await old.database.abilities.pauses()).get(inbox_route(old.name))
        if earlier is not None and earlier.reason != reason and not self._plan.is_repeat:
            await _pause(self._new, inbox_route(self._new.name), earlier.actor, earlier.reason)
            text = f"{old.name} was paused, so {self._new.name} is too, until `postroom resume`"
            self._sources.warn("paused", text)
        for side in (self._new, old):
            await _pause(side, inbox_route(side.name), actor, reason)
        for side in (self._new, old):  # one may have started since the first check
            await require_stopped(side.database, side.name)

    async def _resume(self, actor: str) -> None:
        for side in (self._old, self._new):
            abilities, route = side.database.abilities, inbox_route(side.name)
            pause = (await abilities.pauses()).get(route)
            if abilities.pausable and pause and pause.reason == self._plan.pause_reason:
                await abilities.pausable.resume(route, actor=actor, reason="moved")

    # The broker

    async def _bind_new(self) -> None:
        consumer, broker = self._new.consumer, self._new.broker
        if isinstance(broker, Builder):
            await broker.apply_topology({consumer.group: consumer.topics})
        if broker and (not isinstance(broker, Builder) or consumer.source.start != "earliest"):
            async with broker.subscribe(consumer.topics, group=consumer.group, prefetch=1):
                pass  # this fixes the group's position

    async def _unbind_old(self) -> None:
        old, topics = self._old, self._plan.unused_topics
        if self._plan.retires or not topics or not await old.queues():
            return
        try:
            await cast("Keeper", old.broker).drop_group(old.consumer.group, topics)
        except InvalidOperation as error:  # another team's queue
            text = f"{old.name} may still receive {', '.join(topics)}: {error}"
            self._sources.warn("still_subscribed", text)

    async def _drain_old(self, *, is_last: bool) -> None:
        old, plan = self._old, self._plan
        listed = {queue.topic for queue in await old.queues()}
        topics = sorted(listed - {ALL_TOPICS})
        # Where a key has one order in all topics, the other topics' messages hold it back.
        if old.broker and not (plan.retires or old.broker.features.ordered_across_topics):
            topics = [topic for topic in topics if topic in plan.topics]
        if listed == {ALL_TOPICS}:
            # One queue has all topics. Subscribing may bind them, and so undo the unbinding.
            unbound = plan.unused_topics if is_last and not plan.retires else ()
            own = old.consumer.topics if old.is_declared else ()
            topics = [
                topic for topic in dict.fromkeys([*own, *plan.topics]) if topic not in unbound
            ]
        elif not topics:
            return
        as_new = Identifier(self._new.consumer)
        # Without its code, what the old consumer ignores is unknown.
        as_old = Identifier(old.consumer if old.is_declared else replace(old.consumer, errors={}))

        async def store(deliveries: Sequence[Delivery]) -> None:
            rows = []
            for delivery in deliveries:
                identified = await as_new.of_delivery(delivery)
                if plan.moving_type(identified.message) is None:
                    identified = await as_old.of_delivery(delivery)
                    # The consumer of an earlier move reads its own copies.
                    is_gone = identified.message.type in plan.gone and hasattr(
                        delivery, "published_at"
                    )
                    if plan.retires and (is_gone or self._new_ignores(identified.message)):
                        continue
                rows += _rows(old, identified)
            await self._old_store.store_messages(old.name, rows)

        await self._drain(old, topics, store)

    async def _drain_new(self) -> None:
        new, plan = self._new, self._plan
        identifier = Identifier(new.consumer)
        history_ends = await self._history_ends()

        async def store(deliveries: Sequence[Delivery]) -> None:
            rows, shared = [], []
            for delivery in deliveries:
                identified = await identifier.of_delivery(delivery)
                message = identified.message
                kind = plan.moving_type(message)
                if kind is None and new.consumer.handlers.find(message) is not None:
                    rows += _rows(new, identified)
                    continue
                published_at = getattr(delivery, "published_at", None) or _FOREVER
                is_history = published_at < history_ends.get(kind, min(history_ends.values()))
                if not is_history and not self._new_ignores(message):
                    rows += _rows(new, identified)
                    shared.append(message.id)
            times = await self._old_store.handled_times(self._old.name, shared)
            handled = {message_id for message_id in times if times[message_id] <= self._ids_until}
            rows = [row for row in rows if row.message.id not in handled]
            await self._new_store.store_messages(new.name, rows)

        await self._drain(new, new.consumer.topics, store)

    def _new_ignores(self, message: Message) -> bool:
        """`ParkGaps` needs the versions of ignored messages too."""
        consumer = self._new.consumer
        is_skipped = self._new.ignores_unknown and not isinstance(consumer.versions, ParkGaps)
        return is_skipped and consumer.handlers.find(message) is None

    async def _history_ends(self) -> dict[str | None, datetime]:
        """Return, by type, the time before which a message without an inbox row was handled too.

        Its id was pruned, or its handler has `inbox=False`. Whatever the old consumer had not
        finished by then is stored by now.
        """
        old, handlers = self._old, self._new.consumer.handlers
        inboxes = await old.database.store.inboxes(window=timedelta(days=1))
        oldest = [inbox.first_at + _CLOCK_MARGIN for inbox in inboxes if inbox.consumer == old.name]
        ends: dict[str | None, datetime] = {}
        for name in self._plan.types:
            history = old.histories.get(name)
            limits = [history.last_success_at or _NEVER] if history else []
            if handlers.uses_inbox(self._plan.at_new(Message(type=name, payload=b""))):
                limits += oldest
            ends[name] = min(limits, default=_NEVER)
        return ends

    async def _drain(
        self,
        side: Side,
        topics: Sequence[str],
        store: Callable[[Sequence[Delivery]], Awaitable[None]],
    ) -> None:
        broker, group = side.broker, side.consumer.group
        if broker is None:
            return
        if isinstance(broker, GapReporter):
            audit = side.database.abilities.require_audit_writer()
            broker.report_gaps(group, partial(write_gap, audit, RECORDED, actor=side.name))
        progress = partial(self._progress, f"storing the backlog of {side.name}")
        until = await side.database.store.now()
        await drain(broker, group, topics, until=until, store=store, progress=progress)

    async def _store_dead_letters(self, side: Side) -> None:
        broker, group = side.broker, side.consumer.group
        if not isinstance(broker, Keeper) or not any(queue.dead for queue in await side.queues()):
            return
        identifiers = [Identifier(self._new.consumer), Identifier(side.consumer)]
        while letters := await broker.dead_letters(group, limit=_DEAD_LETTERS_PER_TRANSACTION):
            rows = []
            for letter in letters:
                as_new, as_own = (
                    each.of_sample(Sample(message=letter.message)) for each in identifiers
                )
                message = message_to_store(
                    as_new if self._plan.moving_type(as_new.message) else as_own
                )
                rows.append(
                    Kept(side.name, message, Dead(letter.reason, blocks=False), letter.attempts)
                )
            await side.database.abilities.require_movable().store_messages(side.name, rows)
            await broker.discard_dead(group, [letter.position for letter in letters])

    # The database

    @property
    def _takes_handled(self) -> bool:
        return self._new.consumer.keep_handled

    def _moves(self, row: Entry) -> bool:
        return not row.unreadable and self._plan.moving_type(row.message) is not None

    async def _move_rows(self, total: int) -> None:
        old, new = self._old, self._new
        in_place = old.database is new.database
        cancelled = await old.database.abilities.cancelled(old.name)
        async for page in stored_pages(old.database, old.name, handled=self._takes_handled):
            rows = list(filter(self._moves, page))
            if not rows:
                continue
            for row in rows:
                actor = cancelled.get(fingerprint(row.message.id))
                if actor is not None and (requests := new.database.abilities.cancellations):
                    await requests.request_cancel(
                        all_workers(new.name), row.message.id, actor=actor
                    )
                if row.state is State.WAITING and lacks_handler(row.error or ""):
                    await cast("KeepsCancellations", old.database.store).make_due(row.seq)
            moved = [self._row_at_new(row) for row in rows]
            unmark = await self._ignored_by_new(moved)
            await self._new_store.take_over_rows(moved, in_place=in_place, unmark=unmark)
            if not in_place:
                await self._old_store.delete_rows([row.seq for row in rows])
            self._moved += len(rows)
            self._progress("moving stored messages", self._moved, max(total, self._moved))

    def _row_at_new(self, row: Entry) -> Entry:
        message = self._plan.at_new(row.message)
        message = message.with_headers({MOVED_FROM: self._old.name, **message.headers})
        row = replace(row, route=inbox_route(self._new.name), message=message)
        if row.state is State.WAITING and lacks_handler(row.error or ""):
            return replace(row, error=IDENTIFIED_AGAIN, due_at=row.created_at)
        return row

    async def _ignored_by_new(self, rows: Sequence[Entry]) -> dict[str, datetime]:
        """Return, by id, the time before which the new consumer can only have ignored a message."""
        handled = await self._old_store.handled_times(
            self._old.name, [row.message.id for row in rows]
        )
        times = {}
        for row in rows:
            history = self._new.histories.get(self._new.consumer.handlers.type_of(row.message))
            has_handler = history is not None and not history.is_given_up
            if row.message.id not in handled:
                # Some databases round an inbox row's time to the second.
                times[row.message.id] = (
                    history.first_at - timedelta(seconds=1) if history and has_handler else _FOREVER
                )
        return times

    async def _copy_ids(self, total: int) -> None:
        old, new = self._old, self._new
        databases = {self._sources.main, old.database, new.database}
        stores = [home.store for home in databases if isinstance(home.store, MovesConsumers)]
        last, done = None, 0
        while page := await self._old_store.inbox_rows(
            old.name, after=last, limit=_IDS_PER_TRANSACTION
        ):
            rows = [row for row in page if row.handled_at <= to_micros(self._ids_until)]
            others = {
                message_id
                for store in stores
                for message_id, kind, topic in await store.types_of(
                    [row.message_id for row in rows]
                )
                if self._is_other_type(kind, topic)
            }
            rows = [row for row in rows if row.message_id not in others]
            await self._new_store.add_inbox_rows(new.name, rows)
            last, done = page[-1], done + len(page)
            self._progress("copying ids", done, max(total, done))

    def _has_other_handler(self, kind: str, topic: str) -> bool:
        """Return whether such a message is known not to move; the new consumer may yet need it."""
        message = Message(type=kind, topic=topic, payload=b"")
        is_known = (
            self._plan.stays(message) or self._new.consumer.handlers.find(message) is not None
        )
        return is_known and self._plan.moving_type(message) is None

    async def _copy_versions(self, total: int) -> None:
        read = partial(self._old_store.version_rows, self._old.name, limit=_IDS_PER_TRANSACTION)
        last, done = None, 0
        while total and (page := await read(after=last)):
            await self._new_store.add_version_rows(self._new.name, page)
            last, done = page[-1], done + len(page)
            self._progress("copying versions", done, max(total, done))

    async def _move_schedules(self, actor: str) -> None:
        old, new = self._old, self._new
        pauses = await old.database.abilities.pauses()
        for name, record in (await scheduled_tasks(old.database, old.name)).items():
            if local_type(old.name, name) not in self._plan.types:
                continue
            moved = replace(record, consumer=new.name, revision=1)
            await cast("RunsTasks", new.database.store).advance_schedule(moved, (), ())
            pause = pauses.get(periodic_route(old.name, name))
            if pause is not None and (store := old.database.abilities.pausable):
                await _pause(new, periodic_route(new.name, name), pause.actor, pause.reason)
                await store.resume(pause.route, actor=actor, reason="moved")
            await self._old_store.delete_schedules(old.name, [name])

    async def _record(self, actor: str) -> None:
        """Write the record that marks the move as finished; the old database's counts, so last."""
        plan, old, new = self._plan, self._old, self._new
        log = GapLog(old.database.store)
        await log.update()
        audit = new.database.abilities.require_audit_writer()
        for gap in open_gaps(log.recorded, log.cleared) if not plan.is_repeat else ():
            if gap.group == old.consumer.group and (plan.retires or gap.topic in plan.topics):
                await write_gap(
                    audit, RECORDED, replace(gap, group=new.consumer.group), actor=actor
                )
        fields = {"from": old.name, "to": new.name, "types": plan.types, "retires": plan.retires}
        detail = json.dumps(fields, ensure_ascii=False)
        for side in (new,) if old.database is new.database else (new, old):
            audit = side.database.abilities.require_audit_writer()
            await audit.record(MOVE, actor=actor, detail=detail, count=self._moved)

    async def _retire_if_empty(self, actor: str) -> bool:
        old = self._old
        async for _ in stored_pages(old.database, old.name, handled=False):
            await self.count()  # for its warning
            return False
        # Only the group that this move has drained.
        drained = old.consumer.broker, old.consumer.group
        listed = await own_queues_of(self._sources, old.name)
        queues = {place: listed[place] for place in listed if place == drained}
        retirement = Retirement(self._sources, old.name, old.database, queues, old.consumer)
        await retirement.run(actor, self._progress)
        return True


async def _pause(side: Side, route: str, actor: str, reason: str) -> None:
    if (store := side.database.abilities.pausable) is not None:
        await store.pause(route, actor=actor, reason=reason)


def _rows(side: Side, delivery: Delivery) -> list[Kept]:
    """Return the delivery's row, as `store-first` writes it; none if its rules ignore it."""
    error = identity_error(delivery)
    if error is not None and error.action in ("pause", "retry"):
        raise CodecUnavailable(f"a message of {side.name} cannot be identified now: {error.reason}")
    return [] if error and error.action == "ignore" else [stored_row(side.consumer, delivery)]
