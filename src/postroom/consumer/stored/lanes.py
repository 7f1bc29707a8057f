"""Decide which lanes a process keeps while it handles stored messages."""

from collections.abc import Collection, Sequence

from postroom._internal.load import Load
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.stored.read_ahead import ReadAhead
from postroom.lane import Lane
from postroom.relay.leases import LaneLeases
from postroom.store import inbox_route


class OccupiedLanes:
    """A lane with rows in memory cannot move to a peer; it moves once it is no longer read."""

    def __init__(self, options: ConsumerOptions, leases: LaneLeases, ahead: ReadAhead) -> None:
        self._options = options
        self._route = inbox_route(options.name)
        self._leases = leases
        self._ahead = ahead
        self._occupied: set[Lane] = set()

    def choose(self, load: Load) -> Sequence[Lane]:
        """Return the owned lanes, except those that should move to a peer."""
        lanes = self._leases.lanes(self._route)
        surplus = self._leases.surplus
        if not surplus:
            return lanes
        if self._leases.reported.get(self._route) == Load.STALLED:
            # Let only the waiting lanes move, and only while every slot is still stalled.
            if load is not Load.STALLED:
                return lanes
            running = self._ahead.running_lanes()
            return [lane for lane in lanes if lane in running]
        leaving = sorted(set(lanes) - self._slow_to_empty())[-surplus:]
        return [lane for lane in lanes if lane not in leaving]

    def _slow_to_empty(self) -> set[Lane]:
        """Return the lanes with a stalled handler, whose other keys a handover would hold up."""
        if self._ahead.ready and self._options.handlers.has_calls:
            return set()  # long calls are normal, and other keys wait for a slot anyway
        return {row.lane for row in self._ahead.stalled(self._options.stalled_after)}

    def keep_only(self, lanes: Collection[Lane]) -> None:
        """Drop the queued rows of all other lanes, and vacate each lane that has no rows left."""
        if not self._occupied.issubset(lanes):
            self._ahead.keep_lanes(lanes)
        used = {row.lane.number for row in self._ahead.rows.values()}
        used |= {lane.number for lane in self._ahead.running_lanes()}
        unused = {lane for lane in self._occupied if lane.number not in used}
        self._leases.vacate(unused)
        self._occupied -= unused

    async def occupy(self, lanes: Sequence[Lane]) -> set[Lane]:
        """Keep these lanes from moving; return those that had not moved yet."""
        new = [lane for lane in lanes if lane not in self._occupied]
        if new:
            self._occupied |= await self._leases.occupy(new)
        return self._occupied.intersection(lanes)
