"""What the steps of a move change in the record of each of its two consumers."""

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime

from postroom.consumer.records import declared_record, with_bindings, with_group
from postroom.operations.changes.move_plan import MovePlan, Side
from postroom.policies.route import retyped
from postroom.store.consumers import NEVER, ConsumerRecord, MoveRecord, SubscriptionRecord, covers

type Step = Callable[[MovePlan, Side, ConsumerRecord, datetime], ConsumerRecord]


def started(plan: MovePlan, side: Side, record: ConsumerRecord, now: datetime) -> ConsumerRecord:
    """Add the move, unless it is resumed, and give the new consumer its group."""
    if side is plan.new and not record.owns_group:
        declared = declared_record(side.consumer, side.broker)
        record = with_group(replace(declared, owns_group=side.broker is not None), record, now)
    if plan.is_resumed and record.moves and not record.moves[-1].finished_at:
        return record
    is_arrival = side is plan.new
    move = MoveRecord(old=plan.old.name, new=plan.new.name, is_arrival=is_arrival, started_at=now)
    return replace(record, moves=(*record.moves, move))


def moved(plan: MovePlan, side: Side, record: ConsumerRecord, now: datetime) -> ConsumerRecord:
    """Pass the subscriptions on."""
    old = plan.old
    handlers = {name: move.types[name] for name, move in plan.gone.items()}
    handlers |= {name: period.handler for name, period in old.periods.items()}
    types = {retyped(name, old.name, side.name): handlers.get(name) for name in plan.types}
    *earlier, move = record.moves
    move = replace(move, types={**move.types, **types}, retires=plan.retires, moved_at=now)
    record = replace(record, moves=(*earlier, move))
    if side is old:
        kept = tuple(period for period in record.subscriptions if period.type not in types)
        return replace(
            record, subscriptions=kept, owns_group=record.owns_group and not plan.keeps_name
        )
    if plan.is_repeat:
        return record

    def received(period: SubscriptionRecord) -> SubscriptionRecord:
        if period.until or not any(covers([period.type], name) for name in types):
            return period
        former = retyped(period.type, side.name, old.name)
        starts = [each.since for each in old.record.subscriptions if each.type == former]
        if former in plan.types and not starts:
            starts = [None]
        since = min([period.since, *starts], key=lambda at: at or NEVER)
        return replace(period, since=since, started_at=period.started_at or now)

    record = with_bindings(declared_record(side.consumer, side.broker), record, now)
    return replace(record, subscriptions=tuple(map(received, record.subscriptions)))


def finished(_plan: MovePlan, _side: Side, record: ConsumerRecord, now: datetime) -> ConsumerRecord:
    """End the move."""
    return replace(record, moves=(*record.moves[:-1], replace(record.moves[-1], finished_at=now)))
