"""Choose the lanes that a round reads, so that a message without a backlog costs one read.

Without a backlog, a round reads only the lanes that its wake-up names, and those that an earlier
read has left. A wrong guess costs only time, because a poll covers the other lanes.
"""

from collections.abc import Collection, Sequence

from postroom._internal.clock import Clock
from postroom.message import Entry
from postroom.relay.options import RelayOptions
from postroom.relay.sweeper import Sweeper
from postroom.store.lane import Lane


class UnreadLanes:
    """The lanes of a route that may have ready rows. Reads must not overlap."""

    def __init__(self, sweeper: Sweeper, options: RelayOptions, clock: Clock) -> None:
        self._sweeper = sweeper
        self._poll_seconds = options.poll.total_seconds()
        self._clock = clock
        self.numbers: set[int] = set()
        """Without a backlog: the lanes to read, besides those of a wake-up."""
        self._only_new: frozenset[int] = frozenset()
        """The lanes of the current read that were empty before its wake-up."""
        self._read_all_at = 0.0
        """When the last read of all lanes began."""
        self._is_reading_all = False
        self.is_caught_up = False
        """Whether the last read of all lanes found no backlog; the worker clears it in doubt."""

    def begin_read(self, owned: Sequence[Lane], new_lanes: frozenset[int] | None) -> Sequence[Lane]:
        """Return the lanes to read; `new_lanes` is None if any lane may have changed."""
        if new_lanes is not None and self._are_other_lanes_polled():
            self._is_reading_all = False
            self._only_new = new_lanes - self.numbers
            self.numbers |= new_lanes
            return [lane for lane in owned if lane.number in self.numbers]
        self._is_reading_all = True
        self._only_new = frozenset()
        self.numbers = {lane.number for lane in owned}
        self._read_all_at = self._clock.elapsed()
        self.is_caught_up = False
        return owned

    def note_result(
        self, lanes: Sequence[Lane], entries: Sequence[Entry], in_flight: Collection[int]
    ) -> None:
        """Record a read of these lanes; `in_flight` are those that had unsettled rows before it."""
        with_entries = {entry.lane for entry in entries}
        self.numbers -= {lane.number for lane in lanes}.difference(with_entries, in_flight)
        # Any other row may be a key's head, whose settle makes the held rows ready.
        self.numbers -= self._only_new & with_entries

    def end_read(self, *, has_backlog: bool) -> None:
        """Record whether a limit may have cut the results short."""
        if has_backlog or self._is_reading_all:
            self.is_caught_up = not has_backlog

    def _are_other_lanes_polled(self) -> bool:
        age = self._clock.elapsed() - self._read_all_at
        return self.is_caught_up and (self._sweeper.is_deferred or age < self._poll_seconds)
