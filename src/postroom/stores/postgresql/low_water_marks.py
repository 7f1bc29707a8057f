"""Track low-water marks: the seq from which a lane is read, to skip rows that await vacuum.

A mark may advance only past seqs that no open transaction can still commit. Every insert gets its
transaction id before its seq. The relay therefore reads the sequence's position P, under the
sequence's lock (a plain SELECT may see a value that was logged ahead), and then takes a transaction
id X. Every seq up to P belongs to a transaction older than X, so a snapshot whose oldest running
transaction is X or later sees them all. A row up to P that a read with such a snapshot did not
return is not ready, and no pending insert can add one.

Any long transaction on the server that has written keeps such a snapshot from occurring. But only
one that has taken a seq matters, and it holds a lock on the sequence until it ends, even after a
rollback to a savepoint or a PREPARE. So when the marks lag, the relay lists the holders of that
lock. Once they have all ended it takes a transaction id Y; a snapshot that is newer than Y also
sees every seq up to P.

A row can still become ready through a due retry, a release or a replay. That transaction also
lowers the mark in the lane's row and increments its `nudges` counter. A read compares the counter,
and starts at the stored mark if it has changed.

A row that is being handled stays ready, and keeps its lane's mark below it. Reads start above such
a row for as long as they skip it, so that one long task does not make them slower and slower.

All this assumes that the sequence never goes back. If it does, every mark is reset. A read detects
that from the sequence's file (RESTART replaces it), from its position, or from a ready row just
below a mark (after setval() and enough new rows). Stored marks are checked against the table before
first use. While unsent rows could be reordered, reads fail instead; see `sequences`.

A sequence with a cache gets no marks. Altering its cache replaces its file too.

If the relay may not read `pg_locks`, any open transaction that has written keeps the marks from
advancing.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from postroom.store.lane import Lane

LOOKBACK = 64
"""How many sequence values below its mark a read also covers."""
PROPOSE_EVERY = 0.5
KEEP_EVERY = 30.0
_WORTH_KEEPING = 1_000
"""How far a mark must advance before the periodic save stores it for the next owner."""
_WORTH_LISTING = 200
"""By how many seqs the marks must lag before `pg_locks` is read, which is slow on a busy server."""
_FIRST_LISTING_AFTER = 0.05


@dataclass(slots=True)
class Mark:
    """The cached low-water mark of one lane."""

    place: int = 0
    """No row up to this seq is ready, as of `nudges`."""
    nudges: int = -1
    kept: int = 0
    """The mark stored in the lane's row."""
    scanned: int = 0
    """Every ready row up to this seq is in `returned`, as of `nudges`."""
    returned: frozenset[int] = frozenset()
    """The lane's rows that its last read returned or skipped."""

    def start(self, skip: frozenset[int]) -> int:
        """Return the seq after which a read that skips these rows must start."""
        return max(self.place, _before(self.returned - skip, at_most=self.scanned))


def _before(seqs: Collection[int], *, at_most: int) -> int:
    return min(at_most, min(seqs) - 1) if seqs else at_most


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Which transactions one read saw, and the sequence's position at that time."""

    oldest_running: int
    newest_ended: int
    position: int


@dataclass(slots=True)
class Candidate:
    """A sequence position, and a transaction id newer than that of every insert up to it."""

    position: int
    transaction: int
    holders: set[str] | None = field(default=None, init=False)
    """The transactions that may still commit a seq up to the position; None until listed."""
    cleared_by: int | None = field(default=None, init=False)
    """A transaction id that was taken after all holders had ended."""

    def narrow_holders(self, current: set[str]) -> None:
        """Drop those that have ended; a transaction that took the lock later has higher seqs."""
        self.holders = current if self.holders is None else current & self.holders

    def is_visible_to(self, snapshot: Snapshot) -> bool:
        """Return whether the snapshot sees every row up to the position that will ever commit."""
        if snapshot.oldest_running >= self.transaction:
            return True
        return self.cleared_by is not None and snapshot.newest_ended >= self.cleared_by


class Seen(NamedTuple):
    """What one read saw of a lane."""

    mark: int
    """The mark from which the read started."""
    nudges: int
    first: int | None
    """The seq of the first ready row, or None if there was none."""
    returned: set[int]
    """The seqs of its rows in the batch."""

    def contradicts_mark(self, position: int) -> bool:
        """Return whether the mark is ahead of the sequence's position or of a ready row."""
        return self.mark > position or (self.first is not None and 0 < self.first <= self.mark)


class Marks:
    """The marks of the owned lanes; a lane's mark is discarded when its epoch changes.

    Several relays may share them: in `postroom run`, each consumer has one for its stored messages.
    """

    def __init__(self, tick: Callable[[], float] = time.monotonic, *, lookback: int = 0) -> None:
        """`tick` is the clock, in seconds, that times proposals and saves."""
        self.lookback = lookback
        self.sequence_file: int | None = None
        self.highest = 0
        """The highest sequence position seen so far."""
        self.resets = 0
        """Counts `forget`, after which a read that was running must not update the marks."""
        self.verified: set[Lane] = set()
        self._tick = tick
        self._lanes: dict[Lane, Mark] = {}
        self._leased: dict[str, list[Lane]] = {}
        """The lanes of each relay, as of its last renewal."""
        self._candidate: Candidate | None = None
        self._confirmed: Candidate | None = None
        self._saw_rows = False
        self.position = 0
        """The sequence's position at the last read."""
        self._propose_at = tick()
        self._list_holders_at = tick()
        self._keep_at = tick() + KEEP_EVERY

    def leased_by(self, relay: str) -> Collection[Lane]:
        """Return the lanes that the relay owned after its last renewal."""
        return self._leased.get(relay, ())

    def of(self, lanes: Iterable[Lane]) -> list[Mark]:
        """Return the marks of these lanes; a new lane gets an empty one."""
        return [self._lanes.get(lane) or Mark() for lane in lanes]

    def learn(self, seen: Mapping[Lane, Seen], snapshot: Snapshot, skip: frozenset[int]) -> None:
        """Update the marks from a read.

        `Seen.first` must be set even if that row did not fit in the batch. Rows in `skip` are ready
        but were excluded from the read.
        """
        self.position = snapshot.position
        if self._candidate is not None and self._candidate.is_visible_to(snapshot):
            # Keep it for lanes that other reads cover: later snapshots see at least as much.
            self._confirmed, self._candidate = self._candidate, None
        confirmed = self._confirmed
        if confirmed is not None and not confirmed.is_visible_to(snapshot):
            confirmed = None
        marks = self.of(seen)
        in_any_lane = skip.difference(*(mark.returned for mark in marks))
        first_in_any_lane = [min(in_any_lane)] if in_any_lane else []
        for (lane, read), mark in zip(seen.items(), marks, strict=True):
            self._lanes[lane] = mark
            self._saw_rows = self._saw_rows or read.first is not None
            visible = read.mark if confirmed is None else max(read.mark, confirmed.position)
            ready = first_in_any_lane if read.first is None else [read.first, *first_in_any_lane]
            skipped = mark.returned & skip
            mark.scanned = _before(ready, at_most=visible)
            mark.returned = skipped | read.returned
            place = _before(skipped, at_most=mark.scanned)
            if mark.nudges == read.nudges:
                mark.place = max(mark.place, place)
            else:
                mark.place, mark.nudges, mark.kept = place, read.nudges, read.mark

    @property
    def wants_candidate(self) -> bool:
        """Whether marks could advance, and it is time to fetch a new candidate."""
        if self._candidate is not None or not self._saw_rows:
            return False
        # A read covers `lookback` seqs anyway, so a smaller step would save next to nothing.
        return self._lag >= self.lookback and self._tick() >= self._propose_at

    @property
    def _lag(self) -> int:
        return self.position - (0 if self._confirmed is None else self._confirmed.position)

    def propose(self, candidate: Candidate) -> None:
        """Set the candidate, which applies once a snapshot sees everything up to its position."""
        self.highest = max(self.highest, candidate.position)
        self._candidate = candidate
        self._saw_rows = False
        self._propose_at = self._tick() + PROPOSE_EVERY
        self._list_holders_at = self._tick() + _FIRST_LISTING_AFTER

    def take_overdue_candidate(self) -> Candidate | None:
        """Return the candidate if it is time to list the holders of the sequence's lock."""
        candidate = self._candidate
        if candidate is None or candidate.cleared_by is not None:
            return None
        if self._lag < _WORTH_LISTING or self._tick() < self._list_holders_at:
            return None
        self._list_holders_at = self._tick() + PROPOSE_EVERY
        return candidate

    def worth_keeping(self, lanes: Collection[Lane] | None = None) -> Sequence[tuple[Lane, Mark]]:
        """Return the marks to save: those of these lanes, or of all if the periodic save is due."""
        if lanes is None:
            if self._tick() < self._keep_at:
                return ()
            self._keep_at = self._tick() + KEEP_EVERY
        least = 1 if lanes is not None else _WORTH_KEEPING
        return [
            (lane, mark)
            for lane, mark in self._lanes.items()
            if (lanes is None or lane in lanes) and mark.place - mark.kept >= least
        ]

    def kept(self, written: Iterable[tuple[Lane, Mark]]) -> None:
        """Record that these marks were saved."""
        for _, mark in written:
            mark.kept = mark.place

    def record_lease(self, relay: str, lanes: Collection[Lane]) -> None:
        """Record which lanes the relay owns now; discard the marks of those that no relay owns."""
        self._leased.pop(relay, None)
        if lanes:
            self._leased[relay] = list(lanes)
        owned = set[Lane]().union(*self._leased.values())
        self.verified &= owned
        for lane in set(self._lanes) - owned:
            del self._lanes[lane]

    def forget(self) -> None:
        """Discard all cached state; the next read starts at the marks stored in the lanes' rows."""
        self.resets += 1
        self._lanes.clear()
        self.verified.clear()
        self.sequence_file, self.highest = None, 0
        self._candidate = self._confirmed = None


def known(lanes: Sequence[Lane], marks: Marks) -> dict[str, Any]:
    """Return these lanes' cached marks as parameters for the queries that make rows ready."""
    found = list(zip(lanes, marks.of(lanes), strict=True))
    return {
        "known_numbers": [lane.number for lane, _ in found],
        "known_marks": [mark.place for _, mark in found],
        "known_nudges": [mark.nudges for _, mark in found],
    }
