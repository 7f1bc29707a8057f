"""Read and write the pauses of routes, consumers and periodic tasks."""

from postroom._internal.clock import nearest_moment
from postroom.store.lane import Pause, PauseCause
from postroom.stores.sql.dialect import Transaction


async def add(tx: Transaction, route: str, cause: PauseCause, actor: str, reason: str) -> bool:
    """Record a pause, unless the route has one."""
    if not tx.single_writer:
        await tx.change("lock-leases")  # two processes may add it at once
    if any(pause.route == route for pause in await read(tx)):
        return False
    return bool(await tx.change("pause", route=route, cause=cause, actor=actor, reason=reason))


async def remove(tx: Transaction, route: str) -> bool:
    """Remove the route's pause, if it has one."""
    return bool(await tx.change("resume", route=route))


async def read(tx: Transaction) -> list[Pause]:
    """Return the current pauses."""
    return [
        Pause(route=route, since=nearest_moment(since), cause=cause, actor=actor, reason=reason)
        for route, since, cause, actor, reason in await tx.rows("pauses")
    ]
