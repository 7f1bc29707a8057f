"""Renew leases, assign lanes to live relays, and check lane ownership."""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta

from postroom._clock import span_micros
from postroom.lane import LANES, Lane
from postroom.stores.balancing import LaneId, share
from postroom.stores.heartbeats import Heartbeat, classify
from postroom.stores.sqlite.session import Session


def relays(session: Session) -> list[Heartbeat]:
    """Return the last heartbeat of every registered relay."""
    return [
        Heartbeat(
            name=name,
            seen_at=seen,
            lease=lease,
            suspected_at=suspected,
            routes=json.loads(text),
        )
        for name, seen, lease, suspected, text in session.rows("relays")
    ]


def lease(
    session: Session,
    relay: str,
    routes: Mapping[str, bool],
    times: tuple[timedelta, timedelta],
    busy: Collection[Lane],
) -> list[Lane]:
    """Renew the lease and rebalance; return the relay's lanes. Needs the write lock.

    `times` holds the lease's length and the renewal interval.
    """
    now = session.now()
    length, renewal = map(span_micros, times)
    session.change("renew", name=relay, seen_at=now, lease=length, routes=json.dumps(dict(routes)))
    others = [other for other in relays(session) if other.name != relay]
    gone, suspects = classify(others, now, renewal)
    for name in suspects:
        session.change("suspect", name=name, suspected_at=now)
    live = {other.name: other.routes for other in others if other.name not in gone}
    live[relay] = dict(routes)
    lanes = _lanes(session, routes)
    owners = {place: owner for place, (_, owner) in lanes.items()}
    shares = share(relay, live, owners, {(lane.route, lane.number) for lane in busy})
    _pass(session, shares.give, None)
    _pass(session, shares.take, relay)
    if gone:
        _forget(session, gone)
    if shares.give or shares.take:
        lanes = _lanes(session, ())
    return [
        Lane(route, number, epoch)
        for (route, number), (epoch, owner) in lanes.items()
        if owner == relay
    ]


def give(session: Session, lanes: Iterable[Lane]) -> None:
    """Give up these lanes if the relay still owns them."""
    session.change_each(
        "give-lane",
        [{"route": lane.route, "number": lane.number, "epoch": lane.epoch} for lane in lanes],
    )


def leave(session: Session, relay: str) -> None:
    """Give up all of the relay's lanes and deregister the relay."""
    session.change("leave-lanes", owner=relay)
    session.change("forget", name=relay)


def owned(session: Session, lanes: Iterable[Lane]) -> set[LaneId]:
    """Return the lanes among these that the relay still owns, judged by their epochs."""
    execute, query = session.connection.execute, session.sql["owned"]
    return {
        (lane.route, lane.number)
        for lane in lanes
        if execute(query, (lane.route, lane.number, lane.epoch)).fetchone()
    }


def _lanes(session: Session, routes: Iterable[str]) -> dict[LaneId, tuple[int, str | None]]:
    """Return the epoch and owner of every lane, after creating the lanes of new routes."""
    found = {
        (route, number): (epoch, owner) for route, number, epoch, owner in session.rows("lanes")
    }
    missing = [
        (route, number)
        for route in routes
        for number in range(LANES)
        if (route, number) not in found
    ]
    if not missing:
        return found
    session.change_each(
        "new-lane", [{"route": route, "number": number} for route, number in missing]
    )
    return _lanes(session, ())


def _pass(session: Session, places: Sequence[LaneId], owner: str | None) -> None:
    if places:
        session.change_each(
            "pass-lane",
            [{"route": route, "number": number, "owner": owner} for route, number in places],
        )


def _forget(session: Session, gone: frozenset[str]) -> None:
    """Delete the rows of expired relays that no longer own a lane."""
    owning = {owner for _, owner in _lanes(session, ()).values()}
    for name in gone - owning:
        session.change("forget", name=name)
