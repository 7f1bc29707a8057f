"""Relate the calls of tasks to their `on_failure` hooks, for a replay or an erasure."""

from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from dataclasses import replace

from postroom.consumer.failure_hooks import (
    CALL_KEY,
    call_id_of,
    hook_type_of,
    is_hook_type,
)
from postroom.consumer.task_rules import ERROR
from postroom.message import Entry, State
from postroom.operations.changes.refs import HookState, MessageRef
from postroom.operations.dead.sources import StoreSource
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import scan_rows
from postroom.operations.sources import Database, Sources
from postroom.policies.route import task_name, type_title
from postroom.store import Query, Store, consumer_of
from postroom.store.erasing import KeyRow
from postroom.store.waits import queued_hook_id

_UNSENT = tuple(state for state in State if state is not State.SENT)
_PAGE = 200


async def with_hook_states(sources: Sources, refs: Sequence[MessageRef]) -> list[MessageRef]:
    """Set `hook_state` on calls and hooks, and leave out each hook whose call is among them."""
    changed: dict[MessageRef, MessageRef] = {}
    for (database, _, message_type), group in _by_task(refs).items():
        if is_hook_type(message_type):
            changed |= await _of_hooks(database, group)
        else:
            changed |= await _of_calls(sources, database, group)
    dropped = {(ref.route, hook_id) for ref in changed.values() for hook_id in ref.dead_hook_ids}
    return [changed.get(ref, ref) for ref in refs if (ref.route, ref.id) not in dropped]


async def warn_of_remaining_hooks(sources: Sources, refs: Sequence[MessageRef]) -> None:
    """A discard leaves a call's hook, which has its arguments, and may still be needed."""
    discarded = {ref.id for ref in refs}
    hook_ids = [
        row.message.id
        for (database, _, message_type), calls in _by_task(refs).items()
        if not is_hook_type(message_type)
        async for row in _unsent_hooks(database, calls[0])
        if call_id_of(row.message) in discarded and row.message.id not in discarded
    ]
    if hook_ids:
        text = (
            f"this leaves {counted(len(hook_ids), 'on_failure hook')} with the same arguments "
            f"(first: {hook_ids[0][:100]}), which have not taken effect: replay the dead ones, or "
            "discard them too to delete the data"
        )
        sources.warn("hook_left", text)


def _by_task(refs: Sequence[MessageRef]) -> dict[tuple[Database, str, str], list[MessageRef]]:
    """Group the calls and hooks by their database, route and type."""
    groups = defaultdict(list)
    for ref in refs:
        if isinstance(ref.source, StoreSource) and consumer_of(ref.route) and task_name(ref.type):
            groups[ref.source.database, ref.route, ref.type].append(ref)
    return groups


def _unsent_hooks(database: Database, call: MessageRef) -> AsyncIterator[Entry]:
    """Return the hooks of all calls of this task."""
    query = Query(states=_UNSENT, route=call.route, type=hook_type_of(call.type))
    return scan_rows(database.store, query)


async def _of_calls(
    sources: Sources, database: Database, calls: Sequence[MessageRef]
) -> dict[MessageRef, MessageRef]:
    """Look up the hooks of one task's calls, with one scan for all of them."""
    dead: dict[str | None, list[str]] = defaultdict(list)
    unfinished = set()
    async for row in _unsent_hooks(database, calls[0]):
        if row.state is State.DEAD:
            dead[call_id_of(row.message)].append(row.message.id)
        else:
            unfinished.add(call_id_of(row.message))
    has_hook: bool | None = True
    if not (dead or unfinished) and any(call.hook_id is None for call in calls):
        has_hook = await _has_hook(sources, database, calls[0])

    def state_of(call: MessageRef) -> HookState | None:
        dead_ids = dead.get(call.id, ())
        if call.id in unfinished:
            return "queued"
        if call.hook_id is not None:
            return "dead" if call.hook_id in dead_ids else "queued"
        if dead_ids:
            return "dead"
        if has_hook is None:
            return "unknown"
        return "presumed" if has_hook else None

    return {
        call: replace(call, hook_state=state_of(call), dead_hook_ids=tuple(dead.get(call.id, ())))
        for call in calls
    }


async def _has_hook(sources: Sources, database: Database, call: MessageRef) -> bool | None:
    """Ask the application, the workers' records and the kept rows; None if none of them tells."""
    hook_type = hook_type_of(call.type)
    types = {name for consumer in sources.consumers for name in consumer.handlers.tasks}
    for worker in await database.store.workers():
        types.update(stats.type for stats in worker.handlers)
    if call.type in types:
        return hook_type in types
    is_kept = await database.store.find(Query(route=call.route, type=hook_type), limit=1)
    return True if is_kept else None


async def _of_hooks(
    database: Database, hooks: Sequence[MessageRef]
) -> dict[MessageRef, MessageRef]:
    """Look up the calls of dead hooks."""
    query = Query(route=hooks[0].route, ids=[hook.call_id or "" for hook in hooks])
    states = {row.message.id: row.state async for row in scan_rows(database.store, query)}
    changed = {}
    for hook in hooks:
        state = states.get(hook.call_id or "")
        if state is not State.DEAD:
            changed[hook] = replace(hook, hook_state="call_replayed" if state else "call_gone")
    return changed


_RISKS: dict[HookState, str] = {
    "queued": "the on_failure hook has run, or is about to, for {calls}: a replay does not undo "
    "or stop it, so both would take effect",
    "presumed": "the on_failure hook has probably run for {calls}: a replay does not undo it, so "
    "both would take effect",
    "call_replayed": "the call was replayed for {hooks}: both would take effect",
}
_WARNINGS: dict[HookState, tuple[str, str]] = {
    "dead": (
        "hook_dropped",
        "the on_failure hook is dead too for {calls}: the replay discards that hook",
    ),
    "unknown": (
        "hook_unknown",
        (
            "the dead letter does not record whether an on_failure hook has run, which a replay "
            "does not undo: name the application (--app) to check {calls}"
        ),
    ),
    "call_gone": (
        "call_gone",
        "the call is gone for {hooks}: if it was replayed and not discarded, both take effect",
    ),
}


def hook_risks(refs: Sequence[MessageRef]) -> Iterator[str]:
    """Yield why a replay would let both a call and its hook take effect."""
    for state, template in _RISKS.items():
        if text := _describe(refs, state, template):
            yield text


def without_hook_risks(sources: Sources, refs: list[MessageRef]) -> list[MessageRef]:
    """Leave out what a hook makes unsafe, unless that is everything, which the guard refuses."""
    safe = [ref for ref in refs if ref.hook_state not in _RISKS]
    for risk in hook_risks(refs) if safe else ():
        sources.warn("hook_skipped", f"left out, because {risk}")
    return safe or refs


def hook_warnings(refs: Sequence[MessageRef]) -> Iterator[Notice]:
    """Warn of the hooks that a replay discards, and of what could not be checked."""
    for state, (code, template) in _WARNINGS.items():
        if text := _describe(refs, state, template):
            yield Notice(code=code, message=text)


def _describe(refs: Sequence[MessageRef], state: HookState, template: str) -> str | None:
    matches = [ref for ref in refs if ref.hook_state == state]
    if not matches:
        return None
    first = f" (first: {type_title(matches[0].type)} {matches[0].id[:100]})"
    return template.format(
        calls=counted(len(matches), "call") + first,
        hooks=counted(len(matches), "on_failure hook") + first,
    )


async def hooks_of_key(store: Store, key: str, call_ids: Collection[str]) -> list[KeyRow]:
    """Return the hooks of a key's calls; a stored hook may name only its call."""
    return [
        KeyRow(row.route, row.message.id, row.state)
        async for row in _all_hooks(store)
        if row.message.headers.get(CALL_KEY) == key or call_id_of(row.message) in call_ids
    ]


async def queued_hook_ids(store: Store, rows: Sequence[KeyRow]) -> set[str]:
    """Return the hooks that the dead calls among these rows name, also finished ones."""
    ids = [row.id for row in rows if row.state is State.DEAD and consumer_of(row.route)]
    if not ids:
        return set()
    hook_ids = [queued_hook_id(row) async for row in scan_rows(store, Query(ids=ids))]
    return set(filter(None, hook_ids))


async def _all_hooks(store: Store) -> AsyncIterator[Entry]:
    # The stores search the headers' JSON, which includes their names.
    before = None
    while page := await store.search_range(
        Query(), limit=_PAGE, before_seq=before, header_text=ERROR
    ):
        for row in page:
            if is_hook_type(row.message.type):
                yield row
        before = page[-1].seq
