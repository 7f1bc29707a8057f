"""Keep each pause in a row of `postroom_lane`, which every lease renewal reads anyway."""

from collections.abc import Iterable

from postroom.store.lane import Pause
from postroom.store.reserved_rows import pause_of, pause_owner, pause_route
from postroom.stores.sql.dialect import Transaction


async def add(tx: Transaction, route: str, actor: str, reason: str) -> bool:
    """Record a pause, unless the route has one."""
    if not tx.single_writer:
        await tx.change("lock-leases")  # `new-lane` relies on it
    await tx.change_many("new-lane", [{"route": pause_route(route), "number": 0}])
    owner = pause_owner(route, actor, reason)
    return bool(await tx.change("pause", route=pause_route(route), owner=owner))


async def remove(tx: Transaction, route: str) -> bool:
    """Remove the route's pause, if it has one."""
    return bool(await tx.change("resume", route=pause_route(route)))


def among(lanes: Iterable[tuple[str, int, str | None]]) -> list[Pause]:
    """Return the pauses among lane rows, each given as its route, epoch and owner."""
    pauses = (pause_of(*lane) for lane in lanes)
    return [pause for pause in pauses if pause is not None]
