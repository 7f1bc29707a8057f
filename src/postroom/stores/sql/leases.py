"""Renew leases and assign lanes to live relays."""

import json
from collections.abc import Collection, Iterable, Mapping
from datetime import timedelta

from postroom._internal.clock import span_micros
from postroom.lane import LANES, Lane, LeasedLanes
from postroom.stores.balancing import LaneId, share
from postroom.stores.heartbeats import Heartbeat, classify
from postroom.stores.sql import pauses
from postroom.stores.sql.dialect import Transaction


async def renew(
    tx: Transaction,
    relay: str,
    *,
    routes: Mapping[str, bool],
    lease: timedelta,
    renewal: timedelta,
    busy: Collection[Lane],
) -> list[Lane]:
    """Renew the lease and rebalance; return the relay's lanes."""
    await _lock(tx)
    # Releases that ignore pauses write true and false, and read 1 and 0 alike.
    served = json.dumps({route: int(reachable) for route, reachable in routes.items()})
    await tx.change("renew", name=relay, lease=span_micros(lease), routes=served)
    known, now = await heartbeats(tx)
    others = [other for other in known if other.name != relay]
    gone, suspects = classify(others, now, span_micros(renewal))
    for name in suspects:
        await tx.change("suspect", name=name)
    live = {other.name: other.routes for other in others if other.name not in gone}
    live[relay] = dict(routes)
    lanes = await _lanes(tx, routes)
    owners = {lane_id: owner for lane_id, (_, owner) in lanes.items()}
    shares = share(relay, live, owners, {(lane.route, lane.number) for lane in busy})
    await _assign(tx, shares.give, None)
    await _assign(tx, shares.take, relay)
    if shares.give or shares.take or gone:
        lanes = await _lanes(tx, ())
    for name in gone - {owner for _, owner in lanes.values()}:
        await tx.change("delete-relay", name=name)
    owned = [Lane(*lane_id, epoch) for lane_id, (epoch, owner) in lanes.items() if owner == relay]
    paused = pauses.among((route, *row) for (route, number), row in lanes.items() if number == 0)
    return LeasedLanes(owned, abandoned=shares.abandoned, surplus=shares.surplus, pauses=paused)


async def give(tx: Transaction, lanes: Iterable[Lane]) -> None:
    """Give up these lanes if the relay still owns them."""
    await tx.change_many(
        "give-lane",
        [{"route": lane.route, "number": lane.number, "epoch": lane.epoch} for lane in lanes],
    )


async def leave(tx: Transaction, relay: str) -> None:
    """Give up all of the relay's lanes and deregister the relay."""
    await _lock(tx)
    await tx.change("leave-lanes", owner=relay)
    await tx.change("delete-relay", name=relay)


async def heartbeats(tx: Transaction) -> tuple[list[Heartbeat], int]:
    """Return the last heartbeat of every registered relay, and the store's time."""
    rows = await tx.rows("relays")
    found = [
        Heartbeat(
            name=name, seen_at=seen, lease=lease, suspected_at=suspected, routes=json.loads(routes)
        )
        for name, seen, lease, suspected, routes, _ in rows
    ]
    return found, rows[0][5] if rows else 0


async def _lock(tx: Transaction) -> None:
    """Serialize renewals, or two relays could acquire the same free lanes."""
    if not tx.single_writer:
        await tx.change("lock-leases")


async def _lanes(tx: Transaction, routes: Iterable[str]) -> dict[LaneId, tuple[int, str | None]]:
    """Return the epoch and owner of every lane, after creating the lanes of new routes."""
    rows = await tx.rows("lanes")
    found = {(route, number): (epoch, owner) for route, number, epoch, owner in rows}
    missing = [
        {"route": route, "number": number}
        for route in routes
        for number in range(LANES)
        if (route, number) not in found
    ]
    if not missing:
        return found
    await tx.change_many("new-lane", missing)
    return await _lanes(tx, ())


async def _assign(tx: Transaction, lane_ids: Iterable[LaneId], owner: str | None) -> None:
    await tx.change_many(
        "pass-lane",
        [{"route": route, "number": number, "owner": owner} for route, number in lane_ids],
    )
