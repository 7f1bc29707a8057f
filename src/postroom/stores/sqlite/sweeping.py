"""Make due rows ready, and free held rows that nothing blocks."""

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from postroom._internal.clock import nearest_moment
from postroom.lane import Lane
from postroom.message import State
from postroom.store import Swept, consumer_of
from postroom.stores.balancing import LaneId
from postroom.stores.rows import digest
from postroom.stores.sqlite.session import Session
from postroom.stores.sqlite.settling import CHUNK, release

KEYS = 2_000
"""The most blocked keys that one sweep checks; the next sweep continues after them."""
DEAD_ROWS = 500
"""Dead rows that one sweep compares with the inbox."""

Blocked = tuple[LaneId, int, int]
"""A blocked key's lane, the seq of one of its rows, and the seq that its held rows follow."""

Fence = Callable[[], set[LaneId]]
"""Returns the lanes that the relay still owns; called under the write lock."""


@dataclass(slots=True)
class Progress:
    """The key at which each route's search for orphaned held rows continues."""

    after: dict[str, str | bytes] = field(default_factory=dict)
    dead_after: dict[str, int] = field(default_factory=dict)
    """The seq after which each route's next page of dead rows starts."""


def sweep(
    session: Session,
    lanes: Sequence[Lane],
    fence: Fence,
    progress: Progress,
    *,
    limit: int,
    orphans: bool,
) -> Swept:
    """Sweep these lanes; reads first, and takes the write lock only if there is work."""
    by_route: dict[str, list[int]] = defaultdict(list)
    for lane in lanes:
        by_route[lane.route].append(lane.number)
    earliest = _earliest(session, by_route)
    now = session.now()
    due = [lane_id for lane_id, moment in earliest.items() if moment <= now]
    parked = _expired(session, by_route, now, limit)
    if orphans and (resolved := list(_resolved(session, by_route, progress))):
        with session.writing(durable=False):
            lane_ids = fence()
            session.change_many(
                "delete-dead", [(seq,) for lane_id, seq in resolved if lane_id in lane_ids]
            )
    found = list(_orphans(session, by_route, progress)) if orphans else []
    swept = Swept()
    if due or parked or found:
        with session.writing(durable=False):
            lane_ids = fence()
            swept = _promote(
                session, [lane_id for lane_id in due if lane_id in lane_ids], now, limit
            )
            session.change_many("unblock", [{"seq": seq} for _, seq, _ in parked])
            swept = replace(swept, freed=_free(session, [*parked, *found], lane_ids, limit))
        earliest = _earliest(session, by_route)
    next_due = min(earliest.values(), default=None)
    return replace(swept, next_due=None if next_due is None else nearest_moment(next_due))


def new_seqs(session: Session, seqs: Sequence[int]) -> list[dict[str, int]]:
    """Reserve a `new_seq` at the end of the order for each `seq`; needs the write lock."""
    if not session.change("reserve-seqs", count=len(seqs)):  # sqlite_sequence was emptied
        session.change("restore-sequence")
        session.change("reserve-seqs", count=len(seqs))
    first = int(session.value("last-seq")) - len(seqs) + 1
    return [{"seq": seq, "new_seq": new_seq} for new_seq, seq in enumerate(seqs, first)]


def _earliest(session: Session, by_route: Mapping[str, Collection[int]]) -> dict[LaneId, float]:
    return {
        (route, lane): moment
        for route, numbers in by_route.items()
        for lane, moment in session.fetch(
            session.sql["earliest-due"], {"route": route, "lanes": json.dumps(numbers)}
        )
        if isinstance(moment, int | float)  # SQLite sorts non-numeric values after all numbers
    }


def _expired(
    session: Session, by_route: Mapping[str, Collection[int]], now: int, limit: int
) -> list[Blocked]:
    return [
        ((route, lane), seq, seq)
        for route, numbers in by_route.items()
        for seq, lane in session.rows(
            "expired-parked", route=route, lanes=json.dumps(numbers), now=now, limit=limit
        )
    ]


def _resolved(
    session: Session, by_route: Mapping[str, Collection[int]], progress: Progress
) -> Iterator[tuple[LaneId, int]]:
    """Yield the rows in the next page of dead rows that their consumer has handled."""
    for route, numbers in by_route.items():
        if (consumer := consumer_of(route)) is None:
            continue
        values = {"route": route, "after": progress.dead_after.pop(route, 0), "limit": DEAD_ROWS}
        rows = list(session.fetch(session.sql["dead-page"], values))
        if len(rows) == DEAD_ROWS:
            progress.dead_after[route] = rows[-1][0]
        for seq, lane, message_id in rows:
            if (
                lane in numbers
                and isinstance(message_id, str)
                and session.value("handled", consumer=consumer, message_key=digest(message_id))
            ):
                yield (route, lane), seq


def _orphans(
    session: Session, by_route: Mapping[str, Collection[int]], progress: Progress
) -> Iterator[Blocked]:
    """Yield the keys of these lanes whose first blocking row is itself held."""
    execute, query = session.connection.execute, session.sql["state-of"]
    for route, numbers in by_route.items():
        after = progress.after.pop(route, "")
        values = {"route": route, "after": after, "limit": KEYS}
        keys = list(session.fetch(session.sql["blocked-keys"], values))
        if len(keys) == KEYS:
            progress.after[route] = keys[-1][0]
        for _, first in keys:
            row = execute(query, (first,)).fetchone()
            if row and row[0] == State.HELD and row[1] in numbers:
                yield (route, row[1]), first, 0


def _promote(session: Session, lane_ids: Iterable[LaneId], now: int, limit: int) -> Swept:
    waiting = _due(session, lane_ids, now, State.WAITING, limit)
    scheduled = _due(session, lane_ids, now, State.SCHEDULED, limit)
    session.change_many("ready", [(seq,) for seq in waiting])
    if scheduled:
        session.change_many("renumber", new_seqs(session, scheduled))
    return Swept(due=len(waiting), scheduled=len(scheduled))


def _due(
    session: Session, lane_ids: Iterable[LaneId], now: int, state: State, limit: int
) -> list[int]:
    found: list[tuple[int, int]] = []
    for route, lane in lane_ids:
        found += session.connection.execute(
            session.sql["due-rows"], (route, lane, now, state, limit)
        ).fetchall()
    return [seq for _, seq in sorted(found)[:limit]]


def _free(
    session: Session, found: Iterable[Blocked], lane_ids: Collection[LaneId], limit: int
) -> int:
    freed = 0
    for lane_id, one, after in found:
        room = limit - freed
        if room <= 0:
            break
        if lane_id in lane_ids:
            freed += release(session, lane_id, one, after=after, limit=min(CHUNK, room))
    return freed
