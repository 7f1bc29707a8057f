"""Plan a change of dead or waiting messages."""

from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass
from itertools import takewhile

from postroom.desk.running_rows import is_handed_over
from postroom.message import Message, State
from postroom.operations.changes.change import Plan
from postroom.operations.changes.execute import Executor
from postroom.operations.changes.forecast import Replayed
from postroom.operations.changes.guard import discard_warnings, replay_risk, replay_warnings
from postroom.operations.changes.hooks import warn_of_remaining_hooks
from postroom.operations.changes.model import Action
from postroom.operations.changes.order import MAX_BATCH, in_action_order, in_key_order
from postroom.operations.changes.pacing import ControlledReplay, ReplayControl
from postroom.operations.changes.refs import MessageRef, make_ref
from postroom.operations.changes.select import open_scan, replayable, select
from postroom.operations.dead.scan import MessageScan, Scope
from postroom.operations.dead.sources import BrokerSource, MessageSource, StoreSource
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import Selection, count_rows, query_of, with_spellings
from postroom.operations.sources import Sources
from postroom.policies.route import task_name

_SAMPLED_HEADS = 500


async def plan_unsent(
    sources: Sources,
    limit: int,
    *,
    action: Action,
    scope: Scope,
    control: ReplayControl | None = None,
    allow_duplicates: bool = False,
) -> UnsentPlan:
    """Select the messages, and add what an operator should know to the warnings."""
    scan = await open_scan(sources, action, scope)
    selected = await select(scan, action, limit, allow_duplicates=allow_duplicates)
    refs, pacer = selected.refs[:limit], None
    if action == "replay":
        sources.warnings += replay_warnings(refs, selected.other_causes)
    elif action == "discard":
        sources.warnings += discard_warnings(refs, sources.consumers)
        await warn_of_remaining_hooks(sources, refs)
    elif action == "retry":
        query = query_of(with_spellings(scan.scope.selection), State.DEAD)
        if dead := sum((await sources.each(lambda home: count_rows(home.store, query))).values()):
            message = f"a retry leaves out {counted(dead, 'dead message')}"
            sources.note("dead_skipped", message)
    elif action == "discard_waiting" and task_name(scan.scope.selection.type or ""):
        if scope.selection.consumer is None:
            sources.note(
                "ready_skipped", "ready calls are left out, unless their consumer is named"
            )
    elif action == "release" and not refs:
        sources.warnings.append(await _why_not_parked(sources, scope.selection))
    if control is not None:
        pacer = await ControlledReplay.prepare(sources, refs, control)
    # They replace letters that the broker cannot replay, which would otherwise use up a limit.
    spare = takewhile(lambda ref: isinstance(ref.source, BrokerSource), selected.refs[limit:])
    return UnsentPlan(sources, len(refs), action, scan, refs, list(spare), pacer)


async def _why_not_parked(sources: Sources, selection: Selection) -> Notice:
    query = query_of(selection, State.WAITING)
    waiting = await sources.each(lambda home: home.store.find(query, limit=_SAMPLED_HEADS))
    heads = (row for rows in waiting.values() for row in rows if row.blocks and row.message.key)
    if not all(map(is_handed_over, heads)):
        return Notice(
            code="head_waiting",
            message="the message that blocks the key is waiting for a retry",
            level="note",
        )
    return Notice(code="not_parked", message="no such key has a parked message", level="note")


@dataclass
class UnsentPlan(Plan):
    """A `Plan` for a list of messages."""

    action: Action
    scan: MessageScan
    refs: list[MessageRef]
    spare: list[MessageRef]
    pacer: ControlledReplay | None

    async def refresh(self) -> None:
        """Read dead rows again: one that has died again since must not be overtaken."""
        if self.action == "replay":
            current = [ref async for ref, _ in self._current()]
            self.refs = in_key_order(await replayable(self.sources, current))

    async def risk(self) -> str | None:
        """Return why a replay could repeat an effect."""
        return await replay_risk(self.sources, self.refs) if self.action == "replay" else None

    async def run(self, actor: str) -> int:
        """Change the messages, at the pace of the replay's control if it has one."""
        executor = Executor(self.sources, self.action, actor)
        if self.pacer is not None:
            self.progress = await self.pacer.run(self.refs, executor)
            return executor.changed
        await executor.run(in_action_order(self.action, self.refs), MAX_BATCH)
        spare = self.spare if self.action == "replay" and not self.sources.incomplete else []
        while more := spare[: len(self.refs) - executor.changed]:
            # A risk of the previewed messages was allowed; a new one was not.
            if await replay_risk(self.sources, more) and not await self.risk():
                break
            await executor.run(more, MAX_BATCH)
            spare = spare[len(more) :]
        return executor.changed

    async def replayed(self) -> AsyncIterator[Replayed]:
        """Yield the messages of a replay."""
        if self.action == "replay":
            async for ref, message in self._current():
                yield Replayed(ref.route, message, parked=ref.blocks)

    async def _current(self) -> AsyncIterator[tuple[MessageRef, Message]]:
        """Yield the selected messages that still match, as they are now."""
        wanted, index = Counter(map(_identity, self.refs)), 0
        async for source, dead in self.scan.read():
            ref = make_ref(source, dead, index := index + 1)
            if wanted[identity := _identity(ref)]:
                wanted[identity] -= 1
                yield ref, dead.message


def _identity(ref: MessageRef) -> tuple[MessageSource, str, str | int]:
    """A replay gives a row a new seq, and dead letters can share an id."""
    return ref.source, ref.route, ref.id if isinstance(ref.source, StoreSource) else ref.position
