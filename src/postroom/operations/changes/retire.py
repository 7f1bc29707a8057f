"""Retire a consumer: delete its groups, and then its records in the database.

The brokers come first, because only the database shows that a group is this application's.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import cast

from postroom._gap_log import CLEARED, GapLog, open_gaps, write_gap
from postroom._internal.clock import span
from postroom._internal.settings_reader import suggestion
from postroom.broker import Broker, HasBacklog, HasTopology, QueueStatus
from postroom.checks.takeovers import (
    GUIDE,
    RETIRE,
    PastMove,
    consumer_detail,
    last_record,
    moved_away,
    past_moves,
    unfinished_takeovers,
)
from postroom.consumer import Consumer
from postroom.consumer.type_history import type_histories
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
from postroom.operations.groups import introduce, queue_size
from postroom.operations.notices import counted
from postroom.operations.selection import known_consumers
from postroom.operations.sources import Database, Sources
from postroom.route import task_name
from postroom.store import consumer_of, inbox_route, pauses_by_route, periodic_task_of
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
    consumer: Consumer | None
    """Its declaration, if there is one, which tells what other teams own."""
    is_empty: bool = False
    """Whether a move has emptied the groups, so that a deleted message is a loss."""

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
        detail = consumer_detail(self.name)
        audit = self.database.store
        await audit.record(RETIRE, actor=actor, detail=detail, count=stored + counts.queued)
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
        announce(self.sources, RETIRE, stored + counts.queued)
        return replace(counts, warnings=self.sources.notices)

    async def _drop_groups(self) -> int:
        dropped = 0
        for broker_name, group in self.queues:
            broker = self.sources.postroom.brokers[broker_name]
            try:
                dropped += await cast("HasBacklog", broker).drop_group(group)
            except InvalidOperation:
                # A driver refuses to delete what another team owns, which the plan has noted.
                if owns_queue(self.consumer):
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
    queues = await own_queues_of(sources, name, database)
    await require_stopped(database, name, [queue for own in queues.values() for queue in own])
    if not force:
        await _require_no_takeover(sources, name)
        await _require_none_to_move(sources, name, queues)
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
    declared = next((consumer for consumer in sources.consumers if consumer.name == name), None)
    return Retirement(sources, name, database, queues, declared)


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
    sources: Sources, name: str, queues: Mapping[tuple[str, str], Sequence[QueueStatus]]
) -> None:
    """Refuse to delete messages that a move has left behind."""
    database = sources.inbox(name)
    gone = moved_away(await past_moves(database.store), name, {})

    def refusal(move: PastMove) -> InvalidOperation:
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
    last_move = max(gone.values(), key=lambda move: move.at)
    for (broker, _), own in queues.items() if last_move.retires else ():
        was_emptied = sources.postroom.brokers[broker].features.unbinding_keeps_messages
        has_messages = any(queue_size(queue) + queue.dead for queue in own)
        if was_emptied and has_messages and not await retired_since(database, [last_move]):
            raise refusal(last_move)


async def retired_since(database: Database, moves: Iterable[PastMove]) -> bool:
    """Return whether the consumer that these moves have left was retired after the last one."""
    last_move = max(moves, key=lambda move: move.at)
    retired_at = await last_record(database.store, RETIRE, last_move.old)
    return retired_at is not None and retired_at >= last_move.at


async def _require_known(database: Database, name: str) -> None:
    store = database.store
    known = {*known_consumers(await store.quick_stats())}
    known |= {worker.consumer for worker in await store.workers()}
    known |= set(filter(None, map(consumer_of, await pauses_by_route(store))))
    if name in known or await scheduled_tasks(database, name):
        return
    if await last_record(database.store, RETIRE, name):
        return
    raise ConsumerNotFound(
        f"{database.title} has no consumer {name!r:.80}, so a group of that name may be another "
        f"service's{f' ({suggestion(name, sorted(known))})' if known else ''}",
        fix="use the application that had it; if its database is gone, pass force=True",
    )


async def own_queues_of(
    sources: Sources, name: str, home: Database
) -> dict[tuple[str, str], list[QueueStatus]]:
    """Return the consumer's queues by broker and group, except those that another one reads."""
    if not await _may_have_group(sources, name, home):
        return {}
    postroom, queues = sources.postroom, {}
    introduce(postroom, [name])
    for broker_name, broker in postroom.brokers.items():
        for group in _groups(sources, name):
            if listed := await group_queues(broker, group):
                break  # beside a tenant's group, one with the plain name is another consumer's
        else:
            continue
        if reader := _other_reader(sources, broker_name, broker, group):
            sources.note("not_deleted", f"group {group} stays, because {reader} reads it")
        elif owns_queue(sources.receiver(broker_name, group)):
            queues[broker_name, group] = listed
        else:
            sources.note("not_deleted", f"what the `Source` of {name} names stays; tell its owner")
            queues[broker_name, group] = []  # it may still have dead letters of its own
    return queues


async def _may_have_group(sources: Sources, name: str, home: Database) -> bool:
    """Return False if a group of that name can only be another service's."""
    workers = [worker for worker in await home.store.workers() if worker.consumer == name]
    moves = moved_away(await past_moves(home.store), name, {}).values()
    if any(move.new == name for move in moves):
        return False  # it has taken its group to another database
    if declared := [consumer for consumer in sources.consumers if consumer.name == name]:
        return any(consumer.broker for consumer in declared)
    types = [*type_histories(workers), *(move.type for move in moves)]
    return not types or any(task_name(kind) is None for kind in types)


def _groups(sources: Sources, name: str) -> list[str]:
    outbox = sources.postroom.name
    return [name] if outbox is None else [f"{name}@{outbox}", name]


def owns_queue(consumer: Consumer | None) -> bool:
    """Return False if the consumer's `Source` names what another team may own."""
    return consumer is None or not consumer.source.other_than("exchanges", "start")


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
