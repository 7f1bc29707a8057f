"""Find the rows whose handler is running, which no operator's change may touch."""

from collections.abc import Iterable
from dataclasses import replace

from postroom._internal.printable import printable
from postroom.errors import InvalidOperation
from postroom.message import Entry, State
from postroom.store import Query, Store, inbox_route

DISCARD_NOTICED_WITHIN = 1.0
"""Seconds after which no worker starts a discarded row that it had already read."""
_NAMED = 3


def is_handed_over(row: Entry) -> bool:
    """Return whether the row waits only for the end of its running attempt, or of a peer's."""
    return row.state is State.WAITING and row.wait_reason in {"running", "peer"}


def shown_state(row: Entry) -> str:
    """Return the row's state for a list."""
    return "running" if is_handed_over(row) else row.state.value


async def running_rows(store: Store, query: Query) -> list[Entry]:
    """Return the matching rows that a live worker lists; the query must name its states."""
    states = [state for state in query.states if state in {State.READY, State.WAITING}]
    listed = {
        (inbox_route(worker.consumer), attempt.message_id)
        for worker in (await store.workers() if states else ())
        for attempt in worker.running
        if worker.is_alive and (not query.ids or attempt.message_id in query.ids)
    }
    if not listed:
        return []
    ids = sorted({message_id for _, message_id in listed})
    rows = await store.find(replace(query, states=states, ids=ids), limit=2**31 - 1)
    return [
        row
        for row in rows
        if (row.route, row.message.id) in listed
        and (row.state is State.READY or is_handed_over(row))
    ]


def are_running(ids: Iterable[str]) -> str:
    """Return the sentence that names these messages, and the command that stops one."""
    names = sorted(set(map(printable, ids)))
    more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    verb = "are" if names[1:] else "is"
    return f"{', '.join(names[:_NAMED])}{more} {verb} running, which only `postroom cancel` stops"


def refusal(ids: Iterable[str]) -> InvalidOperation:
    """Return the error for a change that names running messages."""
    return InvalidOperation(f"nothing was changed: {are_running(ids)}")
