"""Renew leases and assign lanes to live relays.

Invariant: a relay loses its lanes only while it is suspected, and both the takeover and the end of
a suspicion need the lease lock. So a relay that is not suspected may extend its lease without it.

A lease must be seen expired twice, one renewal apart, so that a database stall causes no takeover.
The lease lock is shared by all relays, and is held for several round trips. If every renewal took
it, 40 busy processes would queue for it until their leases expired. So a relay that is not
suspected takes the lock only if it finds something to change.

The heartbeat is one row per relay, because rewriting 64 lane rows causes bloat under a long
snapshot.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import lru_cache
from itertools import product
from typing import Any, NamedTuple

from postroom._internal.clock import span_micros
from postroom.store.lane import LANES, Lane, Lease, Load, Pause
from postroom.stores.balancing import LaneId, Shares, share, stored_loads
from postroom.stores.heartbeats import Heartbeat, classify
from postroom.stores.rows import columns_of
from postroom.stores.sql import pauses
from postroom.stores.sql.dialect import Transaction

_LaneRows = dict[LaneId, tuple[int, str | None]]
"""The epoch and owner of each lane."""
_lane = lru_cache(maxsize=16 * LANES)(Lane)
"""Most renewals return the same lanes, and identical objects are compared much faster."""


class Renewal(NamedTuple):
    """The arguments of `Store.lease`."""

    relay: str
    routes: Mapping[str, bool]
    lease: timedelta
    renewal: timedelta
    busy: Collection[Lane]
    load: Load


@dataclass(slots=True)
class _Plan:
    """What a renewal has read, and what it has to change."""

    requests: Sequence[Renewal]
    live: frozenset[str]
    suspects: frozenset[str]
    gone: frozenset[str]
    lanes: _LaneRows
    missing_lanes: list[LaneId]
    moves: list[Shares]
    pauses: Sequence[Pause]

    @property
    def changes_lanes(self) -> bool:
        return bool(self.missing_lanes) or any(shares.give or shares.take for shares in self.moves)

    @property
    def gone_without_lanes(self) -> frozenset[str]:
        return self.gone.difference(owner for _, owner in self.lanes.values())

    def results(self) -> list[Lease]:
        owned: dict[str | None, list[Lane]] = {request.relay: [] for request in self.requests}
        for lane_id, (epoch, owner) in self.lanes.items():
            if owner in owned:
                owned[owner].append(_lane(*lane_id, epoch))
        return [
            shares.lease_of(owned[request.relay], self.pauses, self.live)
            for request, shares in zip(self.requests, self.moves, strict=True)
        ]


async def extend(tx: Transaction, requests: Sequence[Renewal]) -> list[Lease] | None:
    """Renew without waiting for other processes; return None if `renew` has to follow."""
    if tx.single_writer:
        return await renew(tx, requests)
    rows = _heartbeat_rows(requests)
    relays: Sequence[Any] = ()
    if "extend-and-list-relays" in tx.sql:
        relays = await tx.rows("extend-and-list-relays", **columns_of(rows))
    elif await tx.change_many("extend-lease", rows) == len(rows):
        relays = await tx.rows("relays")
    if not relays:
        return None
    plan = await _plan(tx, requests, relays)
    if plan.suspects or plan.changes_lanes or plan.gone_without_lanes:
        return None
    return plan.results()


async def renew(tx: Transaction, requests: Sequence[Renewal]) -> list[Lease]:
    """Renew the leases and rebalance; return the lanes of each request's relay."""
    await _lock(tx)
    await tx.change_many("renew", _heartbeat_rows(requests))
    plan = await _plan(tx, requests, await tx.rows("relays"))
    for name in sorted(plan.suspects):
        await tx.change("suspect", name=name)
    if plan.changes_lanes:
        missing = [{"route": route, "number": number} for route, number in plan.missing_lanes]
        await tx.change_many("new-lane", missing)
        for request, shares in zip(requests, plan.moves, strict=True):
            await _assign(tx, shares.give, None)
            await _assign(tx, shares.take, request.relay)
        plan.lanes, _ = await _lanes(tx, requests, plan.gone)
    for name in sorted(plan.gone_without_lanes):
        await tx.change("delete-relay", name=name)
    return plan.results()


def _heartbeat_rows(requests: Sequence[Renewal]) -> list[dict[str, object]]:
    """Return one row for each relay, ordered by name to avoid deadlocks."""
    rows = {}
    for request in requests:
        served = json.dumps(stored_loads(request.routes, request.load))
        lease = span_micros(request.lease)
        rows[request.relay] = {"name": request.relay, "lease": lease, "routes": served}
    return [rows[name] for name in sorted(rows)]


async def _plan(tx: Transaction, requests: Sequence[Renewal], relays: Sequence[Any]) -> _Plan:
    known, now = _parse_heartbeats(relays)
    ours = {request.relay: stored_loads(request.routes, request.load) for request in requests}
    others = [other for other in known if other.name not in ours]
    gone: dict[timedelta, frozenset[str]] = {}
    for renewal in {request.renewal for request in requests}:
        gone[renewal], suspects = classify(others, now, span_micros(renewal))
    live = {
        renewal: {other.name: other.routes for other in others if other.name not in names} | ours
        for renewal, names in gone.items()
    }

    all_gone = gone[min(gone)]
    lanes, has_pauses = await _lanes(tx, requests, all_gone)
    missing = [
        lane_id for lane_id in product(_routes(requests), range(LANES)) if lane_id not in lanes
    ]
    lanes |= dict.fromkeys(missing, (0, None))
    moves = _moves(requests, live, lanes)
    paused = tuple(await pauses.read(tx)) if has_pauses else ()
    alive = frozenset(live[min(live)])
    return _Plan(requests, alive, suspects, all_gone, lanes, missing, moves, paused)


def _moves(
    requests: Sequence[Renewal],
    live: Mapping[timedelta, Mapping[str, Mapping[str, int]]],
    lanes: _LaneRows,
) -> list[Shares]:
    """Plan for one request after another; each looks only at its own routes."""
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
    return _parse_heartbeats(await tx.rows("relays"))


def _parse_heartbeats(rows: Sequence[Any]) -> tuple[list[Heartbeat], int]:
    known = [
        Heartbeat(
            name=name, seen_at=seen, lease=lease, suspected_at=suspected, routes=json.loads(routes)
        )
        for name, seen, lease, suspected, routes, _ in rows
    ]
    return known, rows[0][5] if rows else 0


async def _lock(tx: Transaction) -> None:
    """Serialize rebalancing, or two relays could acquire the same free lanes."""
    if not tx.single_writer:
        await tx.change("lock-leases")


def _routes(requests: Sequence[Renewal]) -> list[str]:
    return sorted({route for request in requests for route in request.routes})


async def _lanes(
    tx: Transaction, requests: Sequence[Renewal], gone: Iterable[str]
) -> tuple[_LaneRows, bool]:
    """Return at least the lanes of these routes and relays, and whether anything is paused."""
    relays = [*(request.relay for request in requests), *gone]
    rows = await tx.rows("lanes-to-balance", routes=_routes(requests), relays=relays)
    lanes = {(route, number): (epoch, owner) for route, number, epoch, owner in rows if number >= 0}
    return lanes, len(lanes) < len(rows)


async def _assign(tx: Transaction, lane_ids: Iterable[LaneId], owner: str | None) -> None:
    await tx.change_many(
        "pass-lane",
        [{"route": route, "number": number, "owner": owner} for route, number in lane_ids],
    )
