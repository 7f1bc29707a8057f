"""Renew leases and assign lanes to live relays."""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import NamedTuple

from postroom._internal.clock import span_micros
from postroom.lane import LANES, Lane, LeasedLanes
from postroom.stores.balancing import LaneId, Shares, share
from postroom.stores.heartbeats import Heartbeat, classify
from postroom.stores.sql import pauses
from postroom.stores.sql.dialect import Transaction

_LaneRows = dict[LaneId, tuple[int, str | None]]
"""The epoch and owner of each lane."""


class Renewal(NamedTuple):
    """The arguments of `Store.lease`."""

    relay: str
    routes: Mapping[str, bool]
    lease: timedelta
    renewal: timedelta
    busy: Collection[Lane]


async def renew(tx: Transaction, requests: Sequence[Renewal]) -> list[LeasedLanes]:
    """Renew the leases and rebalance; return the lanes of each request's relay."""
    await _write_heartbeats(tx, requests)
    known, now = await heartbeats(tx)
    ours = {request.relay: request.routes for request in requests}
    others = [other for other in known if other.name not in ours]
    gone: dict[timedelta, frozenset[str]] = {}
    for renewal in {request.renewal for request in requests}:
        gone[renewal], suspects = classify(others, now, span_micros(renewal))
    for name in suspects:
        await tx.change("suspect", name=name)
    live = {
        renewal: {other.name: other.routes for other in others if other.name not in names} | ours
        for renewal, names in gone.items()
    }

    all_gone = gone[min(gone)]
    routes = sorted({route for request in requests for route in request.routes})
    relays = [*ours, *all_gone]
    lanes = await _lanes(tx, routes, relays)
    moves = await _rebalance(tx, requests, live, lanes)
    if all_gone or any(shares.give or shares.take for shares in moves):
        lanes = await _lanes(tx, routes, relays)

    owned: dict[str | None, list[Lane]] = defaultdict(list)
    for lane_id, (epoch, owner) in lanes.items():
        owned[owner].append(Lane(*lane_id, epoch))
    for name in all_gone.difference(owned):
        await tx.change("delete-relay", name=name)
    paused = pauses.among((route, *row) for (route, number), row in lanes.items() if number == 0)
    return [
        LeasedLanes(
            owned[request.relay], abandoned=shares.abandoned, surplus=shares.surplus, pauses=paused
        )
        for request, shares in zip(requests, moves, strict=True)
    ]


async def _write_heartbeats(tx: Transaction, requests: Sequence[Renewal]) -> None:
    rows = {}
    for request in requests:
        # Releases that ignore pauses write true and false, and read 1 and 0 alike.
        served = json.dumps({route: int(reachable) for route, reachable in request.routes.items()})
        lease = span_micros(request.lease)
        rows[request.relay] = {"name": request.relay, "lease": lease, "routes": served}
    if "lock-and-renew" in tx.sql:
        await tx.change_many("lock-and-renew", list(rows.values()))
    else:
        await _lock(tx)
        await tx.change_many("renew", list(rows.values()))


async def _rebalance(
    tx: Transaction,
    requests: Sequence[Renewal],
    live: Mapping[timedelta, Mapping[str, Mapping[str, int]]],
    lanes: _LaneRows,
) -> list[Shares]:
    """Move lanes for one request after another; each looks only at its own routes."""
    owners: dict[str, dict[LaneId, str | None]] = defaultdict(dict)
    owned_routes: dict[str | None, set[str]] = defaultdict(set)
    for (route, number), (_, owner) in lanes.items():
        owners[route][route, number] = owner
        owned_routes[owner].add(route)
    moves = []
    for request in requests:
        relevant: dict[LaneId, str | None] = {}
        for route in owned_routes[request.relay].union(request.routes):
            relevant |= owners[route]
        busy = {(lane.route, lane.number) for lane in request.busy}
        shares = share(request.relay, live[request.renewal], relevant, busy)
        for lane_ids, owner in ((shares.give, None), (shares.take, request.relay)):
            await _assign(tx, lane_ids, owner)
            for route, number in lane_ids:
                owners[route][route, number] = owner
        moves.append(shares)
    return moves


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


async def _lanes(tx: Transaction, routes: Sequence[str], relays: Sequence[str]) -> _LaneRows:
    """Return at least the pauses and the lanes of these routes and relays; create missing ones."""

    async def read() -> _LaneRows:
        rows = await tx.rows("lanes-to-balance", routes=routes, relays=relays)
        return {(route, number): (epoch, owner) for route, number, epoch, owner in rows}

    lanes = await read()
    missing = [
        {"route": route, "number": number}
        for route in routes
        for number in range(LANES)
        if (route, number) not in lanes
    ]
    if not missing:
        return lanes
    await tx.change_many("new-lane", missing)
    return await read()


async def _assign(tx: Transaction, lane_ids: Iterable[LaneId], owner: str | None) -> None:
    await tx.change_many(
        "pass-lane",
        [{"route": route, "number": number, "owner": owner} for route, number in lane_ids],
    )
