"""Renew leases and assign lanes to live relays."""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta

from postroom._clock import span_micros
from postroom.lane import LANES, Lane
from postroom.stores.balancing import LaneId, share
from postroom.stores.heartbeats import Heartbeat, classify
from postroom.stores.postgresql.transaction import Transaction


async def relays(tx: Transaction) -> tuple[list[Heartbeat], int]:
    """Return the last heartbeat of every registered relay, and the database's time."""
    rows = await tx.rows("relays")
    found = [
        Heartbeat(
            name=name,
            seen_at=seen,
            lease=lease,
            suspected_at=suspected,
            routes=json.loads(text),
        )
        for name, seen, lease, suspected, text, _ in rows
    ]
    return found, rows[0][5] if rows else 0


async def lease(
    tx: Transaction,
    relay: str,
    routes: Mapping[str, bool],
    times: tuple[timedelta, timedelta],
    busy: Collection[Lane],
) -> list[Lane]:
    """Renew the lease and rebalance; return the relay's lanes.

    `times` holds the lease's length and the renewal interval.
    """
    length, renewal = map(span_micros, times)
    # Serialize renewals, or two relays could both acquire the same free lanes.
    await tx.value("lease-lock")
    await tx.change("renew", name=relay, lease=length, routes=json.dumps(dict(routes)))
    known, now = await relays(tx)
    others = [other for other in known if other.name != relay]
    gone, suspects = classify(others, now, renewal)
    for name in suspects:
        await tx.change("suspect", name=name)
    live = {other.name: other.routes for other in others if other.name not in gone}
    live[relay] = dict(routes)
    lanes = await _lanes(tx, routes)
    owners = {place: owner for place, (_, owner) in lanes.items()}
    shares = share(relay, live, owners, {(lane.route, lane.number) for lane in busy})
    await _pass(tx, shares.give, None)
    await _pass(tx, shares.take, relay)
    if shares.give or shares.take or gone:
        lanes = await _lanes(tx, ())
    if forgotten := gone - {owner for _, owner in lanes.values() if owner is not None}:
        await tx.change("forget", names=list(forgotten))
    return [
        Lane(route, number, epoch)
        for (route, number), (epoch, owner) in lanes.items()
        if owner == relay
    ]


async def give(tx: Transaction, lanes: Iterable[Lane]) -> None:
    """Give up these lanes if the relay still owns them."""
    given = sorted(lanes)
    await tx.change(
        "give-lanes",
        routes=[lane.route for lane in given],
        numbers=[lane.number for lane in given],
        epochs=[lane.epoch for lane in given],
    )


async def leave(tx: Transaction, relay: str) -> None:
    """Give up all of the relay's lanes and deregister the relay."""
    await tx.value("lease-lock")
    await tx.change("leave-lanes", owner=relay)
    await tx.change("forget", names=[relay])


async def _lanes(tx: Transaction, routes: Iterable[str]) -> dict[LaneId, tuple[int, str | None]]:
    """Return the epoch and owner of every lane, after creating the lanes of new routes."""
    rows = await tx.rows("lanes")
    found = {(route, number): (epoch, owner) for route, number, epoch, owner in rows}
    missing = [
        route for route in routes if any((route, number) not in found for number in range(LANES))
    ]
    if not missing:
        return found
    await tx.change("new-lanes", routes=missing)
    return await _lanes(tx, ())


async def _pass(tx: Transaction, places: Sequence[LaneId], owner: str | None) -> None:
    if places:
        await tx.change(
            "pass-lanes",
            routes=[route for route, _ in places],
            numbers=[number for _, number in places],
            owner=owner,
        )
