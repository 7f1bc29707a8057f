"""Manage the memory store's leases: heartbeats, takeover and rebalancing of lanes."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from datetime import timedelta

from postroom._internal.clock import span_micros
from postroom.store.lane import LANES, Lane
from postroom.stores.balancing import LaneId, Shares, share
from postroom.stores.heartbeats import Heartbeat, classify
from postroom.stores.memory.tables import LaneRow, Tables


def renew(
    tables: Tables, relay: str, routes: Mapping[str, int], lease: timedelta, now: int
) -> None:
    """Record the relay's heartbeat and its `stored_loads`."""
    tables.relays[relay] = Heartbeat(
        name=relay, seen_at=now, lease=span_micros(lease), suspected_at=None, routes=routes
    )
    for route in routes:
        for number in range(LANES):
            tables.lanes.setdefault((route, number), LaneRow())


def gone(tables: Tables, renewal: timedelta, now: int) -> frozenset[str]:
    """Return the relays whose lanes are free, and record newly expired leases."""
    gone, suspects = classify(tables.relays.values(), now, span_micros(renewal))
    for name in suspects:
        tables.relays[name] = replace(tables.relays[name], suspected_at=now)
    return gone


def balance(tables: Tables, relay: str, gone: Collection[str], busy: Collection[Lane]) -> Shares:
    """Give up and acquire lanes until the relay has its share of each route."""
    live = {name: row.routes for name, row in tables.relays.items() if name not in gone}
    owners = {lane_id: row.owner for lane_id, row in tables.lanes.items()}
    shares = share(relay, live, owners, {(lane.route, lane.number) for lane in busy})
    change_owner(tables, shares.give, None)
    change_owner(tables, shares.take, relay)
    return shares


def forget(tables: Tables, relays: Iterable[str]) -> None:
    """Deregister the relays among these that no longer own a lane."""
    for relay in relays:
        if not owned_by(tables, relay):
            del tables.relays[relay]


def owned_by(tables: Tables, relay: str) -> list[LaneId]:
    """Return the lanes of a relay, in order."""
    return sorted(lane_id for lane_id, row in tables.lanes.items() if row.owner == relay)


def change_owner(tables: Tables, lane_ids: Iterable[LaneId], owner: str | None) -> None:
    """Assign lanes to another owner or to none; the new epoch fences off the old owner."""
    for lane_id in lane_ids:
        tables.lanes[lane_id] = LaneRow(owner=owner, epoch=tables.lanes[lane_id].epoch + 1)
