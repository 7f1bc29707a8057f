"""Poll the lanes of many idle routes with one statement."""

import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext

from postroom.store.finding_work import PendingWork
from postroom.store.lane import LANES, Lane
from postroom.stores.postgresql.low_water_marks import Marks
from postroom.stores.postgresql.search_budget import FIRST, SHARE, Budget, Progress
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.rows import by_route

_NONE = -1


class PendingSearch:
    """Starts at the marks and times of the reads and sweeps, so dead tuples do not slow it.

    Like a sweep, it also looks further back while its budget allows: at all due times, and below
    the mark of one lane of each route.
    """

    def __init__(self) -> None:
        self._budget = Budget(time.monotonic, SHARE, routes=("all",))
        self._turn = 0

    async def run(
        self, tx: Transaction, marks: Marks, progress: Progress, lanes: Sequence[Lane]
    ) -> PendingWork:
        """Return the work in these lanes."""
        routes = by_route(lanes)
        is_deep = self._budget.left
        self._turn += is_deep
        with self._budget if is_deep else nullcontext():
            rows = await tx.rows(
                "pending", **self._parameters(marks, progress, routes, is_deep=is_deep)
            )

        pending = PendingWork(rows[0]["now"])
        for route, is_ready, has_hidden_row, due_at, orphaned, has_expired_row, _ in rows:
            owned = routes[route]
            searches = progress.of(route)
            if is_ready:
                pending.ready.add(route)
            if due_at is not None:
                pending.next_due[route] = due_at
                for number, start in searches.since.items():  # or the sweep could miss the row
                    searches.since[number] = min(start, due_at)
            if has_hidden_row:
                searches.lane = self._turn % len(owned) - 1  # the sweep searches the next one
            if has_hidden_row or has_expired_row or searches.keys.is_pending((owned, orphaned)):
                pending.needs_sweeps.add(route)
        return pending

    def _parameters(
        self,
        marks: Marks,
        progress: Progress,
        routes: Mapping[str, Sequence[Lane]],
        *,
        is_deep: bool,
    ) -> dict[str, object]:
        size = LANES * len(routes)
        places, nudges, since = [_NONE] * size, [_NONE] * size, [FIRST] * size
        whole = []
        for index, (route, owned) in enumerate(routes.items()):
            whole.append(owned[self._turn % len(owned)].number if is_deep else _NONE)
            starts = {} if is_deep else progress.of(route).since
            for lane, mark in zip(owned, marks.of(owned), strict=True):
                slot = index * LANES + lane.number
                places[slot] = max(mark.place, 0)
                nudges[slot] = mark.nudges
                since[slot] = starts.get(lane.number, FIRST)
        return {
            "routes": list(routes),
            "whole": whole,
            "marks": places,
            "nudges": nudges,
            "since": since,
            "lanes": LANES,
            "lookback": marks.lookback,
        }
