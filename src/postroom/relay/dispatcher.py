"""Run the overlapping rounds of one route: sweep, read, publish and settle."""

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import assert_never

from postroom import events
from postroom._clock import Clock
from postroom._tasks import to_its_end
from postroom.errors import BrokerUnavailable, OutcomeUnknown
from postroom.lane import Lane
from postroom.message import Entry
from postroom.observers import Observers
from postroom.outcome import Dead, Retry, Sent, Settled
from postroom.relay.in_flight import Batch, Hands
from postroom.relay.leases import Tenure
from postroom.relay.options import RelayOptions
from postroom.relay.outages import Outage
from postroom.relay.plan import Plan, plan
from postroom.relay.publisher import Carrier, Flight, RelayBroker, carrier_of, why
from postroom.relay.results import Judge, Step, Suspects, counted
from postroom.relay.sweeper import Sweeping
from postroom.route import Route
from postroom.store import Store, consumer_of


@dataclass(frozen=True, slots=True)
class _Round:
    """A batch that was read, and the plan for it."""

    batch: Batch
    todo: Plan
    done: Step
    apart: bool
    """Whether this round must run with no other round in flight."""


@dataclass(frozen=True, slots=True)
class _Late:
    """Outcomes that are not yet settled because the store failed."""

    batch: Batch
    settled: Sequence[Settled]


class Dispatch:
    """Publishes the messages of one route, in the lanes that this relay owns.

    Rounds start one at a time and then overlap: while one waits for the broker, the next is read
    and the previous one is settled. `Hands` keeps them from reading the same rows.
    """

    def __init__(
        self,
        route: Route,
        store: Store,
        broker: RelayBroker | Carrier,
        tenure: Tenure,
        *,
        options: RelayOptions,
        clock: Clock,
        observers: Observers,
    ) -> None:
        """Serve `route`, reading from `store` and publishing to `broker`."""
        self.route = route
        self.nudge = asyncio.Event()
        """Set when the outbox may have changed, or when there is work for another round."""
        self.sweeping = Sweeping(store, options=options, clock=clock, observers=observers)
        self._store = store
        self._tenure = tenure
        self._options = options
        self._clock = clock
        self._observers = observers
        self._outage = Outage(options.probe, clock)
        self._suspects = Suspects(options.suspect_after)
        self._judge = Judge(route, self._suspects, self._outage, observers)
        self._flight = Flight(
            carrier_of(broker, route),
            route,
            tenure,
            options=options,
            clock=clock,
            observers=observers,
        )
        self._turn = asyncio.Lock()
        self._lookout = asyncio.Lock()
        self._hands = Hands(most=options.overlap, by_row=route.pipelined_keys)
        self._late: list[_Late] = []

    @property
    def able(self) -> bool:
        """Whether the broker is reachable, judging by the last call."""
        return not self._outage.active

    @property
    def idle(self) -> bool:
        """Whether no round is in flight."""
        return self._hands.idle

    @property
    def next_in(self) -> float:
        """Seconds until the next probe or sweep is due; may be negative."""
        if self._outage.active:
            return self._outage.next_in
        if not self._tenure.lanes(self.route.name):
            return math.inf
        return self.sweeping.next_in

    async def step(self) -> Step:
        """Run `overlap` rounds concurrently, to completion. Never sleeps."""
        rounds = (self.round() for _ in range(self._options.overlap))
        total, failure = Step(), None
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
        async with self._turn:
            # Clear before reading, so that a wake-up during the read causes another one.
            self.nudge.clear()
            begun = await self._begin()
            if isinstance(begun, Step):
                return begun
            if begun.apart:
                return await self._carry_out(begun)
        return await self._carry_out(begun)

    async def flush(self) -> None:
        """At shutdown, retry the settles that failed earlier."""
        if self._late:
            async with self._turn:
                await self._settle_late()

    async def final_sweep(self) -> None:
        """Sweep an inbox before stopping, to resolve dead rows that were handled just now."""
        if consumer_of(self.route.name) is not None:
            async with self._turn:
                if lanes := self._tenure.lanes(self.route.name):
                    self.sweeping.restart()
                    await self.sweeping.sweep(lanes)

    async def rest(self, longest: timedelta) -> None:
        """Wait for a wake-up or until something is due; only one waiter wakes at a time."""
        async with self._lookout:
            seconds = min(longest.total_seconds(), max(self.next_in, 0.001))
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self.nudge.wait()

    async def look(self) -> None:
        """Probe the broker, so that an outage is detected before a message arrives.

        Does nothing while messages are in flight or during a known outage.
        """
        if not self.idle or self._outage.active:
            return
        error = await self._flight.ping()
        if error is None:
            self._observers.emit(events.Reached(route=self.route.name))
        elif not self._outage.active:
            self._judge.pause(error, at_once=False)

    # The start of a round: one round at a time

    async def _begin(self) -> _Round | Step:
        """Read a batch and hold blocked rows; return the round, or a Step if nothing was read."""
        await self._settle_late()
        if self._outage.active:
            await self._hands.empty()
            if not await self._probe():
                return Step()
        lanes = self._tenure.lanes(self.route.name)
        if not lanes:
            return Step()
        done = Step(ready=await self.sweeping.sweep(lanes))
        batch = await self._occupied(lanes, await self._read(lanes))
        if not batch.entries:
            return done
        try:
            self._observers.emit(events.Read(route=self.route.name, entries=batch.entries))
            return await self._planned(batch, done)
        except BaseException:
            self._let_go(batch)
            raise

    async def _settle_late(self) -> None:
        for late in tuple(self._late):
            await self._settle(late.batch, late.settled)
            self._late.remove(late)
            self._let_go(late.batch)

    async def _probe(self) -> bool:
        if self._outage.next_in > 0:
            return False
        error = await self._flight.ping()
        if error is not None:
            self._judge.pause(error, at_once=False)
            return False
        after = self._outage.answer()
        self._observers.emit(events.Resumed(route=self.route.name, after=after))
        return True

    async def _read(self, lanes: Sequence[Lane]) -> Sequence[Entry]:
        """Read this round's share of the free lanes, or the other free lanes if it is empty."""
        free = self._hands.free(lanes)
        share = self._hands.share(free, lanes)
        rested = self._hands.rested
        entries = await self._look(share)
        # The per-lane limit is rounded down, so a batch from a backlog may not be full, but it is
        # rarely less than half full. If it is, the next round just starts a little later.
        full = 2 * len(entries) > self._options.batch
        if rested and full:
            entries = self._hands.part(entries)
            self.nudge.set()
        elif entries and self._hands.leaves(share, free, full=full):
            self.nudge.set()
        if entries or len(share) == len(free):
            return entries
        return await self._look([lane for lane in free if lane not in share])

    async def _look(self, lanes: Sequence[Lane]) -> Sequence[Entry]:
        if not lanes:
            return ()
        limit = self._options.batch + min(len(self._suspects), self._options.batch)
        entries = await self._store.read(
            lanes,
            limit=limit,
            per_lane=max(1, limit // self._hands.busy(lanes)),
            max_bytes=self._options.max_batch_bytes,
            skip=self._hands.rows(),
        )
        self._hands.saw(lanes, entries)
        return entries

    async def _occupied(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> Batch:
        """Mark these entries as in flight, dropping those whose lane is no longer owned."""
        found = {entry.lane for entry in entries}
        kept = await self._tenure.occupy([lane for lane in lanes if lane.number in found])
        owned = {lane.number: lane for lane in sorted(kept)}
        batch = Batch(tuple(entry for entry in entries if entry.lane in owned), owned)
        self._hands.take(batch)
        return batch

    async def _planned(self, batch: Batch, done: Step) -> _Round:
        todo = plan(
            batch.entries,
            suspects=self._suspects.alone,
            now=self.sweeping.now(),
            park=self.route.on_dead == "park",
        )
        for entry, expected in todo.misplaced:
            self._observers.emit(events.LaneMismatch(entry=entry, expected=expected))
        held = 0
        if todo.hold:
            held = await self._store.hold(tuple(batch.lanes.values()), todo.hold)
            self._observers.emit(events.Held(route=self.route.name, count=held))
        # A message that may have broken the connection runs in isolation, so that it neither fails
        # other messages nor is blamed for them. A key that is spread over two lanes stays in order
        # only if rounds run one at a time.
        apart = bool(todo.misplaced) or self._suspects.remember(batch.entries)
        done += Step(read=len(batch.entries), held=held)
        return _Round(self._hands.without(batch, todo.hold), todo, done, apart)

    # The rest of a round: concurrent with other rounds

    async def _carry_out(self, begun: _Round) -> Step:
        """Publish and settle what was read."""
        batch, todo = begun.batch, begun.todo
        try:
            if begun.apart:
                await self._hands.empty()
            with self._hands.under_way():
                if self.route.at_most_once:
                    return begun.done + await self._forget_and_send(batch, todo)
                answers = await self._flight.send(todo.send, batch.lanes) if todo.send else []
                done = await self._settled(batch, [*todo.give_up, *self._judge.judge(answers)])
                for entry in sorted(todo.alone, key=lambda entry: self._suspects.turn(entry.seq)):
                    if self._outage.active:
                        break
                    done += await self._alone(batch, entry)
            return begun.done + done
        finally:
            if all(late.batch is not batch for late in self._late):
                self._let_go(batch)

    def _let_go(self, batch: Batch) -> None:
        self._hands.put(batch)
        self._tenure.vacate(batch.lanes.values())

    async def _forget_and_send(self, batch: Batch, todo: Plan) -> Step:
        """Delete the rows and then publish the messages: at-most-once delivery.

        The rows are deleted even with `keep_sent`, because it is not yet known which will be sent.
        """
        done = await self._settled(batch, todo.give_up)
        whole = [*todo.send, *todo.alone]
        if not whole or self._flight.too_late:
            return done
        forgotten = [Settled(entry=entry, outcome=Sent()) for entry in whole]
        ours = await self._write(batch, forgotten, keep=False)
        answers = await self._flight.send(
            [entry for entry in whole if entry.seq in ours], batch.lanes
        )
        self._judge.judge(answers)
        errors = {entry.seq: error for entry, error in answers}
        unsent = BrokerUnavailable("not given to the broker: the lane was lost meanwhile")
        sent = 0
        for entry in whole:
            self._suspects.clear(entry.seq)
            if entry.seq not in ours:
                continue
            if (error := errors.get(entry.seq, unsent)) is None:
                sent += 1
                self._observers.emit(events.Sent(entry=entry))
            else:
                self._observers.emit(events.Dropped(entry=entry, error=why(error)))
        return done + Step(sent=sent, refused=len(ours) - sent)

    async def _alone(self, batch: Batch, entry: Entry) -> Step:
        """Publish a suspect alone, between two probes."""
        before = await self._flight.ping()
        if before is not None:
            self._judge.pause(before, at_once=False)
            return Step()
        answers = await self._flight.send([entry], batch.lanes)
        unknown = any(isinstance(error, OutcomeUnknown) for _, error in answers)
        after = await self._flight.ping() if unknown else None
        return await self._settled(batch, self._judge.alone(entry, answers, after))

    async def _settled(self, batch: Batch, settled: Sequence[Settled]) -> Step:
        """Settle; if the store fails, keep the outcomes and their batch for the next round."""
        if not settled:
            return Step()
        try:
            await self._settle(batch, settled)
        except Exception:
            self._late.append(_Late(batch, settled))
            raise
        return counted(settled)

    async def _settle(self, batch: Batch, settled: Sequence[Settled]) -> None:
        """Record the outcomes in the store and emit their events."""
        done = await self._write(batch, settled, keep=self._options.keep_sent)
        for one in settled:
            if one.entry.seq in done:
                self._report(one)

    async def _write(
        self, batch: Batch, settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Settle in the store; return the seqs that this relay still owned.

        Shielded from cancellation, which would cause duplicates of confirmed messages.
        """
        lanes = tuple(batch.lanes.values())
        done = await to_its_end(self._store.settle(lanes, settled, keep=keep))
        refused = tuple(one.entry for one in settled if one.entry.seq not in done)
        if refused:
            self._observers.emit(events.SettleRefused(route=self.route.name, entries=refused))
            self._suspects.forget()
            self._tenure.doubt()
        return done

    def _report(self, settled: Settled) -> None:
        entry, outcome = settled.entry, settled.outcome
        if not isinstance(outcome, Sent) and outcome.attempted:
            entry = replace(entry, attempts=entry.attempts + 1)
        match outcome:
            case Sent():
                self._observers.emit(events.Sent(entry=entry))
            case Retry(delay=delay, error=error):
                self.sweeping.within(delay)
                self._observers.emit(events.Retried(entry=entry, delay=delay, error=error))
            case Dead(error=error, blocks=blocks):
                self._suspects.clear(entry.seq)
                self._observers.emit(events.Dead(entry=entry, error=error, blocks=blocks))
            case _:
                assert_never(outcome)
