"""Collect the reasons why messages are waiting for a retry."""

from collections.abc import Callable, Sequence

from postroom.cli.output import first_line
from postroom.message import Entry, State
from postroom.status import Stats
from postroom.store import Query, Store

_LOOKED_AT = 100
"""How many waiting messages of a route are sampled."""
_REASONS = 3


async def waiting_because(
    store: Store, stats: Stats, route: str, wanted: Callable[[Entry], bool]
) -> Sequence[str]:
    """Return a few distinct errors of the route's waiting messages that match `wanted`."""
    if not stats.counts.get(route, {}).get(State.WAITING):
        return ()
    waiting = Query(states=(State.WAITING,), route=route)
    found = await store.find(waiting, limit=_LOOKED_AT)
    reasons = {first_line(one.error) for one in found if one.error and wanted(one)}
    return sorted(reasons)[:_REASONS]
