"""When a sweep runs the searches that walk over dead rows while vacuum is held back."""

import time
from collections.abc import Callable, Sized
from dataclasses import dataclass, field

SHARE = 0.003
"""Of the time may be spent on searching whole lanes for what is due, in all routes together."""
SMALL_SHARE = 0.001
"""The same for each search that finds nothing unless somebody broke a rule."""
LONGEST_PAUSE = 60.0
"""Seconds. A search also takes long when the process or the database stood still meanwhile."""
FIRST = -(2**63)
"""Before every hash and every moment."""


class Budget:
    """Lets a search of one route run for its part of a share of the time."""

    def __init__(self, tick: Callable[[], float], share: float, routes: Sized) -> None:
        """Measure by that clock; the share is divided among the routes that there are by then."""
        self._tick = tick
        self._share = share
        self._routes = routes
        self._began = 0.0
        self._free_at = 0.0

    @property
    def left(self) -> bool:
        """Whether it may run now."""
        return self._tick() >= self._free_at

    def __enter__(self) -> None:
        """Begin to measure."""
        self._began = self._tick()

    def __exit__(self, *_error: object) -> None:
        """End to measure."""
        now = self._tick()
        pause = (now - self._began) * len(self._routes) / self._share
        self._free_at = max(self._free_at, now + min(pause, LONGEST_PAUSE))


@dataclass(slots=True)
class KeySearch:
    """Passes over the blocked keys of a route, a page each sweep, for held rows without a head.

    A `reason` is anything that changes when such rows may have come about. Only a whole pass that
    began after the change has answered it, and until then the budget is not asked.
    """

    budget: Budget
    after: int = FIRST
    """The hash of the key at which the next page begins."""
    _begun_for: object = None
    _answered: object = None

    def is_due(self, reason: object) -> bool:
        """Say whether to look at a page now."""
        return reason != self._answered or self.budget.left

    def turn(self, reason: object, after: int | None) -> None:
        """Take in a page: the next one begins at `after`, or there is none."""
        if self.after == FIRST:
            self._begun_for = reason
        if after is None:
            self._answered = self._begun_for
        self.after = FIRST if after is None else after

    def repeat(self) -> None:
        """Ask for another whole pass, because what was found could not be written."""
        self._begun_for = self._answered = None


@dataclass(slots=True)
class Searches:
    """How far the searches of one route have come."""

    keys: KeySearch
    times: Budget
    below: Budget
    since: dict[int, int] = field(default_factory=dict)
    """From which moment on each lane is searched for rows that are due; before it there are none.

    A row that comes late with an earlier moment is found by the next search of the whole lane.
    """
    dead_after: int = 0
    """The seq after which the next page of dead rows starts."""
    lane: int = 0
    """Which lane is searched next for rows below its mark."""


class Progress:
    """The searches of every route: with one budget for all, the first would always spend it."""

    def __init__(self, tick: Callable[[], float] = time.monotonic) -> None:
        """Measure by that clock."""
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
