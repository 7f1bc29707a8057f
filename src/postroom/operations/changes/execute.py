"""Step 3 of a change: apply it in batches, and record each in the audit log."""

import asyncio
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from postroom._internal.arguments import check_arguments
from postroom._internal.clock import nearest_moment
from postroom.desk.desk import Desk
from postroom.desk.running_rows import DISCARD_NOTICED_WITHIN, are_running, running_rows
from postroom.errors import InvalidOperation, StoreError
from postroom.events import DeskActed
from postroom.events.observers import Observers
from postroom.message import State
from postroom.operations.changes.model import Action
from postroom.operations.changes.order import batches
from postroom.operations.changes.refs import MessageRef, by_source, make_ref
from postroom.operations.dead.sources import BrokerSource, StoreSource
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import count_rows
from postroom.operations.sources import Database, Sources
from postroom.store import Query, consumer_of, inbox_route
from postroom.store.cancellations import clear_cancelled

_JUST_STARTED = (
    "the consumer is running: an attempt that began in the last few seconds, or in a frozen "
    "worker, is not listed and continues; `postroom cancel` stops an attempt"
)


def checked_actor(actor: str) -> str:
    """Return the name for the audit log, which must not be empty."""
    check_arguments(checked_actor, InvalidOperation, actor=actor)
    if not actor.strip():
        raise InvalidOperation("actor is empty", fix='name who makes the change, as in "web:alice"')
    return actor


def one_line(name: str, text: str) -> str:
    """Return the text without line breaks; raises InvalidOperation for a control character."""
    if not (line := " ".join(text.split())).isprintable():
        raise InvalidOperation(f"the {name} has a character that cannot be printed: {line!r:.80}")
    return line


def announce(sources: Sources, action: str, count: int) -> None:
    """Tell the observers of a change that no `Desk` has told them of."""
    if count:
        Observers(sources.postroom.observers).emit(DeskActed(action=action, count=count))


async def audit_broker_change(
    database: Database, action: str, *, actor: str, detail: str, count: int, noun: str
) -> list[Notice]:
    """Record a change of a broker; a failure is only a warning, because it cannot be undone."""
    try:
        await Desk(database.store, actor=actor).record(action, detail=detail, count=count)
    except StoreError as error:
        text = f"the {action} of {counted(count, noun)} was not audited: {error}"
        return [Notice(code="not_audited", message=text)]
    return []


@dataclass(slots=True)
class Executor:
    """Applies one action to selected messages, and counts them."""

    sources: Sources
    action: Action
    actor: str
    exact: bool = False
    """Skip a waiting message whose pin has changed. A message that is dead again always is."""
    on_batch: Callable[[], object] | None = None
    changed: int = field(default=0, init=False)
    attempted: int = field(default=0, init=False)

    async def run(self, refs: Sequence[MessageRef], size: int) -> None:
        """Change the messages in this order; a consumer's database that fails is left out."""
        for batch in batches(refs, size, keep_order=self.action == "replay"):
            for (source, _), part in by_source(batch).items():
                if isinstance(source, BrokerSource):
                    await self.change(part)
                elif not source.database.down:
                    with self.sources.tolerating(source.database):
                        await self.change(part)
        if any(notice.message == _JUST_STARTED for notice in self.sources.warnings):
            await asyncio.sleep(DISCARD_NOTICED_WITHIN)

    async def change(self, refs: Sequence[MessageRef]) -> int:
        """Change messages of one source and route, with one audit record; return how many."""
        if isinstance(source := refs[0].source, StoreSource):
            count = await self._change_rows(source, refs)
        else:
            count = await self._change_letters(source, refs)
        self.changed += count
        self.attempted += len(refs)
        if self.on_batch is not None:
            self.on_batch()
        return count

    async def _change_rows(self, source: StoreSource, refs: Sequence[MessageRef]) -> int:
        if not (refs := await self._without_running(source.database, refs)):
            return 0
        if not (refs := await self._discard_dead_hooks(source.database, refs)):
            return 0
        action, query = self.action, replace(source.query, route=refs[0].route)
        before = nearest_moment(max(ref.time or 0 for ref in refs) + 1)
        timed = all(ref.time is not None for ref in refs)
        if refs[0].state is State.DEAD:
            query = replace(query, settled_before=before) if timed else query
        elif self.exact:
            # No query can tell a waiting row from its next failure, so read them just before.
            rows = source.read([ref.id for ref in refs])
            current = {make_ref(source, row).pin(action) async for row in rows}
            if not (refs := [ref for ref in refs if ref.pin(action) in current]):
                return 0
            states = tuple(dict.fromkeys(ref.state for ref in refs))
            due_before = before if timed and action == "retry" else None
            query = replace(query, states=states, due_before=due_before)
        desk = self.sources.desk(source.database, self.actor)
        methods = {"replay": desk.replay, "retry": desk.replay, "release": desk.release}
        query = replace(query, ids=[ref.id for ref in refs])
        return await methods.get(action, desk.discard)(query, limit=len(refs))

    async def _discard_dead_hooks(
        self, database: Database, refs: Sequence[MessageRef]
    ) -> Sequence[MessageRef]:
        """Discard them before their calls are replayed; return the messages that may follow."""
        hook_ids = [hook_id for ref in refs for hook_id in ref.dead_hook_ids]
        if not hook_ids:
            return refs
        query = Query(states=(State.DEAD,), route=refs[0].route, ids=hook_ids)
        desk, count = self.sources.desk(database, self.actor), len(hook_ids)
        # Counted first, so that one changed hook does not cost the others theirs.
        are_unchanged = await count_rows(database.store, query) == count
        if are_unchanged and await desk.discard(query, limit=count) == count:
            return refs
        text = "calls were left out, because a dead on_failure hook has changed; repeat the replay"
        self.sources.warn("hook_changed", text)
        return [ref for ref in refs if not ref.dead_hook_ids]

    async def _without_running(
        self, database: Database, refs: Sequence[MessageRef]
    ) -> Sequence[MessageRef]:
        """Leave out the messages that have started since they were selected."""
        route = refs[0].route
        if refs[0].state is State.DEAD or consumer_of(route) is None:
            return refs
        query = Query(
            states=(State.READY, State.WAITING), route=route, ids={ref.id for ref in refs}
        )
        running = {row.message.id for row in await running_rows(database.store, query)}
        if running:
            self.sources.warn("running_skipped", f"left out: {are_running(running)}")
        refs = [ref for ref in refs if ref.id not in running]
        if any(ref.state is State.READY for ref in refs):
            workers = await database.store.workers()
            active = (worker for worker in workers if worker.is_alive or worker.running)
            if any(inbox_route(worker.consumer) == route for worker in active):
                self.sources.warn("in_flight", _JUST_STARTED)
        return refs

    async def _change_letters(self, source: BrokerSource, refs: Sequence[MessageRef]) -> int:
        broker, sources, replay = source.broker, self.sources, self.action == "replay"
        method = broker.replay_dead if replay else broker.discard_dead
        ids = [ref.id for ref in refs]
        if replay:
            await clear_cancelled(sources.inbox(source.consumer).store, source.consumer, ids)
        count = await method(source.group, [ref.position for ref in refs], limit=len(refs))
        if replay and count and (risk := broker.replay_order_risk(source.group)):
            sources.warn("replay_unlocked", risk)
        detail = {"broker": source.server, "consumer": source.consumer, "ids": ids}
        announce(sources, self.action, count)
        sources.warnings += await audit_broker_change(
            sources.main,
            self.action,
            actor=self.actor,
            detail=json.dumps(detail, ensure_ascii=False),
            count=count,
            noun="dead letter",
        )
        return count
