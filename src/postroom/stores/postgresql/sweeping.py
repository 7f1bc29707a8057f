"""Make due rows ready, and free held rows that nothing blocks."""

from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any

from postroom._internal.clock import nearest_moment
from postroom.message import State
from postroom.store import Swept
from postroom.store.lane import Lane
from postroom.stores.postgresql.low_water_marks import Marks, known
from postroom.stores.postgresql.search_budget import FIRST, KeySearch, Progress, Searches
from postroom.stores.postgresql.settling import Blocked, fence, release
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.rows import by_route
from postroom.stores.sql.sweeping import DEAD_ROWS, LATE, lane_share

KEYS = 1_000
"""The most blocked keys that one sweep checks; the next sweep continues after them."""


@dataclass(slots=True)
class RouteTasks:
    """The sweep's pending work in the lanes of one route."""

    earliest: list[int] = field(default_factory=list)
    """The earliest due time of each lane that has one."""
    due: dict[int, int] = field(default_factory=dict)
    """The lanes that have due rows now, with the earliest due time of each."""
    expired: list[int] = field(default_factory=list)
    """The lanes to search for parked rows that have expired."""
    reason: object = None
    """The `KeySearch` reason if blocked keys should be searched, else None."""
    below: bool = False
    """Whether to search a lane below its mark."""
    check_dead: bool = False
    resolved: list[Blocked] = field(default_factory=list)
    """Dead inbox rows whose message has since taken effect through a duplicate."""
    parked: list[Blocked] = field(default_factory=list)
    orphans: list[Blocked] = field(default_factory=list)

    @property
    def anything(self) -> bool:
        """Whether there is anything to write."""
        return bool(self.due or self.parked or self.orphans or self.resolved)


@dataclass(slots=True)
class Found:
    """The sweep's pending work in all routes."""

    routes: dict[str, RouteTasks] = field(default_factory=dict)
    below: tuple[Lane, int] | None = None
    """A ready row below the mark of its lane."""

    @property
    def anything(self) -> bool:
        """Whether there is anything to write."""
        return self.below is not None or any(tasks.anything for tasks in self.routes.values())

    @property
    def incomplete(self) -> bool:
        """Whether `search` needs to run."""
        return any(
            tasks.expired or tasks.reason or tasks.below or tasks.check_dead
            for tasks in self.routes.values()
        )

    @property
    def next_due(self) -> datetime | None:
        """When something is due next."""
        moments = [moment for tasks in self.routes.values() for moment in tasks.earliest]
        return nearest_moment(min(moments)) if moments else None


async def look(
    tx: Transaction, lanes: Sequence[Lane], progress: Progress, *, orphans: bool
) -> Found:
    """Find the due rows and the searches to run, with one read for each route."""
    found = Found()
    for route, owned in by_route(lanes).items():
        searches = progress.of(route)
        tasks = found.routes[route] = RouteTasks()
        rows = await _look(tx, owned, searches)
        *_, orphaned, check_dead, now = rows[0]
        for number, due_at, parked_until, *_ in rows:
            if due_at is not None:
                tasks.earliest.append(due_at)
                if due_at <= now:
                    tasks.due[number] = due_at
            if parked_until is not None and parked_until <= now:
                tasks.expired.append(number)
        if orphans:
            # New lanes are also a reason: their previous owner may have exited before it searched.
            reason = (owned, orphaned)
            tasks.reason = reason if searches.keys.is_due(reason) else None
            tasks.below = searches.below.left
            tasks.check_dead = bool(check_dead) and await searches.dead.is_due(tx, owned, now)
    return found


async def search(
    tx: Transaction,
    marks: Marks,
    lanes: Sequence[Lane],
    progress: Progress,
    found: Found,
    *,
    limit: int,
) -> None:
    """Run the searches that `look` requested, and add their results to `found`."""
    for route, owned in by_route(lanes).items():
        searches, tasks = progress.of(route), found.routes[route]
        if tasks.expired:
            rows = await tx.rows("expired-parked", route=route, numbers=tasks.expired, limit=limit)
            tasks.parked = [tuple(row) for row in rows]
        if tasks.check_dead:
            tasks.resolved = await _resolved(tx, owned, searches)
        if tasks.reason:
            tasks.orphans += await _orphans(tx, owned, searches.keys, tasks.reason)
        if tasks.below and found.below is None:
            found.below = await _below(tx, marks, owned, searches)


async def sweep(
    tx: Transaction, marks: Marks, lanes: Sequence[Lane], found: Found, *, limit: int
) -> Swept:
    """Apply `found` to the lanes that the relay still owns; at most `limit` rows of each kind."""
    swept = Swept()
    for route, owned in by_route(lanes).items():
        tasks = found.routes[route]
        if not tasks.anything:
            continue
        numbers = await fence(tx, owned)
        ours = [lane for lane in owned if lane.number in numbers]
        if ours:
            swept = await _sweep(tx, marks, ours, tasks, swept, limit)
    if found.below is not None:
        lane, seq = found.below
        await tx.change("nudge-lane", route=lane.route, number=lane.number, seq=seq)
    return swept


async def _look(tx: Transaction, lanes: Sequence[Lane], searches: Searches) -> Sequence[Any]:
    """Return a row for each lane of one route."""
    route, numbers = lanes[0].route, [lane.number for lane in lanes]
    whole = searches.times.left
    since = [FIRST if whole else searches.since.get(each, FIRST) for each in numbers]
    with searches.times if whole else nullcontext():
        rows = await tx.rows("look", route=route, numbers=numbers, since=since)
    for number, due_at, *_, now in rows:
        searches.since[number] = min(now, now if due_at is None else due_at) - LATE
    return rows


async def _below(
    tx: Transaction, marks: Marks, lanes: Sequence[Lane], searches: Searches
) -> tuple[Lane, int] | None:
    """Search one lane for a ready row below its mark, rotating through the lanes.

    Such a row exists only after a manual write, such as setting `seq` or `state`. Without this
    search its message would never be sent.
    """
    searches.lane = (searches.lane + 1) % len(lanes)
    lane = lanes[searches.lane]
    (mark,) = marks.of([lane])
    with searches.below:
        seq = await tx.value("ready-below", route=lane.route, number=lane.number, mark=mark.place)
    return None if seq is None else (lane, seq)


async def _resolved(tx: Transaction, lanes: Sequence[Lane], searches: Searches) -> list[Blocked]:
    """Return the rows in the next page of dead rows that their consumer has handled."""
    rows = await tx.rows(
        "dead-page",
        route=lanes[0].route,
        numbers=[lane.number for lane in lanes],
        after=searches.dead.after,
        limit=DEAD_ROWS,
    )
    resolved = [(key, lane, seq) for key, lane, seq, handled in rows if handled]
    searches.dead.turn([row["seq"] for row in rows], has_resolved=bool(resolved))
    return resolved


async def _orphans(
    tx: Transaction, lanes: Sequence[Lane], keys: KeySearch, reason: object
) -> list[Blocked]:
    """Return the keys of these lanes whose first blocking row is itself held."""
    route, numbers = lanes[0].route, {lane.number for lane in lanes}
    with keys.budget:
        rows = await tx.rows("blocked-keys", route=route, after=keys.after, limit=KEYS)
    keys.turn(reason, rows[-1][0] if len(rows) == KEYS else None)
    return [
        (key, lane, 0) for _, key, lane, state in rows if state == State.HELD and lane in numbers
    ]


async def _sweep(
    tx: Transaction,
    marks: Marks,
    lanes: Sequence[Lane],
    tasks: RouteTasks,
    swept: Swept,
    limit: int,
) -> Swept:
    route, numbers = lanes[0].route, {lane.number for lane in lanes}
    due = [number for number in tasks.due if number in numbers]
    values = {
        "route": route,
        "numbers": due,
        "since": [tasks.due[number] for number in due],
        "per_lane": lane_share(limit, len(due) or 1),
    }
    waiting = scheduled = freed = 0
    if due and (room := limit - swept.due):
        waiting = await tx.value(
            "promote-waiting", state="waiting", limit=room, **values, **known(lanes, marks)
        )
    if due and (room := limit - swept.scheduled):
        scheduled = await tx.value("promote-scheduled", state="scheduled", limit=room, **values)
    parked = [one for one in tasks.parked if one[1] in numbers]
    if parked:
        await tx.change("unblock", seq=[seq for _, _, seq in parked])
    resolved = [one for one in tasks.resolved if one[1] in numbers]
    if resolved:
        await tx.change("delete-dead", seqs=[seq for _, _, seq in resolved])
    blocked = [
        one
        for one in (*parked, *resolved, *tasks.orphans)
        if one[0] is not None and one[1] in numbers
    ]
    if blocked:
        freed = await release(tx, marks, lanes, blocked, room=limit - swept.freed)
    return replace(
        swept,
        due=swept.due + waiting,
        scheduled=swept.scheduled + scheduled,
        freed=swept.freed + freed,
    )
