"""Follow the leases of one database, from the calls that its store has carried out."""

from typing import NamedTuple

from postroom.store import consumer_of, inbox_route
from postroom.store.lane import Lease, lane_of
from postroom.store.outcome import Dead
from postroom.store.waits import running_in
from tests.sweep.checker import LEASE
from tests.sweep.faults import process


class _Lease(NamedTuple):
    process: str
    lanes: set
    ends_at: float


class LaneRecorder:
    def __init__(self, database, clock, journal, plan):
        self._sequential_routes = {
            inbox_route(consumer.name)
            for consumer in plan.consumers
            if consumer.name in plan.foreign and consumer.options["concurrency"] is None
        }
        """Their messages without a key share the first lane."""
        self.owners = {}
        """By route and lane number: the relay. It mirrors the database."""
        self.lease_ends = {}
        """By process and lane: the end of the last lease that included it."""
        self.holders = {}
        """By route and message id: the process that has handed it over, until another starts it."""
        self._starters = {}
        """By route and message id: the process that has started it last."""
        self._clock = clock
        self._journal = journal
        self._leases = {}
        """By relay: its last renewal, which a failover does not undo for the relay."""
        self._undone = {}
        """By relay: what a failover has undone of its lease, until its renewal returns or fails."""
        database.on_renewal_end = self._forget_undone
        database.after_call["lease"].append(self._renewed)
        database.after_call["give"].append(self._given)
        database.after_call["leave"].append(self._left)
        database.after_call["settle"].append(self._settled)
        database.after_call["hand_over"].append(self._handed_over)
        database.after_call["settle_handed_over"].append(self._settled_handed_over)

    def lane_for(self, route, message):
        if message.key is None and route in self._sequential_routes:
            return route, 0
        return route, lane_of(message.key, message.id)

    def is_leased(self, lane):
        """Return whether the calling process may assume that it has the lane."""
        return any(
            lease.process == process.get() and lane in lease.lanes
            for lease in self._assumed_leases()
            if self._clock.elapsed() < lease.ends_at
        )

    def _assumed_leases(self):
        return [*self._leases.values(), *self._undone.values()]

    def owned(self):
        """Return the lanes that the database has assigned to the calling process."""
        owners = self.owners.items()
        return {lane for lane, relay in owners if self._leases[relay].process == process.get()}

    def held(self):
        """Return the messages that the calling process has handed over."""
        return {row for row, holder in self.holders.items() if holder == process.get()}

    def note_start(self, consumer, message):
        self.holders.pop((inbox_route(consumer), message.id), None)
        self._starters[inbox_route(consumer), message.id] = process.get()

    def _handed_over(self, seqs, rows):
        for row in rows:
            if row.entry.seq in seqs:
                name = row.entry.route, row.entry.message.id
                if row.lane and (row.lane.route, row.lane.number) in self.owned():
                    self.holders[name] = process.get()
                self.lease_ends[process.get(), name] = self._clock.elapsed() + LEASE

    def _settled_handed_over(self, is_done, row, _settled):
        entry = row.entry
        name = entry.route, entry.message.id
        # A delivery that is stored during its attempt waits for its worker from the start.
        was_stored_running = (
            running_in(entry) == row.worker and self._starters.get(name) == process.get()
        )
        is_ours = was_stored_running or name in self.held()
        if is_done and not (is_ours or (entry.route, entry.lane) in self.owned()):
            self._journal.unowned_settles.append(self._clock.elapsed())

    def _note_undone(self, relay):
        """Without a failover, a relay owns all lanes of its last lease until that ends."""
        lease = self._leases.get(relay)
        if lease and (lanes := {lane for lane in lease.lanes if self.owners.get(lane) != relay}):
            self._undone[relay] = lease._replace(lanes=lanes)

    def _forget_undone(self, relay):
        self._undone.pop(relay, None)

    def _renewed(self, granted, relay):
        self._note_undone(relay)
        lanes = {(lane.route, lane.number) for lane in granted.lanes}
        lease = self._leases[relay] = _Lease(process.get(), lanes, self._clock.elapsed() + LEASE)
        self.lease_ends |= {(lease.process, lane): lease.ends_at for lane in lanes}
        others = {lane: owner for lane, owner in self.owners.items() if owner != relay}
        self.owners = others | dict.fromkeys(lanes, relay)

    def _given(self, _result, given):
        lanes = {(lane.route, lane.number) for lane in given}
        for lane in lanes & self.owned():
            del self.owners[lane]
        for lease in self._assumed_leases():
            if lease.process == process.get():
                lease.lanes.difference_update(lanes)

    def _settled(self, done, _lanes, settled):
        lanes = {(row.entry.route, row.entry.lane) for row in settled if row.entry.seq in done}
        if lanes - self.owned():
            self._journal.unowned_settles.append(self._clock.elapsed())
        for row in settled:
            is_dead = isinstance(row.outcome, Dead) and row.outcome.attempted
            if is_dead and row.entry.seq in done and consumer_of(row.entry.route) is None:
                label = self._journal.puts[row.entry.message.id].label
                self._journal.dead_settles.append((label, self._clock.elapsed()))

    def _left(self, _result, relay):
        self._renewed(Lease(lanes=()), relay)
        self._forget_undone(relay)
