"""Step 1 of a change: select its messages, by a scope or a token, and put them in order."""

from collections.abc import Container, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple

from postroom.app.wiring import resources_of
from postroom.broker import HasDeadLetters
from postroom.errors import InvalidOperation
from postroom.message import State
from postroom.operations.changes.guard import require_filter
from postroom.operations.changes.hooks import with_hook_states, without_hook_risks
from postroom.operations.changes.model import Action
from postroom.operations.changes.order import in_key_order
from postroom.operations.changes.refs import MessageRef, Pin, by_source, make_ref
from postroom.operations.changes.token import Token
from postroom.operations.dead.causes import cause_id
from postroom.operations.dead.scan import MessageScan, Scope
from postroom.operations.dead.sources import BrokerSource, MessageSource, StoreSource
from postroom.operations.groups import consumer_of_group, is_own_group
from postroom.operations.notices import counted
from postroom.operations.selection import ALL
from postroom.operations.sources import Sources
from postroom.policies.route import task_name
from postroom.store import Query

STATES: Mapping[Action, Sequence[State]] = {
    "replay": (State.DEAD,),
    "discard": (State.DEAD,),
    "release": (State.DEAD,),
    "retry": (State.WAITING,),
    "discard_waiting": (State.WAITING, State.HELD, State.SCHEDULED, State.READY),
}


class Selected(NamedTuple):
    """The matches of a scan."""

    refs: list[MessageRef]
    """Oldest first, and those of each key in their order; there may be more than the limit."""
    total: int
    other_causes: dict[MessageRef, str]
    """The dead messages with a key that a filter left out, each with the id of its cause."""


async def open_scan(sources: Sources, action: Action, scope: Scope) -> MessageScan:
    """Return the scan for the messages that this action can take."""
    if scope.causes and State.DEAD not in STATES[action]:
        raise InvalidOperation(f"causes select dead messages, which {action} does not take")
    if action == "discard_waiting" and scope.picks is None:
        require_filter(scope.selection)
    scope = replace(scope, states=STATES[action], parked=action == "release")
    return await MessageScan(sources, scope).open()


async def select(
    scan: MessageScan, action: Action, limit: int, *, allow_duplicates: bool = False
) -> Selected:
    """Read the matches; dead ones are all read, for their causes and the order of their keys."""
    causes, dead = scan.scope.causes, State.DEAD in scan.scope.states
    refs: list[MessageRef] = []
    others: dict[MessageRef, str] = {}
    seen = set()
    async for source, message in scan.read(ALL if dead else limit):
        ref = make_ref(source, message, len(refs) + len(others))
        seen.add(cause := cause_id(ref.route, scan.cause(message)) if causes else "")
        if not causes or cause in causes:
            refs.append(ref)
        elif ref.key is not None:
            others[ref] = cause
    scan.require_causes(seen)
    if action == "replay":
        matched = {(ref.route, ref.id) for ref in (*refs, *others)}
        has_ids = scan.scope.picks or scan.scope.selection.ids
        refs = await replayable(scan.sources, refs if has_ids else _not_cancelled(scan, refs))
        if not (allow_duplicates or has_ids):
            refs = without_hook_risks(scan.sources, refs)
        others |= await _filtered_out(scan, refs, matched)
    if dead:
        return Selected(in_key_order(refs), len(refs), others)
    return Selected(sorted(refs, key=lambda ref: (ref.since, ref.index)), scan.total, others)


def _not_cancelled(scan: MessageScan, refs: Sequence[MessageRef]) -> list[MessageRef]:
    if ids := [ref.id for ref in refs if ref.wait_reason == "cancelled"]:
        text = f"left out {counted(len(ids), 'cancelled message')} (first: {ids[0][:100]})"
        scan.sources.warn("cancelled_skipped", f"{text}; to run one after all, replay it by its id")
    return [ref for ref in refs if ref.wait_reason != "cancelled"]


async def _filtered_out(
    scan: MessageScan, refs: Sequence[MessageRef], matched: Container[tuple[str, str]]
) -> dict[MessageRef, str]:
    """Return the dead rows of the same keys that have another type or time, with their causes."""
    selection = scan.scope.selection
    others: dict[MessageRef, str] = {}
    if not (selection.type or selection.since or selection.until):
        return others
    keyed = (ref for ref in refs if ref.key is not None)
    for (source, route), selected in by_source(keyed).items():
        if not isinstance(source, StoreSource):
            continue
        keys = {ref.key for ref in selected}
        only_key = selected[0].key if len(keys) == 1 else None
        query = Query(states=[State.DEAD], route=route, key=only_key)
        async for dead in StoreSource(source.database, query).read():
            if dead.message.key in keys and (route, dead.message.id) not in matched:
                others[make_ref(source, dead)] = cause_id(route, scan.cause(dead))
    return others


async def select_pinned(sources: Sources, token: Token) -> list[MessageRef]:
    """Return the token's messages that are still as they were previewed."""
    current: dict[Pin, list[MessageRef]] = {}  # duplicates in RabbitMQ share a pin
    index = 0
    for pins in token.by_location().values():
        source = pinned_source(sources, token.action, pins)
        with sources.tolerating(source.server):
            async for message in source.read():
                ref = make_ref(source, message, index := index + 1)
                current.setdefault(ref.pin(token.action), []).append(ref)
    keys = {(pin.location, pin.id): refs[0].key for pin, refs in current.items()}
    unchanged: list[MessageRef] = []
    stopped: set[tuple[str, str]] = set()
    for pin in token.pins:
        route, key = pin.location.route, keys.get((pin.location, pin.id))
        if current.get(pin):
            if (route, key) not in stopped:
                unchanged.append(current[pin].pop(0))
        elif key is not None and token.action == "replay":
            stopped.add((route, key))  # it is dead again, and must not be overtaken
    return await replayable(sources, unchanged) if token.action == "replay" else unchanged


async def replayable(sources: Sources, refs: Sequence[MessageRef]) -> list[MessageRef]:
    """Leave out the expired calls, which would only run their hooks again; add the hook states."""
    expiries = {ref: ref.expires_at for ref in refs if ref.expires_at is not None}
    now = datetime.now(UTC)
    if expiries and not sources.main.down:
        now = await sources.main.store.now()
    expired = [ref for ref, expiry in expiries.items() if expiry <= now]
    calls = {ref for ref in expired if task_name(ref.type)}
    if calls:
        text = f"left out {counted(len(calls), 'expired call')}; defer new ones, and discard these"
        sources.warn("expired", text)
    if others := len(expired) - len(calls):
        text = f"{counted(others, 'expired message')} will be dead again: a replay keeps the expiry"
        sources.warn("expired", text)
    return await with_hook_states(sources, [ref for ref in refs if ref not in calls])


def pinned_source(sources: Sources, action: Action, pins: Sequence[Pin]) -> MessageSource:
    """Return the source of pins with one location; raises InvalidOperation if it is unknown."""
    (route, owner, name, group), ids = pins[0].location, {pin.id for pin in pins}
    if name is None or group is None:
        if owner is not None and owner not in sources.homes:
            raise InvalidOperation(
                f"the preview has messages in the database of consumer {owner!r:.80}",
                fix="pass the same consumers as to the preview",
            )
        return StoreSource(sources.inbox(owner), Query(states=STATES[action], route=route, ids=ids))
    if not is_own_group(sources.postroom, group):
        raise InvalidOperation("the token has dead letters of another outbox")
    if not isinstance(broker := sources.postroom.brokers.get(name), HasDeadLetters):
        raise InvalidOperation(
            f"the preview has dead letters in the broker {name!r:.80}, which these settings lack",
            fix="preview the change again",
        )
    resources_of(sources.postroom).know([group])
    consumer = consumer_of_group(sources.postroom.name, group)
    return BrokerSource(
        broker, name, group, consumer, ids=ids, receiver=sources.receiver(name, group)
    )
