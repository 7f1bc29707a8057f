"""List and release blocked keys, and retry or discard messages that wait."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from postroom.app import Postroom
from postroom.desk import Desk
from postroom.message import Entry, State
from postroom.operations.changes.change import Plan, discarded_states, require_filter, row_step
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import (
    ALL,
    Selection,
    count_rows,
    query_of,
    require_consumer,
    with_spellings,
    with_stored_ids,
)
from postroom.store import Query, Store

_PAGE = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedKey:
    """A key whose oldest message is parked, or waits for a retry or for an earlier version."""

    key: str
    head: Entry
    """That message's row, with its route, state and error."""
    held: int
    """The number of messages that are held behind it."""


async def find_blocked(
    postroom: Postroom, selection: Selection, limit: int
) -> Sequence[BlockedKey]:
    """Return the first blocked keys, reading page by page."""
    await require_consumer(postroom, selection.consumer)
    selection = with_spellings(selection)
    found: list[BlockedKey] = []
    after = 0
    while True:
        query = query_of(selection, State.WAITING, State.DEAD, after_seq=after)
        page = await postroom.store.find(query, limit=_PAGE)
        for head in page:
            if (key := head.message.key) is not None and is_head(head):
                held = await count_held(postroom.store, head)
                found.append(BlockedKey(key=key, head=head, held=held))
                if len(found) == limit:
                    return found
        if len(page) < _PAGE:
            return found
        after = page[-1].seq


def is_head(row: Entry) -> bool:
    """Return whether the row has a key, and waits or is parked."""
    parked = row.state is State.DEAD and row.blocks
    return row.message.key is not None and (parked or row.state is State.WAITING)


async def count_held(store: Store, head: Entry) -> int:
    """Count the held rows with the head's route and key."""
    behind = Query(states=(State.HELD,), route=head.route, key=head.message.key)
    return await count_rows(store, behind)


async def plan_release(postroom: Postroom, selection: Selection) -> Plan:
    """Plan to unblock keys; every id must be a parked head."""
    await require_consumer(postroom, selection.consumer)
    store = postroom.store
    if selection.ids:
        dead = await store.find(query_of(with_spellings(selection), State.DEAD), limit=ALL)
        heads = {one.message.id for one in dead if one.blocks and one.message.key is not None}
        selection = with_stored_ids(selection, heads, "not the head of a parked key")
    waiting = await store.find(query_of(selection, State.WAITING), limit=_PAGE)
    if any(one.blocks and one.message.key for one in waiting):
        why = Notice(code="head_waiting", message="a head is waiting for a retry", level="note")
    else:
        why = Notice(code="not_parked", message="no such key is parked", level="note")
    return Plan(steps=[row_step(Desk.release, query_of(selection, State.DEAD))], if_empty=[why])


async def plan_retry(postroom: Postroom, selection: Selection) -> Plan:
    """Plan to make waiting messages ready."""
    selection = await _look_up(postroom, selection, State.WAITING)
    plan = Plan(
        steps=[row_step(Desk.replay, query_of(selection, State.WAITING))], self_batching=True
    )
    if dead := await count_rows(postroom.store, query_of(selection, State.DEAD)):
        message = f"a retry leaves out {counted(dead, 'dead message')}"
        return replace(plan, warnings=[Notice(code="dead_skipped", message=message, level="note")])
    return plan


async def plan_discard(postroom: Postroom, selection: Selection) -> Plan:
    """Plan to delete waiting, held and scheduled messages, and a consumer's ready ones."""
    require_filter(selection)
    states = discarded_states(ready=selection.consumer is not None)
    selection = await _look_up(postroom, selection, *states)
    return Plan(steps=[row_step(Desk.discard, query_of(selection, *states))])


async def _look_up(postroom: Postroom, selection: Selection, *states: State) -> Selection:
    """Return the selection with its ids as they are stored; raises if anything is unknown."""
    await require_consumer(postroom, selection.consumer)
    if not selection.ids:
        return selection
    found = await postroom.store.find(query_of(with_spellings(selection), *states), limit=ALL)
    stored = {one.message.id for one in found}
    return with_stored_ids(selection, stored, "not among the waiting messages")
