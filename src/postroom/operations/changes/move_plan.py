"""Decide which types move from one consumer to another, and refuse a move that is not safe."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from postroom._internal.user_input import suggestion
from postroom.app.wiring import resources_of
from postroom.broker import ALL_TOPICS, Broker, HasDeadLetters, QueueStatus, with_defaults
from postroom.checks.takeovers import GUIDE, current_period, was_shared
from postroom.consumer import Consumer
from postroom.consumer.derived import deliveries_pass_stored, introduce_consumer, is_local
from postroom.consumer.receiving.groups import foreign_group, is_foreign
from postroom.consumer.records import declared_record, recorded_source
from postroom.consumer.skip_advice import total_skips
from postroom.consumer.topics import topics_of
from postroom.consumer.versions import ParkGaps
from postroom.errors import ConsumerNotFound, InvalidOperation, UnknownType
from postroom.ids import OptionalId, every_delivery
from postroom.message import Entry, Message, State
from postroom.operations.changes.consumer_change import require_stopped, stored_pages
from postroom.operations.changes.drain import group_queues
from postroom.operations.changes.retire import owns_queue, require_up
from postroom.operations.groups import queue_size
from postroom.operations.notices import counted
from postroom.operations.sources import Database, Sources
from postroom.policies.route import Routes, retyped, task_name, type_title
from postroom.store import Pause, Store, inbox_route, pauses_by_route
from postroom.store.consumers import (
    FOREVER,
    INBOX_PRECISION,
    NEVER,
    ConsumerRecord,
    MoveRecord,
    SubscriptionRecord,
    consumer_record,
    covers,
)
from postroom.store.moving import ConsumerTables
from postroom.store.workers import SkipCount, Worker


@dataclass(frozen=True, slots=True)
class Side:
    """One of the two consumers of a move."""

    consumer: Consumer
    """If the code no longer has it, what its record tells, and else the other one's options."""
    is_declared: bool
    database: Database
    broker: Broker | None
    """None unless the group is its own."""
    record: ConsumerRecord
    periods: Mapping[str, SubscriptionRecord]
    """The `handled_types` of that record."""
    workers: Sequence[Worker]
    tables: ConsumerTables

    @property
    def name(self) -> str:
        """The consumer's name."""
        return self.consumer.name

    @property
    def ignores_unknown(self) -> bool:
        """Whether it skips the types that it has no handler for."""
        return self.consumer.errors.get(UnknownType) == "ignore"

    @property
    def unbinding_keeps_messages(self) -> bool:
        """Whether its group can be emptied after it was unbound."""
        return self.broker is not None and self.broker.features.unbinding_keeps_messages

    async def pause_of(self, route: str) -> Pause | None:
        """Return a pause in its database."""
        return (await pauses_by_route(self.database.store)).get(route)

    @property
    def ignored(self) -> list[SkipCount]:
        """The counts of the messages that its workers have ignored, by type."""
        return [skip for skip in total_skips(self.workers) if skip.reason == "ignored"]

    @property
    def may_have_retried(self) -> bool:
        """False if its workers' records show that they left no retries to the broker."""
        return not self.workers or any(worker.delays_starts for worker in self.workers)

    async def queues(self) -> list[QueueStatus]:
        """Return the queues that its group has now."""
        return [] if self.broker is None else await group_queues(self.broker, self.consumer.group)


@dataclass(frozen=True, slots=True, kw_only=True)
class MovePlan:
    """Types are named as the old consumer names them."""

    sources: Sources
    old: Side
    new: Side
    types: Collection[str]
    remaining: Collection[str]
    """The types that the old consumer keeps."""
    gone: Mapping[str, MoveRecord]
    """Those of its earlier moves."""
    retires: bool
    is_repeat: bool
    """Whether the move has finished before, so that only stored messages can be left."""
    is_resumed: bool
    """Whether it was interrupted, so that neither consumer has handled anything since."""
    earlier_move_at: datetime | None
    """Set if this move repairs a mistaken start of old code: when the types last moved."""

    @property
    def keeps_name(self) -> bool:
        """Whether only the database changes, so that the group stays."""
        return self.old.name == self.new.name

    @property
    def keeps_own_versions(self) -> bool:
        """Whether the new consumer has versions of other types, which may use the same keys."""
        old, new = self.old, self.new
        return new.consumer.versions is not None and any(
            retyped(name, new.name, old.name) not in self.types and not period.until
            for name, period in new.periods.items()
        )

    @property
    def is_first(self) -> bool:
        """Whether the move neither repeats nor repairs an earlier one.

        Only then are ids and versions copied. After a move, the old consumer also records the
        messages that it ignores, which the new one may not have handled yet.
        """
        return not self.is_repeat and self.earlier_move_at is None

    @property
    def copies_versions(self) -> bool:
        """Versions have no type, so those of types that stay could hide the new consumer's own."""
        is_mixed = self.keeps_own_versions and not self.retires
        return self.new.consumer.versions is not None and self.is_first and not is_mixed

    @property
    def shares_group(self) -> bool:
        """Whether the new consumer reads the very queue or group that the old one has read."""
        source, former = self.new.consumer.source, self.old.consumer.source
        is_same = (source.queue, source.group) == (former.queue, former.group) != (None, None)
        return is_same or self.keeps_name

    @property
    def uses_broker(self) -> bool:
        """Whether backlogs pass from one group to the other."""
        return not (self.is_repeat or self.shares_group)

    @property
    def empties_group(self) -> bool:
        """Whether the old group is unbound from all topics and emptied, also in a repeat.

        Otherwise unbinding deletes, and the new group has all that is deleted with the old one.
        """
        is_own = owns_queue(self.old.consumer.source) and not self.shares_group
        return self.retires and is_own and self.old.unbinding_keeps_messages

    @property
    def count_lag(self) -> timedelta:
        """How old the counts of the two groups may be."""
        brokers = filter(None, (self.old.broker, self.new.broker) if self.uses_broker else ())
        return max((broker.features.count_lag for broker in brokers), default=timedelta(0))

    @property
    def ids_until(self) -> datetime:
        """Later ids do not count: the old consumer ran without the handlers, and only ignored."""
        if not self.is_first:
            return NEVER
        ends = (each and each.until for each in map(self.old.periods.get, self.types))
        return max(until + INBOX_PRECISION if until else FOREVER for until in ends)

    @property
    def is_local(self) -> bool:
        """Whether the producers write all moving types to the inbox, and publish none."""
        routes = self.new.consumer.routes or Routes()
        own = (routes.of_type(name) for name in self.types)
        return all(route is not None and not route.uses_broker for route in own)

    @property
    def topics(self) -> list[str]:
        """The topics of the types that move."""
        consumer, old = self.new.consumer, self.old.name
        moving = [retyped(name, old, consumer.name) for name in self.types]
        topics = [
            topic
            for entry in consumer.handlers.registrations
            if any(covers(entry.types, name) for name in moving)
            for topic in topics_of(entry, consumer.routes or Routes(), consumer.source)
            or consumer.source.topics
        ]
        return list(dict.fromkeys(consumer.handlers.matcher.prefix + topic for topic in topics))

    @property
    def unused_topics(self) -> list[str]:
        """Those that the old consumer is known not to need; a shared one has another name."""
        prefix = self.new.consumer.handlers.matcher.prefix
        source = self.old.consumer.source
        if source.queue and not source.exchanges:
            return []  # its owner has bound it
        if self.old.is_declared:
            return [topic for topic in self.topics if topic not in self.old.consumer.topics]
        return [topic for topic in self.topics if topic.removeprefix(prefix) in self.types]

    async def queues(self, side: Side) -> list[QueueStatus]:
        """Return a consumer's queues; Kafka also lists the topics that it has given up."""
        topics = {ALL_TOPICS, *self.topics, *side.consumer.topics}
        return [queue for queue in await side.queues() if queue.topic in topics]

    def at_new(self, message: Message) -> Message:
        """Return the message with the type and topic that it has at the new consumer."""
        old, new = self.old.name, self.new.name
        kind = retyped(message.type, old, new)
        if kind == message.type:
            return message
        return replace(message, type=kind, topic=retyped(message.topic, old, new))

    def moving_type(self, message: Message) -> str | None:
        """Return the type or pattern under which a message of either consumer moves, if it does."""
        handlers, moved = self.new.consumer.handlers, self.at_new(message)
        if handlers.find(moved) is None or self.stays(message):
            return None
        for kind in (moved.type, handlers.type_of(moved)):
            former = retyped(kind, self.new.name, self.old.name)
            if name := next((name for name in self.types if covers([name], former)), None):
                return name
        return None

    def moves(self, row: Entry) -> bool:
        """Return whether a stored message of the old consumer moves."""
        return not row.unreadable and self.moving_type(row.message) is not None

    def stays(self, message: Message) -> bool:
        """Return whether the old consumer keeps a handler for the message."""
        if self.old.is_declared:
            handlers = self.old.consumer.handlers
            return (
                handlers.find(message) is not None and handlers.type_of(message) not in self.types
            )
        return message.type in self.remaining


async def plan_move(
    sources: Sources, old_name: str, new_name: str, types: Collection[str], old_store: Store | None
) -> MovePlan:
    """Take the types that the old consumer had, the new one has, and the old one has given up."""
    old, new = await _sides(sources, old_name, new_name, old_store)
    is_resumed = await _is_resumed(old, new)
    if not old.record.moves and any(move.new == old_name != move.old for move in new.record.moves):
        raise InvalidOperation(
            f"{old_name} is not in {old.database.title}: a move has taken it to another database",
            fix="name that database with --from-store (`old_store`)",
        )
    departures = old.record.last_moves(arrivals=False)
    gone = {name: move for name, move in departures.items() if name not in old.periods}
    had = old.periods.keys()
    handled = {retyped(name, new_name, old_name) for name in new.consumer.handlers.names()}
    kept = _kept(old, new, types)
    possible = {name for name in had if covers(handled, name)}
    possible |= {name for name in handled if covers(had, name) and name not in gone}
    possible = {name for name in possible if not covers(kept, name)}
    done = {name: move for name, move in gone.items() if move.new == new_name}
    chosen = _chosen(types, handled, kept, old, new) - done.keys() if types else possible
    if not chosen and not done:
        raise _nothing_to_move(old, new, had)
    current = {name for name in had if not old.periods[name].until}
    remaining = set(old.consumer.handlers.names()) if old.is_declared else current - chosen
    if old_store is not None:
        remaining |= current - chosen  # this application's code does not show what stays there
    is_known = old.is_declared or had or any(move.retires for move in done.values())
    plan = MovePlan(
        sources=sources,
        old=old,
        new=new,
        types=sorted(chosen or done),
        remaining=remaining,
        gone=gone,
        retires=bool(is_known and not remaining),
        is_repeat=not chosen,
        is_resumed=is_resumed,
        earlier_move_at=await _earlier_move_at(old, new, chosen),
    )
    await _check(plan)
    return plan


async def _earlier_move_at(old: Side, new: Side, types: Collection[str]) -> datetime | None:
    """Return when the types last moved, if that move's ids and versions are still complete."""
    moves, pause = old.record.last_moves(arrivals=False), await old.pause_of(inbox_route(old.name))
    times = []
    for name in types:
        move, period = moves.get(name), old.periods.get(name)
        if move is None or move.new != new.name:
            return None
        if period is not None and (pause is None or pause.since > (period.started_at or NEVER)):
            return None  # the old code may have handled the type
        times.append(move.moved_at or NEVER)
    moved_at = min(times, default=None)
    if moved_at is None or new.record.retired_at or (new.record.since or NEVER) > moved_at:
        return None  # a retirement has deleted the ids of the earlier move
    has_ignored = any(covers(types, skip.type) and skip.last_at > moved_at for skip in new.ignored)
    return None if has_ignored else moved_at


def unfinished_reason(old: str, new: str) -> str:
    """Return the reason of the pauses that keep workers from starting during a move."""
    return f"a move has not finished; run `postroom move {old} {new}` again"


async def _is_resumed(old: Side, new: Side) -> bool:
    """Return whether this move was interrupted; refuse it if another one was."""
    is_resumed = False
    for side in (old, new):
        for move in side.record.moves[-1:]:
            # Without the pause, an operator has given that move up.
            if move.finished_at or not await side.pause_of(inbox_route(side.name)):
                continue
            if (move.old, move.new) != (old.name, new.name):
                problem = f"consumer {side.name}: {unfinished_reason(move.old, move.new)}"
                raise InvalidOperation(problem, fix="finish that move first, even to undo it")
            is_resumed = True
    return is_resumed


def _kept(old: Side, new: Side, types: Collection[str]) -> set[str]:
    """Return the old consumer's types, except those with an empty handler for a moved function."""
    kept = set()
    new_handlers = new.consumer.handlers.names()
    for name, handler in old.consumer.handlers.names().items() if old.is_declared else ():
        former = old.periods[name].handler if name in old.periods else handler
        if former == handler or not (name in types or new_handlers.get(name) == former):
            kept.add(name)
    return kept


async def _sides(
    sources: Sources, old_name: str, new_name: str, old_store: Store | None
) -> tuple[Side, Side]:
    postroom = sources.postroom
    declared = {consumer.name: consumer for consumer in reversed(sources.consumers)}
    old_home = sources.inbox(old_name)
    has_own_database = old_store is not None and not old_home.is_reached_by(old_store)
    if not old_name or (old_name == new_name and not has_own_database):
        raise InvalidOperation(
            "a move needs the names of two different consumers",
            fix="if only its database changes, name the former one with --from-store (`old_store`)",
        )
    if new_name not in declared:
        hint = f" ({suggestion(new_name, sorted(declared))})" if declared else ""
        raise ConsumerNotFound(
            f"the application has no consumer {new_name!r:.80}{hint}",
            fix="use the new code, and pass `consumers` if it is in another application",
        )
    require_up(sources)
    new = declared[new_name]
    if old_store is not None and has_own_database:
        await resources_of(postroom).open_store(old_store, wait=False)
        old_home = Database(old_store, old_name)
    record = await consumer_record(old_home.store, old_name)
    old = declared.get(old_name) or _undeclared(record, new)
    is_old_declared = old_name in declared and old_name != new_name
    sides = []
    for consumer, is_declared, home, has_group in (
        (old, is_old_declared, old_home, record.owns_group),
        (new, True, sources.inbox(new_name), True),
    ):
        store, name = home.store, consumer.name
        own = await consumer_record(store, name)
        workers = [worker for worker in await store.workers() if worker.consumer == name]
        broker = resources_of(postroom).broker_for(consumer) if has_group else None
        if broker is not None:
            with_defaults(broker).know([consumer.group])
        periods, tables = own.handled_types(), store.consumer_tables()
        sides.append(Side(consumer, is_declared, home, broker, own, periods, workers, tables))
    return sides[0], sides[1]


def _undeclared(record: ConsumerRecord, new: Consumer) -> Consumer:
    """Return the new consumer's options with the old one's name, broker and source."""
    old = replace(new, name=record.name)
    if record.location is None:
        if record.owns_group and (new.source.queue or new.source.group):
            raise InvalidOperation(
                f"{record.name} has not started since the upgrade, so its group is unknown",
                fix="keep it in the code for the move, with its options and without the handlers",
            )
        if not is_local(new):
            return old
    if record.broker is None:
        return replace(old, broker=None, mode="direct")
    tenant = None if record.group == record.name else new.tenant
    return replace(old, broker=record.broker, source=recorded_source(record), tenant=tenant)


def _chosen(
    types: Collection[str], handled: Collection[str], kept: Collection[str], old: Side, new: Side
) -> set[str]:
    """Return the types that the operator has named; a task may be named without its prefix."""
    by_title = {type_title(name): name for name in handled}
    chosen = {by_title.get(name, name) for name in types}
    for name in sorted(chosen):
        if not covers(handled, name):
            problem = f"consumer {new.name} has no handler for {name!r:.80}"
            raise InvalidOperation(problem, fix=suggestion(name, sorted(by_title)))
        if covers(kept, name):
            problem = f"consumer {old.name} still has a handler for {name}"
            raise InvalidOperation(problem, fix="run this with the code in which it has moved")
    return chosen


def _nothing_to_move(old: Side, new: Side, had: Collection[str]) -> Exception:
    if not had:
        return ConsumerNotFound(
            f"{old.database.title} has no record of a handler of {old.name!r:.80}",
            fix="check the name, pass `old_store` if it has another database, or name the `types`",
        )
    names = ", ".join(sorted(map(type_title, had)))
    return InvalidOperation(
        f"no handler has moved from {old.name} to {new.name}",
        fix=f"run this with the new code, in which {new.name} has a handler that {old.name} no "
        f"longer has; its workers had {names}",
    )


async def _check(plan: MovePlan) -> None:
    old, new = plan.old, plan.new
    if plan.keeps_name and not plan.retires:
        raise InvalidOperation(
            f"{old.name} would be in two databases with one group, because its workers also had "
            + ", ".join(sorted(plan.remaining)),
            fix="give the new consumer another name",
        )
    for side in (old, new):
        queues = []
        if side.broker is not None and (plan.uses_broker or plan.empties_group):
            introduce_consumer(side.consumer, side.broker)
        if side.broker is not None and plan.uses_broker:
            queues = await plan.queues(side)
            await _check_broker(plan, side, queues)
        # A killed move's own subscription may still be listed; the drain waits until it has ended.
        await require_stopped(side.database, side.name, () if plan.is_resumed else queues)
    if plan.uses_broker and await is_foreign(new.consumer, new.broker):
        refused = foreign_group(new.consumer)
        raise InvalidOperation(f"consumer {new.name}: {refused.problem}", fix=refused.fix)
    is_elsewhere = old.record.location != declared_record(old.consumer, old.broker).location
    needs_group = old.broker and is_elsewhere and not (old.is_declared or plan.is_local)
    if needs_group and plan.is_first and not plan.is_resumed and not await old.queues():
        raise InvalidOperation(
            f"{old.name} has no group in the broker, so its backlog cannot be found",
            fix="use its former broker's URL; if it had a `Source` or no broker, keep it in the "
            "code for the move, with those options and without the handlers",
        )
    if not plan.is_repeat:
        _check_topics(plan)
        _check_local_routes(plan)
        _warn_of_versions(plan)
    if plan.is_first:
        _warn_of_ignored(plan)
        await _check_shared(plan)


async def _check_broker(plan: MovePlan, side: Side, queues: Sequence[QueueStatus]) -> None:
    consumer = side.consumer
    if deliveries_pass_stored(consumer) and (side is plan.new or not plan.retires):
        raise InvalidOperation(
            f"consumer {side.name} has mode='broker', so new deliveries would overtake the "
            "messages that a move stores",
            fix="give it on_failover='pause', at least for this deployment",
        )
    if consumer.ids is every_delivery or isinstance(consumer.ids, OptionalId):
        raise InvalidOperation(
            f"consumer {side.name} handles messages without an id, so it cannot recognize a second "
            "copy",
            fix="keep the old queue or group with a `Source`, or drain and retire it",
        )
    may_retry = consumer.mode == "broker" if side.is_declared else side.may_have_retried
    if any(queue.delayed or (queue.delayed is None and may_retry) for queue in queues):
        fix = "first run the old workers until those retries have ended"
        if not side.is_declared:
            fix += "; if it never had mode='broker', keep it in the code for the move, without "
            fix += "handlers"
        raise InvalidOperation(
            f"messages of {side.name} may wait for a retry in the broker, and cannot be taken",
            fix=fix,
        )
    if not isinstance(side.broker, HasDeadLetters) and (
        dead := sum(queue.dead for queue in queues)
    ):
        raise InvalidOperation(
            f"group {consumer.group} has {counted(dead, 'dead letter')} that cannot be taken",
            fix="first replay or delete them with the broker's tools",
        )


def _check_topics(plan: MovePlan) -> None:
    """On a shared topic, a type without a handler would block its keys."""
    old, new = plan.old, plan.new
    if (queue := old.consumer.source.queue) and plan.uses_broker:
        text = f"what reaches the queue {queue} after the move does not get to {new.name}"
        plan.sources.warn("still_subscribed", f"{text}; first have its owner send the types there")
    shared = [topic for topic in plan.topics if topic not in plan.unused_topics]
    if plan.retires or not shared or None in (old.broker, new.broker) or plan.is_local:
        return
    fix = 'set errors={UnknownType: "ignore"}'
    if not old.is_declared:
        text = f"{old.name} may still receive the moved types on {', '.join(shared)}: {fix} there"
        plan.sources.warn("still_subscribed", f"{text}, or run `postroom topology --prune`")
        return
    is_split = any(topic in old.consumer.topics for topic in shared)
    _require_handlers(old, plan.types, ", ".join(shared))
    _require_handlers(new, plan.remaining if is_split else (), ", ".join(shared))


def _check_local_routes(plan: MovePlan) -> None:
    """A local route writes each of its types to all of its consumers."""
    routes = plan.new.consumer.routes or Routes()
    for side, types in ((plan.old, plan.types), (plan.new, plan.remaining)):
        for name in types if side.is_declared else ():
            route = routes.of_type(name)
            if route is not None and task_name(name) is None and side.name in route.consumers:
                _require_handlers(side, [name], f"route {route.name}")


def _require_handlers(side: Side, types: Collection[str], place: str) -> None:
    handled = side.consumer.handlers.names()
    if not (side.ignores_unknown or all(covers(handled, name) for name in types)):
        raise InvalidOperation(
            f"consumer {side.name} would receive types that it has no handler for, on {place}",
            fix='set errors={UnknownType: "ignore"}',
        )


def _warn_of_versions(plan: MovePlan) -> None:
    old, new = plan.old, plan.new
    if plan.retires:
        return
    if any(isinstance(side.consumer.versions, ParkGaps) for side in (old, new)):
        text = (
            "if the moved types share their versions with types that stay, `ParkGaps` waits for "
            "versions that never arrive; use `IgnoreStale`, or one topic that both consumers read"
        )
        plan.sources.warn("version_gaps", text)
    if plan.keeps_own_versions:
        text = (
            f"the key versions stay with {old.name}, because they have no type and {new.name} has "
            "its own; a stale message of a moved type can take effect once"
        )
        plan.sources.warn("versions_not_moved", text)


def _warn_of_ignored(plan: MovePlan) -> None:
    """The old consumer may have run without the handlers, and skipped its backlog."""
    old = plan.old
    skips = old.ignored
    given_up = [name for name in plan.types if name in old.periods and old.periods[name].until]
    if ignored := sum(skip.count for skip in skips if covers(given_up, skip.type)):
        text = (
            f"{old.name} has run without the handlers, and has ignored "
            f"{counted(ignored, 'message')} that {plan.new.name} may never get; before you start "
            f"the workers, run `postroom reconcile --from {plan.new.name} --repair "
            "--include-in-flight` with each producer's application"
        )
        if plan.new.ignores_unknown and plan.new.periods:
            text += (
                f". If {plan.new.name} has ignored them too, that finds only those whose outbox "
                "is in this application's or these consumers' databases"
            )
        plan.sources.warn("messages_ignored", text)


async def _check_shared(plan: MovePlan) -> None:
    """Two inboxes, or two sets of versions, can be joined only at the same position."""
    old, new = plan.old, plan.new
    shared = {
        name
        for name in plan.types
        if (period := old.periods.get(name) or current_period(old.record, name))
        and was_shared(period, old.workers, current_period(new.record, name))
    }
    # The new consumer's versions would make older messages stale, and after a split each consumer
    # would wait for the versions in the other's backlog.
    splits_gaps = not plan.retires and any(
        isinstance(side.consumer.versions, ParkGaps) for side in (old, new)
    )
    shares_versions = plan.keeps_own_versions or splits_gaps
    if not (shared or shares_versions):
        return
    backlog = await _queued(plan)
    for side in (old, new):
        async for page in stored_pages(side.database, side.name, handled=False):
            backlog += sum(
                plan.moving_type(row.message) in shared or (shares_versions and _has_position(row))
                for row in page
            )
    if not backlog and plan.count_lag:
        await asyncio.sleep(plan.count_lag.total_seconds())
        backlog = await _queued(plan)
    if backlog:
        cause = "both have versions"
        if shared:
            cause = f"both have handled {', '.join(sorted(shared))}"
        raise InvalidOperation(
            f"{old.name} and {new.name} must have no unfinished message, because {cause}; they "
            f"have {backlog}",
            fix="pause the producers' route, let the old workers finish, replay or discard dead "
            f"letters of that type, and stop them again (see {GUIDE})",
        )


async def _queued(plan: MovePlan) -> int:
    sides = (plan.old, plan.new) if plan.uses_broker else ()
    return sum([queue_size(queue) for side in sides for queue in await plan.queues(side)])


def _has_position(row: Entry) -> bool:
    """Return whether the other consumer's versions could overtake a stored message."""
    return row.message.version is not None or row.state not in (State.DEAD, State.SCHEDULED)
