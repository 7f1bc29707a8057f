"""Move the messages and ids of some types from one stopped consumer to another.

Each step can be repeated, and no message leaves one place before it is in the next:

1. Bind the new consumer, so that both groups get what is published from now on.
2. Store the old group's backlog in the old inbox, and pass the moving rows to the new one.
3. Store the new group's backlog. It repeats those messages, and has its own types.
4. Copy the ids. They have no type, so step 3 has to show which of them belong to those own types.
5. Unbind the old consumer, and repeat step 2 for what has reached it meanwhile.
6. If it has no type left, retire it, unless its group may have a message that the new one lacks.

Stored messages get the header `postroom-moved-from`. Ids are copied with their times, and include
those of other types unless an outbox row shows the type. Key versions are copied if the new
consumer has `versions`, unless the old one remains and the new one has versions of its own types.
The new consumer skips a broker's retained history, even where the ids are pruned. Schedules,
cancellations, gaps, losses and an operator's pause go along.

Old code that starts after a move binds its group again. If it has handled none of the types, a
second move stores the new group's backlog first, and changes no id or version of the new consumer.

If the code lacks the old consumer, its record tells its broker and source, and its other options
are taken from the new one. On SQS and Service Bus, the move gives up if a queue is never seen
empty. The counts in the result are those of the old consumer at the start.
"""

import json
from collections import Counter
from dataclasses import dataclass, replace
from functools import partial

from postroom.message import State
from postroom.operations.changes import move_steps
from postroom.operations.changes.consumer_change import (
    ConsumerChangeResult,
    Progress,
    require_stopped,
    stored_pages,
)
from postroom.operations.changes.drain import idle_queues
from postroom.operations.changes.execute import announce
from postroom.operations.changes.move_backlog import BacklogMove
from postroom.operations.changes.move_plan import MovePlan, unfinished_reason
from postroom.operations.changes.move_records import RecordMove
from postroom.operations.changes.retire import Retirement, own_queues_of
from postroom.operations.groups import queue_size
from postroom.operations.notices import counted
from postroom.store import inbox_route


@dataclass(frozen=True, slots=True)
class Move:
    """The `ConsumerPlan` of a move."""

    plan: MovePlan

    async def count(self) -> ConsumerChangeResult:
        """Return what it would take along."""
        plan, old, new = self.plan, self.plan.old, self.plan.new
        stored, left = Counter[str](), 0
        async for page in stored_pages(old.database, old.name, handled=new.consumer.keep_handled):
            for row in page:
                if plan.moves(row):
                    stored[row.state.value] += 1
                elif row.state is not State.SENT:
                    left += 1
        if plan.retires and left:
            text = (
                f"{old.name} keeps {counted(left, 'stored message')} that {new.name} has no "
                f"handler for; `postroom retire {old.name}` deletes them"
            )
            plan.sources.warn("not_retired", text)
        elif plan.remaining and not old.is_declared:
            text = f"{old.name} keeps {', '.join(sorted(plan.remaining))}"
            fix = "move what other consumers now have; then, if it is removed, `postroom retire` it"
            plan.sources.note("not_retired", f"{text}; {fix}")
        queues = await plan.queues(old) if plan.uses_broker or plan.empties_group else []
        keeps_group = bool(queues and old.broker and old.broker.features.count_lag)
        if plan.retires and not left and keeps_group:
            text = (
                f"the broker's counts cannot prove that group {old.consumer.group} is empty, so it "
                f"stays; a few minutes after the move, run `postroom retire {old.name}`"
            )
            plan.sources.warn("not_retired", text)
        ids, versions = await old.tables.count_ids(old.name) if plan.is_first else (0, 0)
        return ConsumerChangeResult(
            types=tuple(plan.types),
            stored=dict(stored),
            queued=sum(queue_size(queue) + queue.dead for queue in queues),
            ids=ids,
            versions=versions if plan.copies_versions else 0,
            retired=plan.retires and not left and not keeps_group,
            warnings=plan.sources.notices,
        )

    async def run(self, actor: str, progress: Progress) -> ConsumerChangeResult:
        """Run the steps, while a pause keeps a worker that starts from handling anything."""
        plan = self.plan
        backlog, records = BacklogMove(plan, progress), RecordMove(plan, progress)
        counts = await self.count()
        await self._record(move_steps.started)
        await self._pause(actor)
        if plan.uses_broker:
            await backlog.bind_new()
        if not (plan.is_repeat or plan.keeps_name):
            await backlog.store_dead_letters()
        if plan.uses_broker and plan.earlier_move_at is not None:
            # The new group has the older messages, because the old group was unbound for a while.
            await backlog.store_new()
        if plan.uses_broker:
            await backlog.store_old(is_last=False)
        await records.move_rows()
        if plan.uses_broker:
            await backlog.store_new()
        if plan.is_first:
            await records.copy_ids(counts.ids)
            await records.copy_versions(counts.versions)
        if not plan.is_repeat:
            await records.move_schedules(actor)
            await records.copy_gaps(actor)
            await records.move_losses()
        if plan.uses_broker or plan.empties_group:
            await backlog.empty_old()
            await records.move_rows()
        await self._audit(actor, records.moved)
        await self._record(move_steps.moved)
        is_retired = plan.retires and await self._retire_if_empty(actor, progress)
        await self._record(move_steps.finished)
        await self._resume(actor)
        announce(plan.sources, "move", records.moved)
        return replace(counts, retired=is_retired, warnings=plan.sources.notices)

    async def _pause(self, actor: str) -> None:
        plan, old, new = self.plan, self.plan.old, self.plan.new
        for side in (new, old):  # their workers go on waiting, and for this move's pause instead
            pause = await side.pause_of(inbox_route(side.name))
            if pause is not None and pause.cause == "missing_move":
                await side.database.store.resume(pause.route, actor=actor, reason="moving")
        earlier = await old.pause_of(inbox_route(old.name))
        if earlier and not earlier.is_for_move and not plan.is_repeat:
            await new.database.store.pause(
                inbox_route(new.name),
                actor=earlier.actor,
                reason=earlier.reason,
                cause=earlier.cause,
            )
            text = f"{old.name} was paused, so {new.name} is too, until `postroom resume`"
            plan.sources.warn("paused", text)
        for side in (new, old):
            await side.database.store.pause(
                inbox_route(side.name),
                actor=actor,
                reason=unfinished_reason(old.name, new.name),
                cause="unfinished_move",
            )
        for side in (new, old):  # one may have started since the first check
            await require_stopped(side.database, side.name)

    async def _record(self, step: move_steps.Step) -> None:
        """The new consumer's record comes first, so that the types are never in neither."""
        for side in (self.plan.new, self.plan.old):
            await side.database.store.change_consumer(side.name, partial(step, self.plan, side))

    async def _audit(self, actor: str, count: int) -> None:
        plan, old, new = self.plan, self.plan.old, self.plan.new
        fields = {"from": old.name, "to": new.name, "types": plan.types, "retires": plan.retires}
        periods = {name: old.periods.get(name) for name in plan.types}
        handlers = {name: period and period.handler for name, period in periods.items()}
        for database in dict.fromkeys((new.database, old.database)):
            place = {"is_source": database is old.database, "is_target": database is new.database}
            detail = json.dumps({**fields, "handlers": handlers, **place}, ensure_ascii=False)
            await database.store.record("move", actor=actor, detail=detail, count=count)

    async def _retire_if_empty(self, actor: str, progress: Progress) -> bool:
        plan, sources, old = self.plan, self.plan.sources, self.plan.old
        if not (await self.count()).retired:
            return False
        drained = [(old.consumer.broker or "", old.consumer.group)]
        has_group = old.broker and not plan.keeps_name
        queues = await own_queues_of(sources, drained if has_group else [], old.consumer.source)
        if any(queues.values()) and (left := await self._left_in_group()):
            text = (
                f"group {old.consumer.group} still has {counted(left, 'message')}, so it stays; "
                f"run this again, or delete them with `postroom retire {old.name} --force`"
            )
            sources.warn("not_retired", text)
            return False
        await Retirement(
            sources,
            old.name,
            old.database,
            queues,
            old.consumer.source,
            is_empty=plan.empties_group,
            keeps_name=plan.keeps_name,
        ).run(actor, progress)
        return True

    async def _left_in_group(self) -> int:
        """Count the old group's messages that the new group may lack."""
        plan, old = self.plan, self.plan.old
        queues = await idle_queues(old.broker, old.consumer.group) if old.broker else []
        # A group that is still bound has got later messages, but so has the new one.
        is_bound = not plan.empties_group and old.consumer.broker == plan.new.consumer.broker
        has_only_copies = is_bound and (plan.uses_broker or plan.is_resumed)
        return sum(queue.dead + (0 if has_only_copies else queue_size(queue)) for queue in queues)

    async def _resume(self, actor: str) -> None:
        for side in (self.plan.old, self.plan.new):
            pause = await side.pause_of(inbox_route(side.name))
            if pause is not None and pause.is_for_move:
                await side.database.store.resume(pause.route, actor=actor, reason="moved")
