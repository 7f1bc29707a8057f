"""Record a batch's outcomes, and make held rows ready once their head stops blocking."""

import json
from collections.abc import Collection, Iterable, Sequence
from typing import assert_never

from postroom._internal.clock import span_micros
from postroom.lane import Lane
from postroom.message import Entry, State
from postroom.outcome import Dead, Retry, Sent, Settled
from postroom.stores.balancing import LaneId
from postroom.stores.rows import marked_error, text_of
from postroom.stores.sqlite.session import Session

CHUNK = 500
"""The most held rows of one key that become ready at once."""
_LOOKAHEAD = 200
"""How many ready rows are checked to see whether a key's previous chunk is still unsent."""

Key = tuple[str, str]
"""A route and an ordering key."""


def settle(
    session: Session, lane_ids: set[LaneId], settled: Sequence[Settled], *, keep: bool
) -> frozenset[int]:
    """Settle the rows that the relay still owns; `lane_ids` must be read under this write lock."""
    ours = still_ready(session, lane_ids, [one.entry for one in settled])
    now = session.now()
    sent: list[Entry] = []
    passed: list[Entry] = []
    for one in settled:
        entry, outcome = one.entry, one.outcome
        if entry.seq not in ours:
            continue
        match outcome:
            case Sent():
                sent.append(entry)
                passed.append(entry)
            case Retry():
                _fail(session, "retry", entry, outcome, due_at=now + span_micros(outcome.delay))
                if not outcome.blocks:
                    passed.append(entry)
            case Dead():
                _fail(session, "dead", entry, outcome, settled_at=now)
                if not outcome.blocks:
                    passed.append(entry)
            case _:
                assert_never(outcome)
    if keep:
        session.change_many("sent", [(now, entry.seq) for entry in sent])
    else:
        session.change_many("delete", [(entry.seq,) for entry in sent])
    _release_behind(session, passed)
    return frozenset(ours)


def hold(session: Session, lane_ids: set[LaneId], entries: Iterable[Entry]) -> int:
    """Hold the rows among these that the relay still owns; needs the write lock."""
    ours = still_ready(session, lane_ids, list(entries))
    return session.change_many("hold", [(seq,) for seq in sorted(ours)])


def owned(session: Session, lanes: Iterable[Lane]) -> set[LaneId]:
    """Return the lanes among these that the relay still owns, judged by their epochs."""
    execute, query = session.connection.execute, session.sql["owned"]
    return {
        (lane.route, lane.number)
        for lane in lanes
        if execute(query, (lane.route, lane.number, lane.epoch)).fetchone()
    }


def still_ready(
    session: Session, lane_ids: Collection[LaneId], entries: Sequence[Entry]
) -> set[int]:
    """Return the seqs of entries that are still ready, have the same id, and are in these lanes."""
    ids = {entry.seq: entry.message.id for entry in entries}
    rows = session.fetch(session.sql["still-ready"], {"seqs": json.dumps(list(ids))})
    return {
        seq
        for seq, message_id, route, lane in rows
        if ids[seq] == text_of(message_id) and (route, lane) in lane_ids
    }


def release(session: Session, lane_id: LaneId, one: int, *, after: int, limit: int) -> int:
    """Make a key's first held rows ready if no blocking row precedes them; return how many.

    The key is read from row `one`, so it need not be valid text. Does nothing while the previous
    chunk is still unsent: if its head failed, all these rows would have to be held again.
    """
    route, lane = lane_id
    rows = session.rows("blockers", route=route, one=one, limit=limit)
    free: list[tuple[int]] = []
    for seq, state in rows:
        if state != State.HELD:
            break
        free.append((seq,))
    if not free:
        return 0
    ahead = {"after": after, "before": free[0][0], "look": _LOOKAHEAD}
    if session.rows("ready-among", route=route, lane=lane, one=one, **ahead):
        return 0
    return session.change_many("ready", free)


def _release_behind(session: Session, passed: Iterable[Entry]) -> None:
    last: dict[Key, Entry] = {}
    for entry in passed:
        if entry.message.key is not None:
            last[entry.route, entry.message.key] = entry
    for route in {route for route, _ in last}:
        if not session.connection.execute(session.sql["some-blocker"], (route,)).fetchone():
            continue
        keys = json.dumps([key for one, key in last if one == route])
        for (key,) in session.rows("blocked-among", route=route, keys=keys):
            _release_after(session, (route, key), last[route, key])


def _release_after(session: Session, key: Key, passed: Entry) -> None:
    first = session.connection.execute(session.sql["first-blocker"], key).fetchone()
    if first and first[1] == State.HELD:
        lane_id = (passed.route, passed.lane)
        release(session, lane_id, first[0], after=passed.seq, limit=CHUNK)


def _fail(session: Session, query: str, entry: Entry, outcome: Retry | Dead, **more: int) -> None:
    session.change(
        query,
        seq=entry.seq,
        blocks=int(outcome.blocks),
        attempts=int(outcome.attempted),
        error=marked_error(entry, outcome.error),
        **more,
    )
