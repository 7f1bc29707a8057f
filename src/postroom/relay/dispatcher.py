"""Run the overlapping rounds of one route: sweep, read, publish and settle.

Working in sequence would leave the broker and the database idle in turn, so a route has up to
`overlap` batches in flight, and a crash resends that many. A driver's `publish` is therefore called
concurrently, and must send the earlier call's messages first.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import cast

from postroom import events
from postroom._internal.clock import Clock
from postroom.errors import BrokerUnavailable, OutcomeUnknown
from postroom.events.observers import Observers
from postroom.message import Entry
from postroom.policies.route import Route
from postroom.relay.batch_size import BatchSize
from postroom.relay.in_flight import Batch, InFlight
from postroom.relay.leases import LaneLeases
from postroom.relay.options import RelayOptions
from postroom.relay.plan import Plan, plan
from postroom.relay.publisher import BatchPublisher, Carrier, RelayBroker, carrier_of, error_of
from postroom.relay.results import ResultClassifier, Step, SuspectTracker, counted
from postroom.relay.route_worker import RouteWorker, may_settle_again
from postroom.relay.unread_lanes import UnreadLanes
from postroom.store import Store
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry, Sent, Settled


@dataclass(frozen=True, slots=True)
class _Round:
    """A batch that was read, and the plan for it."""

    batch: Batch
    todo: Plan
    done: Step
    isolated: bool
    """Whether this round must run with no other round in flight."""


@dataclass(frozen=True, slots=True)
class _Unsettled:
    """Outcomes that are not yet settled because the store failed."""

    batch: Batch
    settled: Sequence[Settled]


class Dispatcher(RouteWorker):
    """Publishes the messages of one route, in the lanes that this relay owns.

    Rounds start one at a time and then overlap: while one waits for the broker, the next is read
    and the previous one is settled. `InFlight` keeps them from reading the same rows.
    """

    def __init__(
        self,
        route: Route,
        store: Store,
        broker: RelayBroker | Carrier,
        leases: LaneLeases,
        *,
        options: RelayOptions,
        clock: Clock,
        observers: Observers,
    ) -> None:
        """Serve `route`, reading from `store` and publishing to `broker`."""
        super().__init__(route, store, leases, options=options, clock=clock, observers=observers)
        self._suspects = SuspectTracker(options.suspect_after)
        self._classifier = ResultClassifier(
            route, self._suspects, self.outage, observers, self.sweeper.store_clock
        )
        self._publisher = BatchPublisher(
            carrier_of(broker, route),
            route,
            leases,
            options=options,
            clock=clock,
            observers=observers,
        )
        self._starting = asyncio.Lock()
        self._in_flight = InFlight(
            max_rounds=options.overlap, by_row=self._publisher.may_overlap_keys
        )
        self._size = BatchSize(store, options)
        self._unsettled: list[_Unsettled] = []
        self._pause_changes = 0
        self._unread = UnreadLanes(self.sweeper, options, clock)

    @property
    def idle(self) -> bool:
        """Whether no round is in flight."""
        return self._in_flight.idle

    @property
    def is_caught_up(self) -> bool:
        """Whether it has no backlog."""
        return self._unread.is_caught_up

    async def step(self) -> Step:
        """Run `overlap` rounds concurrently, to completion. Never sleeps."""
        rounds = (self.round() for _ in range(self.options.overlap))
        total = Step()
        failure = None
        for done in await asyncio.gather(*rounds, return_exceptions=True):
            if isinstance(done, Step):
                total += done
            else:
                failure = failure or done
        if failure is not None:
            raise failure
        return total

    async def round(self) -> Step:
        """Run one round to completion; it does nothing if other rounds have all the work."""
        try:
            step = await self._round()
        except BaseException:
            self._unread.is_caught_up = False
            raise
        if step.sent < step.read:
            self._unread.is_caught_up = False
        if self.is_caught_up and self._unread.numbers and not step.idle:
            self.wakeup.set_for(frozenset())  # no new lanes, so the next round reads `_unread`
        return step

    async def _round(self) -> Step:
        async with self._starting:
            new_lanes = self.wakeup.lanes
            # Clear before reading, so that a wake-up during the read causes another one.
            self.wakeup.clear()
            started = await self._begin(new_lanes)
            if isinstance(started, Step):
                return started
            if started.isolated:
                return await self._finish(started)
        return await self._finish(started)

    async def flush(self) -> None:
        """At shutdown, retry the settles that failed earlier."""
        if self._unsettled:
            async with self._starting:
                await self._retry_settles()

    # The start of a round: one round at a time

    async def _begin(self, new_lanes: frozenset[int] | None) -> _Round | Step:
        """Read a batch and hold blocked rows; return the round, or a Step if nothing was read."""
        await self._retry_settles()
        if self.outage.active:
            self._suspend()
            await self._in_flight.wait_idle()
            if not await self._probe():
                return Step()
        lanes = self.leases.lanes(self.route.name)
        if not lanes:
            self._suspend()
            return Step()
        if self._pause_changes != self.leases.pause_changes:
            self._pause_changes = self.leases.pause_changes
            self._publisher.expire_metadata()  # operators add partitions during a pause
        done = Step(ready=await self.sweeper.sweep(lanes, self._in_flight.lane_numbers))
        unread = self._unread.begin_read(lanes, None if done.ready else new_lanes)
        entries, has_backlog = await self._read(unread)
        self._unread.end_read(has_backlog=has_backlog)
        batch = await self._occupy(lanes, entries)
        if not batch.entries:
            if self.idle:
                self._size.reset()
            return done
        if not self.is_caught_up:
            self.sweeper.soon()
        try:
            self.observers.emit(events.Read(route=self.route.name, entries=batch.entries))
            return await self._plan_round(batch, done)
        except BaseException:
            self._vacate(batch)
            raise

    def _suspend(self) -> None:
        self.sweeper.suspend()
        self._unread.is_caught_up = False

    async def _retry_settles(self) -> None:
        for pending in tuple(self._unsettled):
            await self._settle_batch(pending.batch, pending.settled)
            self._unsettled.remove(pending)
            self._vacate(pending.batch)

    async def _read(self, lanes: Sequence[Lane]) -> tuple[Sequence[Entry], bool]:
        """Read this round's share of the free lanes, or the other free lanes if it is empty.

        Also return whether a limit may have cut the result short.
        """
        free = self._in_flight.free(lanes)
        share = self._in_flight.share(free, lanes)
        was_idle = self._in_flight.was_idle
        entries, has_backlog = await self._read_lanes(share)
        full = self._is_full(entries)
        if was_idle and full:
            entries = self._in_flight.part(entries)
            self.wakeup.set()
        elif entries and self._in_flight.leaves_work(share, free, full=full):
            self.wakeup.set()
        if entries or len(share) == len(free):
            return entries, has_backlog
        return await self._read_lanes([lane for lane in free if lane not in share])

    def _is_full(self, entries: Sequence[Entry]) -> bool:
        # The per-lane limit is rounded down, so a batch from a backlog may not be full, but it is
        # rarely less than half full. If it is, the next round just starts a little later.
        return 2 * len(entries) > self.options.batch

    async def _read_lanes(self, lanes: Sequence[Lane]) -> tuple[Sequence[Entry], bool]:
        if not lanes:
            return (), False
        limit = self._size.current + min(len(self._suspects), self.options.batch)
        per_lane = max(1, limit // self._in_flight.busy(lanes))
        max_bytes = self.options.max_batch_bytes
        in_rounds = set(self._in_flight.lane_numbers())
        entries = await self.store.read(
            lanes, limit=limit, per_lane=per_lane, max_bytes=max_bytes, skip=self._in_flight.rows()
        )
        counts = Counter(entry.lane for entry in entries)
        has_backlog = (
            self._is_full(entries)
            or per_lane in counts.values()
            or 2 * sum(len(entry.message.payload) for entry in entries) > max_bytes
        )
        self._in_flight.record_read(lanes, entries if has_backlog else ())
        self._unread.note_result(lanes, entries, in_rounds)
        return entries, has_backlog

    async def _occupy(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> Batch:
        """Mark these entries as in flight, dropping those whose lane is no longer owned."""
        lanes_with_rows = {entry.lane for entry in entries}
        kept = await self.leases.occupy([lane for lane in lanes if lane.number in lanes_with_rows])
        owned = {lane.number: lane for lane in sorted(kept)}
        batch = Batch(tuple(entry for entry in entries if entry.lane in owned), owned)
        self._in_flight.add(batch)
        return batch

    async def _plan_round(self, batch: Batch, done: Step) -> _Round:
        todo = plan(
            batch.entries,
            suspects=self._suspects.alone,
            now=self.sweeper.now(),
            park=self.route.on_dead == "park",
        )
        held = await self.hold(tuple(batch.lanes.values()), todo.hold)
        # A message that may have broken the connection runs in isolation, so that it neither fails
        # other messages nor is blamed for them.
        isolated = self._suspects.remember(batch.entries)
        done += Step(read=len(batch.entries), held=held)
        return _Round(self._in_flight.without(batch, todo.hold), todo, done, isolated)

    # The rest of a round: concurrent with other rounds

    async def _finish(self, started: _Round) -> Step:
        """Publish and settle what was read."""
        batch = started.batch
        todo = started.todo
        try:
            if started.isolated:
                await self._in_flight.wait_idle()
            with self._in_flight.round_in_flight():
                if self.route.at_most_once:
                    return started.done + await self._delete_and_send(batch, todo)
                done = await self._send_and_settle(batch, todo)
                for entry in sorted(todo.alone, key=lambda entry: self._suspects.turn(entry.seq)):
                    if self.outage.active:
                        break
                    done += await self._send_alone(batch, entry)
            return started.done + done
        finally:
            if all(pending.batch is not batch for pending in self._unsettled):
                self._vacate(batch)

    def _vacate(self, batch: Batch) -> None:
        self._in_flight.remove(batch)
        self.leases.vacate(batch.lanes.values())

    async def _send_and_settle(self, batch: Batch, todo: Plan) -> Step:
        began = self._clock.elapsed()
        answers = await self._publisher.send(todo.send, batch.lanes) if todo.send else []
        settled = [*todo.give_up, *self._classifier.classify(answers)]
        try:
            done = await self._settle_or_defer(batch, settled)
        except Exception:
            self._size.reset()
            raise
        if done.sent < len(answers):
            self._size.reset()
        else:
            self._size.record(sent=done.sent, seconds=self._clock.elapsed() - began)
        return done

    async def _delete_and_send(self, batch: Batch, todo: Plan) -> Step:
        """Delete the rows and then publish the messages: at-most-once delivery.

        The rows are deleted even with `keep_sent`, because it is not yet known which will be sent.
        """
        done = await self._settle_or_defer(batch, todo.give_up)
        entries = [*todo.send, *todo.alone]
        if not entries or self._publisher.lease_expired:
            return done
        deleted = [Settled(entry=entry, outcome=Sent()) for entry in entries]
        ours = await self.settle(batch.lanes.values(), deleted, keep=False)
        answers = await self._publisher.send(
            [entry for entry in entries if entry.seq in ours], batch.lanes
        )
        self._classifier.classify(answers)
        errors = {entry.seq: error for entry, error in answers}
        unsent = BrokerUnavailable("not published: the relay lost the lane after deleting the row")
        sent = 0
        for entry in entries:
            self._suspects.clear(entry.seq)
            if entry.seq not in ours:
                continue
            error = errors.get(entry.seq, unsent)
            if error is None:
                sent += 1
                with self.sweeper.store_clock.as_current():
                    self.observers.emit(events.Sent(entry=entry))
            else:
                self.observers.emit(events.Dropped(entry=entry, error=error_of(error)))
        return done + Step(sent=sent, refused=len(ours) - sent)

    async def _send_alone(self, batch: Batch, entry: Entry) -> Step:
        """Publish a suspect alone, between two probes."""
        before = await self._publisher.ping()
        if before is not None:
            self._classifier.pause(before, immediately=False)
            return Step()
        answers = await self._publisher.send([entry], batch.lanes)
        unknown = any(isinstance(error, OutcomeUnknown) for _, error in answers)
        after = await self._publisher.ping() if unknown else None
        return await self._settle_or_defer(
            batch, self._classifier.classify_alone(entry, answers, after)
        )

    async def _settle_or_defer(self, batch: Batch, settled: Sequence[Settled]) -> Step:
        """Settle; if the store fails, keep the outcomes and their batch for the next round."""
        if not settled:
            return Step()
        try:
            await self._settle_batch(batch, settled)
        except Exception:
            rest = [row for row in settled if may_settle_again(row.outcome)]
            self._unsettled.append(_Unsettled(batch, rest))
            raise
        return counted(settled)

    async def _settle_batch(self, batch: Batch, settled: Sequence[Settled]) -> None:
        """Record the outcomes in the store and emit their events."""
        done = await self.settle(batch.lanes.values(), settled, keep=self.options.keep_sent)
        ours = [row for row in settled if row.entry.seq in done]
        for kind, run in groupby(ours, key=lambda row: type(row.outcome)):
            if kind is Sent:
                with self.sweeper.store_clock.as_current():  # for the latency metric
                    self.observers.emit_each(lambda row: events.Sent(entry=row.entry), list(run))
            else:
                for row in run:
                    if kind is Dead:
                        self._suspects.clear(row.entry.seq)
                    self.report_failure(row.entry, cast("Retry | Dead", row.outcome))

    async def settle(
        self, lanes: Iterable[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Also forget the suspects after a lost lane, whose new owner counts them anew."""
        done = await super().settle(lanes, settled, keep=keep)
        if len(done) < len(settled):
            self._suspects.forget()
        return done

    async def _ping(self) -> str | None:
        error = await self._publisher.ping()
        return None if error is None else error.reason
