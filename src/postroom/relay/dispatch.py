"""One route of a relay: rounds of sweep, read, publish, settle, several beside each other."""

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
from postroom.relay.carrier import Carrier, RelayBroker, carrier_of, why
from postroom.relay.flight import Flight
from postroom.relay.hands import Batch, Hands
from postroom.relay.options import RelayOptions
from postroom.relay.outage import Outage
from postroom.relay.plan import Plan, plan
from postroom.relay.step import Step, counted
from postroom.relay.suspects import Suspects
from postroom.relay.sweeping import Sweeping
from postroom.relay.tenure import Tenure
from postroom.relay.verdict import Judge
from postroom.route import Route
from postroom.store import Store, consumer_of


@dataclass(frozen=True, slots=True)
class _Round:
    """A batch that was read, and what is to happen to it."""

    batch: Batch
    todo: Plan
    done: Step
    apart: bool
    """Whether nothing else may be under way beside it."""


@dataclass(frozen=True, slots=True)
class _Late:
    """What could not be written down, because the store was away."""

    batch: Batch
    settled: Sequence[Settled]


class Dispatch:
    """Moves the messages of one route, in the lanes that are ours.

    Rounds begin one after the other, and go on beside each other: while one waits for the broker
    the next is read, and the last one settled. `Hands` keeps them apart.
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
        """Serve that route between that store and that broker."""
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
        """Whether the broker answered last."""
        return not self._outage.active

    @property
    def idle(self) -> bool:
        """Whether no round is under way."""
        return self._hands.idle

    @property
    def next_in(self) -> float:
        """Seconds until a round is worth while without any wake-up; may be below 0."""
        if self._outage.active:
            return self._outage.next_in
        if not self._tenure.lanes(self.route.name):
            return math.inf
        return self.sweeping.next_in

    async def step(self) -> Step:
        """Do the rounds that can be done beside each other now, to their end. Never sleeps."""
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
        """Do one round to its end; nothing where others have in their hands all there is."""
        async with self._turn:
            # Cleared before the look: a wake-up during it must lead to another one.
            self.nudge.clear()
            begun = await self._begin()
            if isinstance(begun, Step):
                return begun
            if begun.apart:
                return await self._carry_out(begun)
        return await self._carry_out(begun)

    async def flush(self) -> None:
        """Settle what the store could not take before, for there will be no other round."""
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
        """Wait for a nudge, or until something is due; of several that rest one alone is woken."""
        async with self._lookout:
            seconds = min(longest.total_seconds(), max(self.next_in, 0.001))
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self.nudge.wait()

    async def look(self) -> None:
        """Ask whether the broker is there, so that an outage is known before a message comes.

        Does nothing while messages are under way, or while an outage is known.
        """
        if not self.idle or self._outage.active:
            return
        error = await self._flight.ping()
        if error is None:
            self._observers.emit(events.Reached(route=self.route.name))
        elif not self._outage.active:
            self._judge.pause(error, at_once=False)

    # How a round begins: one at a time

    async def _begin(self) -> _Round | Step:
        """Read a batch and hold what must wait; return what is to be sent, if there is any."""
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
        """Read a share of what no other round has in its hands, or else the rest of it."""
        free = self._hands.free(lanes)
        share = self._hands.share(free, lanes)
        rested = self._hands.rested
        entries = await self._look(share)
        # Each lane was asked for its share, rounded down: with more behind it a batch is seldom
        # less than half full. Where it is, the next round comes by itself, a little later.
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
        """Take these entries into our hands, as far as their lanes are still ours."""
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
        # What may have ended the connection must not take others with it, nor they accuse it;
        # and of a key in two lanes only rounds one after the other keep the order.
        apart = bool(todo.misplaced) or self._suspects.remember(batch.entries)
        done += Step(read=len(batch.entries), held=held)
        return _Round(self._hands.without(batch, todo.hold), todo, done, apart)

    # How it goes on: beside others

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
        """Delete the rows and then send the messages: at most once.

        Deleted, and not kept as sent, whatever the options say: nobody will know of each.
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
        """Send a suspect by itself, between two probes."""
        before = await self._flight.ping()
        if before is not None:
            self._judge.pause(before, at_once=False)
            return Step()
        answers = await self._flight.send([entry], batch.lanes)
        unknown = any(isinstance(error, OutcomeUnknown) for _, error in answers)
        after = await self._flight.ping() if unknown else None
        return await self._settled(batch, self._judge.alone(entry, answers, after))

    async def _settled(self, batch: Batch, settled: Sequence[Settled]) -> Step:
        """Settle; what the store cannot take now is kept, with its batch, for the next round."""
        if not settled:
            return Step()
        try:
            await self._settle(batch, settled)
        except Exception:
            self._late.append(_Late(batch, settled))
            raise
        return counted(settled)

    async def _settle(self, batch: Batch, settled: Sequence[Settled]) -> None:
        """Write down what the broker said, and tell the observers."""
        done = await self._write(batch, settled, keep=self._options.keep_sent)
        for one in settled:
            if one.entry.seq in done:
                self._report(one)

    async def _write(
        self, batch: Batch, settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Settle in the store; return the seqs that were still ours.

        Cancelling does not stop it: what the broker confirmed would be sent a second time.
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
