"""Divide lanes among relays. Pure functions, shared by all stores."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from postroom.store.lane import LANES, Lane, Lease, Load, Pause

LaneId = tuple[str, int]
"""A route and a lane number."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Shares:
    """The lanes that a relay should give up and acquire now."""

    give: tuple[LaneId, ...]
    take: tuple[LaneId, ...]
    abandoned: frozenset[LaneId] = frozenset()
    """Those of `take` that their owner did not give up."""
    surplus: int = 0
    """How many more it would give up if they were not busy."""

    def lease_of(
        self, lanes: Sequence[Lane], pauses: Iterable[Pause], relays: Iterable[str]
    ) -> Lease:
        """Return the result of the renewal after which the relay owns these lanes."""
        abandoned = (lane for lane in lanes if (lane.route, lane.number) in self.abandoned)
        return Lease(
            lanes=lanes,
            abandoned=frozenset(abandoned),
            surplus=self.surplus,
            pauses=tuple(pauses),
            relays=frozenset(relays),
        )


def stored_loads(routes: Mapping[str, bool], load: Load) -> dict[str, int]:
    """Return the `routes` of a heartbeat."""
    return {route: load.value if reachable else 0 for route, reachable in routes.items()}


def share(
    relay: str,
    live: Mapping[str, Mapping[str, int]],
    owners: Mapping[LaneId, str | None],
    busy: Collection[LaneId] = (),
) -> Shares:
    """Return the lanes that `relay` gives up and acquires, so that shares become even.

    `live` maps each live relay, including this one, to the routes it serves and whether it can
    reach their brokers. `owners` covers every lane. A lane is free if no live relay owns it. A lane
    does not move while its owner is within its share. A stalled consumer process has no share
    while a peer has a free slot.
    """
    give: list[LaneId] = []
    take: list[LaneId] = []
    surplus = 0
    served = live[relay]
    for route in sorted({route for route, _ in owners}):
        lanes = {place: owner for place, owner in owners.items() if place[0] == route}
        mine = [place for place in sorted(lanes) if lanes[place] == relay]
        limit = _limit(relay, route, live, Counter(lanes.values())) if route in served else 0
        idle = [place for place in mine if place not in busy]
        over = max(len(mine) - limit, 0)
        give += idle[len(idle) - min(over, len(idle)) :]
        surplus += max(over - len(idle), 0)
        free = [place for place in sorted(lanes) if lanes[place] not in live]
        take += free[: max(limit - len(mine), 0)]
    abandoned = frozenset(place for place in take if owners[place] is not None)
    return Shares(give=tuple(give), take=tuple(take), abandoned=abandoned, surplus=surplus)


def _limit(
    relay: str, route: str, live: Mapping[str, Mapping[str, int]], owned: Counter[str | None]
) -> int:
    """Return how many lanes of the route this relay may keep, given how many each one owns."""
    able = [name for name, routes in live.items() if routes.get(route)]
    serving: Sequence[str] = able or [name for name, routes in live.items() if route in routes]
    if relay not in serving:
        return 0
    if live[relay][route] != Load.STALLED:
        # It gives no lanes to a stalled peer, and takes those that such a peer gives up.
        serving = [name for name in serving if live[name][route] != Load.STALLED]
    elif any(live[name][route] == Load.AVAILABLE for name in serving):
        return 0
    each, remainder = divmod(LANES, len(serving))
    # If all could round their share up, the last ones would get no lane.
    rounded_up = sum(owned[name] > each for name in serving if name != relay)
    return each + 1 if rounded_up < remainder else each
