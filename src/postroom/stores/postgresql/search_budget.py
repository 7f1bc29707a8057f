"""Rate-limit the sweep's searches that scan dead tuples while vacuum is blocked."""

import time
from collections.abc import Callable, Sized
from dataclasses import dataclass, field

from postroom.stores.sql.sweeping import DeadSearch

SHARE = 0.003
"""The fraction of time for searching whole lanes for due rows, across all routes."""
SMALL_SHARE = 0.001
"""The same for each search that finds rows only after an out-of-band change to the tables."""
LONGEST_PAUSE = 60.0
"""Seconds. Caps the pause, because a stalled process or database also makes a search seem slow."""
FIRST = -(2**63)
"""A value lower than every hash and timestamp."""


class Budget:
    """Limits one route's search to its part of a fraction of the time."""

    def __init__(self, tick: Callable[[], float], share: float, routes: Sized) -> None:
        """`tick` is the clock; `share` is divided among the routes that exist at each search."""
        self._tick = tick
        self._share = share
        self._routes = routes
        self._began = 0.0
        self._free_at = 0.0

    @property
    def left(self) -> bool:
        """Whether the search may run now."""
        return self._tick() >= self._free_at

    def __enter__(self) -> None:
        """Start timing a search."""
        self._began = self._tick()

    def __exit__(self, *_error: object) -> None:
        """Stop timing, and set when the next search may run."""
        now = self._tick()
        pause = (now - self._began) * len(self._routes) / self._share
        self._free_at = max(self._free_at, now + min(pause, LONGEST_PAUSE))


@dataclass(slots=True)
class KeySearch:
    """Scans a route's blocked keys for held rows without a head, one page per sweep.

    A `reason` is any value that changes when such rows may have appeared. After a change, the
    budget is ignored until a full pass that started after the change has finished.
    """

    budget: Budget
    after: int = FIRST
    """The key hash at which the next page starts."""
    _begun_for: object = None
    _answered: object = None

    def is_pending(self, reason: object) -> bool:
        """Return whether no full pass has answered this reason yet."""
        return reason != self._answered

    def is_due(self, reason: object) -> bool:
        """Return whether to scan a page now."""
        return self.is_pending(reason) or self.budget.left

    def turn(self, reason: object, after: int | None) -> None:
        """Record a scanned page; the next starts at `after`, or None ends the pass."""
        if self.after == FIRST:
            self._begun_for = reason
        if after is None:
            self._answered = self._begun_for
        self.after = FIRST if after is None else after

    def repeat(self) -> None:
        """Request another full pass, because the results could not be written."""
        self._begun_for = self._answered = None


@dataclass(slots=True)
class Searches:
    """The progress of one route's searches."""

    keys: KeySearch
    times: Budget
    below: Budget
    since: dict[int, int] = field(default_factory=dict)
    """For each lane, the time from which it is searched for due rows; none are due earlier.

    A row that commits late with an earlier due time is found by the next search of the whole lane.
    """
    dead: DeadSearch = field(default_factory=DeadSearch)
    lane: int = 0
    """The index of the lane that was last searched for rows below its mark."""


class Progress:
    """The searches of each route. Budgets are separate, or the first route would use them up."""

    def __init__(self, tick: Callable[[], float] = time.monotonic) -> None:
        """`tick` is the clock, in seconds, that times the searches."""
        self._tick = tick
        self._routes: dict[str, Searches] = {}

    def of(self, route: str) -> Searches:
        """Return the searches of that route."""
        if route not in self._routes:
            self._routes[route] = Searches(
                keys=KeySearch(Budget(self._tick, SMALL_SHARE, self._routes)),
                times=Budget(self._tick, SHARE, self._routes),
                below=Budget(self._tick, SMALL_SHARE, self._routes),
            )
        return self._routes[route]
