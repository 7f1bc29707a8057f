"""Keep each pause in a row of `postroom_lane`, which every lease renewal reads anyway.

The row is lane 0 of a route that no relay serves, so older releases leave it alone. `epoch` is the
time, and `owner` has the actor, the reason and the paused route; it is null after a resume.
"""

from collections.abc import Iterable
from hashlib import sha256

from postroom._internal.clock import nearest_moment
from postroom.lane import Pause
from postroom.stores.sql.dialect import Transaction

_PREFIX = "postroom:pause:"
_MAX_ACTOR = 200
"""With the longest reason and route, this fits SQL Server's 900 bytes of an owner."""


async def add(tx: Transaction, route: str, actor: str, reason: str) -> bool:
    """Record a pause, unless the route has one."""
    actor = actor.encode()[:_MAX_ACTOR].decode(errors="ignore")
    if not tx.single_writer:
        await tx.change("lock-leases")  # `new-lane` relies on it
    await tx.change_many("new-lane", [{"route": _row_of(route), "number": 0}])
    return bool(await tx.change("pause", route=_row_of(route), owner=f"{actor}\n{reason}\n{route}"))


async def remove(tx: Transaction, route: str) -> bool:
    """Remove the route's pause, if it has one."""
    return bool(await tx.change("resume", route=_row_of(route)))


async def current(tx: Transaction) -> list[Pause]:
    """Return all pauses."""
    return among(await tx.rows("first-lanes"))


def among(lanes: Iterable[tuple[str, int, str | None]]) -> list[Pause]:
    """Return the pauses among lane rows, each given as its route, epoch and owner."""
    pauses = []
    for name, epoch, owner in lanes:
        if owner and name.startswith(_PREFIX):
            actor, _, rest = owner.partition("\n")
            reason, _, route = rest.partition("\n")
            pauses.append(
                Pause(route=route, since=nearest_moment(epoch), actor=actor, reason=reason)
            )
    return pauses


def _row_of(route: str) -> str:
    """Hash the name, which may already fill the column."""
    return _PREFIX + sha256(route.encode()).hexdigest()
