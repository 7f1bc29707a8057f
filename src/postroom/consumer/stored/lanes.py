"""Decide which lanes a process keeps, and what their previous owners may have left running."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from postroom._internal.cache import BoundedCache
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.stored.read_ahead import Key, ReadAhead, Row
from postroom.relay.leases import LaneLeases
from postroom.store import inbox_route
from postroom.store.lane import Lane, Load


class OccupiedLanes:
    """A lane with rows in memory cannot move to a peer; it moves once it is no longer read."""

    def __init__(self, parts: SharedParts, leases: LaneLeases, ahead: ReadAhead) -> None:
        self._options = parts.options
        self._running = parts.running
        self._route = inbox_route(parts.options.name)
        self._leases = leases
        self._ahead = ahead
        self._occupied: set[Lane] = set()

    def choose(self, load: Load, movable: Callable[[], Collection[Row]]) -> Sequence[Lane]:
        """Return the owned lanes, except those that should move to a peer.

        `movable` returns the running rows that can be handed over.
        """
        lanes = self._leases.lanes(self._route)
        if not self._leases.surplus:
            return lanes
        if self._leases.reported_load is Load.STALLED:
            # Let only the waiting lanes move, and only while every slot is still stalled.
            if load is not Load.STALLED:
                return lanes
            heads = {rows[0] for _, rows in self._ahead.running.values()}
            running = {row.lane for row in heads.difference(movable())}
            return [lane for lane in lanes if lane in running]
        return self._without_surplus(lanes)

    def retained(self, reachable: Mapping[str, bool], load: Load) -> Sequence[Lane]:
        """Return the lanes that stay during a backlog, so that busy lanes move too.

        The store gives away idle lanes first, which would leave a new peer without any work.
        """
        if not reachable.get(self._route) or load is Load.STALLED or not self._ahead.waiting_keys:
            return ()
        return self._without_surplus(self._leases.lanes(self._route))

    def _without_surplus(self, lanes: Sequence[Lane]) -> Sequence[Lane]:
        surplus = self._leases.surplus
        leaving = sorted(set(lanes) - self._slow_to_empty())[-surplus:] if surplus else ()
        return [lane for lane in lanes if lane not in leaving]

    def _slow_to_empty(self) -> set[Lane]:
        """Return the lanes with a stalled handler, whose other keys a handover would hold up."""
        if self._ahead.ready and self._options.handlers.has_calls:
            return set()  # long calls are normal, and other keys wait for a slot anyway
        return {row.lane for row in self._ahead.held_up_by(self._running.stalled_by_id())}

    def keep_only(self, lanes: Collection[Lane]) -> None:
        """Drop the queued rows of all other lanes, and vacate each lane that has no rows left."""
        if self._ahead.queued and not self._occupied.issubset(lanes):
            self._ahead.keep_lanes(lanes)
        used = {row.lane.number for row in self._ahead.rows.values()}
        used |= {lane.number for lane in self._ahead.running_lanes()}
        unused = {lane for lane in self._occupied if lane.number not in used}
        self._leases.vacate(unused)
        self._occupied -= unused

    async def occupy(self, lanes: Sequence[Lane]) -> set[int]:
        """Keep these lanes from moving; return the numbers of those that had not moved yet."""
        new = [lane for lane in lanes if lane not in self._occupied]
        if new:
            self._occupied |= await self._leases.occupy(new)
        return {lane.number for lane in self._occupied.intersection(lanes)}


@dataclass(slots=True)
class _Takeover:
    at: datetime
    remaining: int
    """How many more rows may be read before the lane's rows are past its owner's read-ahead."""
    last_seq: int = 0


class Takeovers:
    """A dead owner can only have started the first ready rows of its lanes."""

    def __init__(self, options: ConsumerOptions, read_ahead: int) -> None:
        """`read_ahead` is the number of rows that an owner keeps in memory."""
        self._options = options
        self._read_ahead = read_ahead
        self._lanes: dict[Lane, _Takeover] = {}
        self._applied = BoundedCache[tuple[Lane, Key], int]()
        """By key: the recovered messages applied here. An eviction costs a counted start."""
        self._epochs: dict[int, int] = {}
        """By lane number: the epoch at its last read."""

    def mark_recovered(
        self,
        lanes: Sequence[Lane],
        rows: Sequence[Row],
        *,
        abandoned: Collection[Lane],
        now: datetime,
    ) -> None:
        """Set `is_recovered` on the rows read from `lanes`; `now` is the store's time after it."""
        self._lanes = {
            lane: self._lanes.get(lane) or _Takeover(now, self._read_ahead) for lane in abandoned
        }
        if not self._lanes:
            return
        for row in rows:
            takeover = self._lanes.get(row.lane)
            if takeover is not None:
                seq = row.entry.seq
                created = row.entry.created_at
                # A time in the future proves nothing: a clock was set back.
                is_new = created is not None and takeover.at < created <= now
                if takeover.remaining > 0 and not is_new:
                    takeover.last_seq = max(takeover.last_seq, seq)
                row.is_recovered = seq <= takeover.last_seq
        for lane in lanes:
            takeover = self._lanes.get(lane)
            if takeover is not None:
                takeover.remaining = takeover.remaining - len(rows) if rows else 0

    def may_have_started(self, row: Row) -> bool:
        """A dead owner cannot have got further in a key than its first uncommitted transaction."""
        return row.is_recovered and self._applied.get((row.lane, row.key), 0) < self._options.batch

    def note_applied(self, row: Row) -> None:
        """Record that a recovered message has taken effect in this process."""
        # Without an inbox row, a message also runs if the dead owner had finished it.
        if self._options.handlers.uses_inbox(row.entry.message):
            self._applied[row.lane, row.key] = self._applied.get((row.lane, row.key), 0) + 1

    def contested_ids(self, lanes: Sequence[Lane], rows: Sequence[Row]) -> list[str]:
        """Return the messages of a read whose inbox rows a frozen peer may still have locked.

        That takes another delivery, an earlier attempt, or a lane that has just changed its owner.
        """
        has_deliveries = self._options.broker is not None
        ids = [
            row.entry.message.id
            for row in rows
            if has_deliveries
            or row.entry.error
            or self._epochs.get(row.lane.number) != row.lane.epoch
        ]
        self._epochs.update({lane.number: lane.epoch for lane in lanes})
        return ids
