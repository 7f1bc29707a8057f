"""Retire a consumer: delete its groups, and then its records in the database.

The brokers come first, because only the database shows that a group is this application's.
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import cast

from postroom._internal.clock import span
from postroom._internal.user_input import suggestion
from postroom.broker import (
    Broker,
    HasBacklog,
    HasTopology,
    QueueStatus,
    Source,
    UsesExisting,
    with_defaults,
)
from postroom.checks.takeovers import GUIDE, unfinished_takeovers
from postroom.consumer.records import recorded_source
from postroom.desk.losses import Ledger
from postroom.errors import (
    BrokerUnavailable,
    ConsumerNotFound,
    InvalidOperation,
    StoreUnavailable,
)
from postroom.operations.changes.consumer_change import (
    ConsumerChangeResult,
    Progress,
    require_stopped,
    stored_pages,
)
from postroom.operations.changes.drain import group_queues
from postroom.operations.changes.execute import announce
from postroom.operations.groups import queue_size
from postroom.operations.notices import counted
from postroom.operations.selection import known_consumers
from postroom.operations.sources import Database, Sources
from postroom.store import consumer_of, inbox_route, pauses_by_route, periodic_task_of
from postroom.store.consumers import ConsumerRecord, MoveRecord, consumer_record
from postroom.store.gap_log import CLEARED, GapLog, open_gaps, write_gap
from postroom.store.tasks import ScheduleRecord

_IDS_PER_TRANSACTION = 5000


@dataclass
class Retirement:
    """The `ConsumerPlan` of a retirement."""

    sources: Sources
    name: str
    database: Database
    queues: Mapping[tuple[str, str], Sequence[QueueStatus]]
    """By broker and group."""
    source: Source
    """Tells what other teams own."""
    is_empty: bool = False
    """Whether a move has emptied the groups, so that a deleted message is a loss."""
    keeps_name: bool = False
    """Whether a move has taken the consumer to another database."""

    async def count(self) -> ConsumerChangeResult:
        """Return what it would delete."""
        stored = Counter[str]()
        async for page in stored_pages(self.database, self.name, handled=True):
            stored.update(row.state.value for row in page)
        ids, versions = await self.database.store.consumer_tables().count_ids(self.name)
        queues = [queue for own in self.queues.values() for queue in own]
        return ConsumerChangeResult(
            stored=dict(stored),
            queued=sum(queue_size(queue) + queue.dead for queue in queues),
            ids=ids,
            versions=versions,
            retired=True,
            warnings=self.sources.notices,
        )

    async def run(self, actor: str, progress: Progress) -> ConsumerChangeResult:
        """Delete it all; the audit record comes first, so that no deletion lacks one."""
        counts = await self.count()
        store = self.database.store.consumer_tables()
        stored = sum(counts.stored.values())
        detail = json.dumps({"consumer": self.name}, ensure_ascii=False)
        records = self.database.store
        await records.record("retire", actor=actor, detail=detail, count=stored + counts.queued)
        await records.change_consumer(self.name, lambda old, now: replace(old, retired_at=now))
        dropped = await self._drop_groups()
        if dropped and self.is_empty:
            raise BrokerUnavailable(
                f"{counted(dropped, 'message')} reached the group of {self.name} just before it "
                "was deleted, and may be lost: run this again, and then `postroom reconcile "
                "--repair` with each producer's application"
            )
        counts = replace(counts, queued=max(counts.queued, dropped))
        deleted = 0
        async for page in stored_pages(self.database, self.name, handled=True):
            await store.delete_rows([row.seq for row in page])
            deleted += len(page)
            progress("deleting stored messages", deleted, max(stored, deleted))
        deleted = 0
        while count := await store.delete_ids(self.name, limit=_IDS_PER_TRANSACTION):
            deleted += count
            progress("deleting ids", deleted, max(counts.ids + counts.versions, deleted))
        await self._delete_records(actor)
        announce(self.sources, "retire", stored + counts.queued)
        return replace(counts, warnings=self.sources.notices)

    async def _drop_groups(self) -> int:
        dropped = 0
        for broker_name, group in self.queues:
            broker = self.sources.postroom.brokers[broker_name]
            try:
                dropped += await cast("HasBacklog", broker).drop_group(group)
            except InvalidOperation:
                # A driver refuses to delete what another team owns, which the plan has noted.
                if owns_queue(self.source):
                    raise
        return dropped

    async def _delete_records(self, actor: str) -> None:
        store, name = self.database.store, self.name
        tables, route = store.consumer_tables(), inbox_route(name)
        log = GapLog(store)
        await log.update()
        for gap in open_gaps(log.recorded, log.cleared):
            if gap.group in _groups(self.sources, name):
                await write_gap(store, CLEARED, gap, actor=actor)
        await tables.delete_schedules(name, await scheduled_tasks(self.database, name))
        for relay in (await store.quick_stats()).relays:
            if relay.routes == (route,):  # the heartbeat of a killed worker
                await store.leave(relay.name)
        for paused in await pauses_by_route(store):
            owner, _ = periodic_task_of(paused) or (consumer_of(paused), None)
            if owner == name:
                await store.resume(paused, actor=actor, reason="retired")
        workers = [worker.name for worker in await store.workers() if worker.consumer == name]
        await tables.delete_consumer(name, workers)
        if not self.keeps_name:
            await Ledger(self.sources.main.store, store, name).end()
        await store.change_consumer(
            name, lambda old, _: replace(old, owns_group=False, subscriptions=())
        )


async def scheduled_tasks(database: Database, consumer: str) -> dict[str, ScheduleRecord]:
    """Return the records of the consumer's periodic tasks by name."""
    records = await database.store.schedules()
    return {record.name: record for record in records if record.consumer == consumer}


async def plan_retirement(sources: Sources, name: str, *, force: bool) -> Retirement:
    """Refuse a consumer that runs, or whose name the database does not know."""
    database = sources.inbox(name)
    require_up(sources)
    if not force and name not in sources.homes:
        await _require_known(database, name)
    record = await consumer_record(database.store, name)
    groups, source, is_own = _possible_groups(sources, record)
    queues = await own_queues_of(sources, groups, source)
    if not (is_own or force):
        for _, group in queues:
            text = f"group {group} stays, because it may be another service's; if not, pass --force"
            sources.warn("not_deleted", text)
        queues = {}
    await require_stopped(database, name, [queue for own in queues.values() for queue in own])
    if not force:
        await _require_no_takeover(sources, name)
        await _require_none_to_move(sources, record, queues)
    for broker, group in queues:
        if lag := sources.postroom.brokers[broker].features.count_lag:
            text = f"the count of group {group} omits what has reached it in the last {span(lag)}"
            sources.warn("approximate_count", text)
    for route in sources.postroom.routes:
        if name in route.consumers:
            text = f"route {route.name} still names {name}, so producers store new messages for it"
            sources.warn("still_declared", text)
    if name in sources.homes:
        sources.warn("still_declared", f"the code still has {name}; remove it before it starts")
    return Retirement(sources, name, database, queues, source)


def require_up(sources: Sources) -> None:
    """Raise StoreUnavailable if one of the consumers' databases is down."""
    for notice in sources.notices:
        if notice.code == "store_unreachable":
            raise StoreUnavailable(notice.message)


async def _require_no_takeover(sources: Sources, name: str) -> None:
    """Refuse to delete the ids and messages of a handler that another consumer has now."""
    others = [consumer for consumer in sources.consumers if consumer.name != name]
    stores = [home.store for home in sources.databases]
    for takeover in await unfinished_takeovers(stores, others, sources.application):
        if takeover.old == name:
            raise InvalidOperation(
                f"{takeover.new} has handlers for types of {name}, and needs its ids and messages",
                fix=f"run `postroom {' '.join(takeover.command)}` instead, or delete them with "
                f"--force (see {GUIDE})",
            )


async def _require_none_to_move(
    sources: Sources,
    record: ConsumerRecord,
    queues: Mapping[tuple[str, str], Sequence[QueueStatus]],
) -> None:
    """Refuse to delete messages that a move has left behind."""
    name, gone = record.name, record.last_moves(arrivals=False)
    database = sources.inbox(name)

    def refusal(move: MoveRecord) -> InvalidOperation:
        return InvalidOperation(
            f"{name} has messages whose handler has moved to {move.new}",
            fix=f"run `postroom move {name} {move.new}` again, or delete them with --force",
        )

    if not gone:
        return
    async for page in stored_pages(database, name, handled=False):
        for row in page:  # an old producer may have stored it after the move
            if move := gone.get(row.message.type):
                raise refusal(move)
    last_move = max(gone.values(), key=lambda move: move.started_at)
    for (broker, _), own in queues.items() if last_move.retires else ():
        was_emptied = sources.postroom.brokers[broker].features.unbinding_keeps_messages
        has_messages = any(queue_size(queue) + queue.dead for queue in own)
        if was_emptied and has_messages:
            raise refusal(last_move)


async def _require_known(database: Database, name: str) -> None:
    store = database.store
    known = {*known_consumers(await store.quick_stats())}
    known |= {record.name for record in await store.consumers()}
    known |= set(filter(None, map(consumer_of, await pauses_by_route(store))))
    if name in known or await scheduled_tasks(database, name):
        return
    raise ConsumerNotFound(
        f"{database.title} has no consumer {name!r:.80}, so a group of that name may be another "
        f"service's{f' ({suggestion(name, sorted(known))})' if known else ''}",
        fix="use the application that had it; if its database is gone, pass force=True",
    )


def _possible_groups(
    sources: Sources, record: ConsumerRecord
) -> tuple[list[tuple[str, str]], Source, bool]:
    """Return its brokers with their groups, its source, and whether those are known to be its."""
    name, brokers = record.name, sources.postroom.brokers
    declared = [consumer for consumer in sources.consumers if consumer.name == name]
    groups = [(consumer.broker, consumer.group) for consumer in declared if consumer.broker]
    if record.location is None and not declared:
        groups = [(broker, group) for broker in brokers for group in _groups(sources, name)[:1]]
        return groups, Source(), False
    if record.location is None:
        return groups, declared[0].source, record.owns_group
    if record.broker is None or record.broker not in brokers or record.group is None:
        return [], Source(), True
    source, broker = recorded_source(record), brokers[record.broker]
    if isinstance(broker, UsesExisting) and not declared:
        broker.set_source(record.group, source, broker_retries=True)
    return [*groups, (record.broker, record.group)], source, record.owns_group


async def own_queues_of(
    sources: Sources, groups: Iterable[tuple[str, str]], source: Source
) -> dict[tuple[str, str], list[QueueStatus]]:
    """Return the queues by broker and group, except those that another consumer reads."""
    queues = {}
    for broker_name, group in groups:
        broker = sources.postroom.brokers[broker_name]
        with_defaults(broker).know([group])
        if not (listed := await group_queues(broker, group)):
            continue
        if reader := _other_reader(sources, broker_name, broker, group):
            sources.note("not_deleted", f"group {group} stays, because {reader} reads it")
        elif owns_queue(source):
            queues[broker_name, group] = listed
        else:
            sources.note("not_deleted", f"what the `Source` of {group} names stays; tell its owner")
            queues[broker_name, group] = []  # it may still have dead letters of its own
    return queues


def _groups(sources: Sources, name: str) -> list[str]:
    outbox = sources.postroom.name
    return [name] if outbox is None else [f"{name}@{outbox}", name]


def owns_queue(source: Source) -> bool:
    """Return False if the source names what another team may own."""
    return not source.other_than("exchanges", "start")


def _other_reader(sources: Sources, broker_name: str, broker: Broker, group: str) -> str | None:
    """Return a consumer whose `Source` names the group, as one way to keep it after a rename."""
    parts = broker.topology({group: ()}) if isinstance(broker, HasTopology) else ()
    exact_name = broker.group_name(group) if isinstance(broker, HasBacklog) else group
    names = {exact_name, *(part.name for part in parts if not part.foreign)}
    for consumer in sources.consumers:
        is_other = consumer.broker == broker_name and consumer.group != group
        if is_other and {consumer.source.queue, consumer.source.group} & names:
            return consumer.name
    return None
