"""What a relay's dispatchers and a consumer's inbox worker share: waits, probes and settles."""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import assert_never

from postroom import events
from postroom._internal.clock import Clock, aligned
from postroom._internal.tasks import to_its_end
from postroom.events.observers import Observers
from postroom.message import SENSITIVE, Entry
from postroom.policies.route import Route
from postroom.relay.leases import LaneLeases
from postroom.relay.options import RelayOptions
from postroom.relay.outages import Outage
from postroom.relay.results import Step
from postroom.relay.sensitive import settle_calls
from postroom.relay.sweeper import Sweeper
from postroom.store import Store
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Outcome, Retry, Settled


class Wakeup(asyncio.Event):
    """An event that also tells whether only some lanes have changed."""

    lanes: frozenset[int] | None = None
    """The numbers of the lanes with new rows, unless it is clear or has another cause too."""

    def set(self) -> None:
        """Wake the worker for any lane."""
        super().set()
        self.lanes = None

    def set_for(self, lanes: frozenset[int]) -> None:
        """Wake the worker for the new rows of these lanes."""
        if not self.is_set():
            super().set()
            self.lanes = lanes
        elif self.lanes is not None:
            self.lanes |= lanes

    def clear(self) -> None:
        """Forget the causes."""
        super().clear()
        self.lanes = None


class RouteWorker(ABC):
    """Works on the rows of one route, in the lanes that this process owns."""

    def __init__(
        self,
        route: Route,
        store: Store,
        leases: LaneLeases,
        *,
        options: RelayOptions,
        clock: Clock,
        observers: Observers,
    ) -> None:
        self.route = route
        self.wakeup = Wakeup()
        """Set when the outbox may have changed, or when there is work for another round."""
        self.sweeper = Sweeper(store, options=options, clock=clock, observers=observers)
        self.store = store
        self.leases = leases
        self.options = options
        self._clock = clock
        self.observers = observers
        self.outage = Outage(options.probe, clock)
        self._longest_probe_delay = timedelta.max
        self._waiting = asyncio.Lock()
        self._timer: asyncio.Timeout | None = None

    @property
    @abstractmethod
    def idle(self) -> bool:
        """Whether no message is in flight."""

    @abstractmethod
    async def round(self) -> Step:
        """Do the work that is ready; after an idle result, the caller waits for work."""

    @abstractmethod
    async def flush(self) -> None:
        """At shutdown, settle what is left."""

    @abstractmethod
    async def _ping(self) -> str | None:
        """Return why the route's destination cannot be used now, or None if it can."""

    @property
    def wants_commits(self) -> bool:
        """Whether to listen for commits; a round that is in flight polls again anyway."""
        return self.idle

    @property
    def only_polls(self) -> bool:
        """Whether its next round would only look for work, which a shared poll can do for it."""
        return self.idle and self.reachable and bool(self.leases.lanes(self.route.name))

    @property
    def is_caught_up(self) -> bool:
        """Whether it may wait for a wake-up although its last round had work."""
        return False

    @property
    def may_skip_round(self) -> bool:
        """Whether a shared poll has found nothing for it, and nothing has happened since."""
        if self.wakeup.is_set() or not self.sweeper.is_deferred:
            return False
        return self.only_polls and self.sweeper.next_in > 0

    async def step(self) -> Step:
        """Do the work that is ready. Never sleeps."""
        return await self.round()

    async def prepare_stop(self) -> None:  # noqa: B027 - optional
        """Do the last work that needs the idle lanes."""

    @property
    def reachable(self) -> bool:
        """Whether the broker is reachable, judging by the last call."""
        return not self.outage.active

    @property
    def next_in(self) -> float:
        """Seconds until the next probe or sweep is due; may be negative."""
        if self.outage.active:
            return self.outage.next_in
        if not self.leases.lanes(self.route.name):
            return math.inf
        return self.sweeper.next_in

    def can_sweep(self) -> bool:
        """Return False while the sweeps of its lanes fail, although rounds between them succeed."""
        return not (self.sweeper.failing and self.leases.lanes(self.route.name))

    async def wait_for_work(self, longest: timedelta) -> None:
        """Wait for a wake-up or until something is due; only one waiter wakes at a time."""
        # This loop's round may have scheduled a retry or a probe after another began to wait.
        self.update_timer(longest)
        async with self._waiting:
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(self._deadline(longest)) as self._timer:
                        await self.wakeup.wait()
            finally:
                self._timer = None

    def update_timer(self, longest: timedelta = timedelta.max) -> None:
        """End the current wait earlier, if something has become due before its end."""
        timer = self._timer
        if timer is not None and not timer.expired():
            timer.reschedule(min(timer.when() or math.inf, self._deadline(longest)))

    def _deadline(self, longest: timedelta) -> float:
        seconds = min(aligned(longest.total_seconds()), max(self.next_in, 0.001))
        return asyncio.get_running_loop().time() + seconds

    async def check_broker(self) -> None:
        """Probe the broker, so that an outage is detected before a message arrives.

        Does nothing while messages are in flight or during a known outage.
        """
        if not self.idle or self.outage.active:
            return
        error = await self._ping()
        if error is None:
            self.observers.emit(events.Reached(route=self.route.name))
        elif not self.outage.active:
            self.pause(error)

    async def _probe(self) -> bool:
        if self.outage.next_in > 0:
            return False
        error = await self._ping()
        if error is not None:
            self.pause(error, at_most=self._longest_probe_delay)
            return False
        after = self.outage.end()
        self.observers.emit(events.Resumed(route=self.route.name, after=after))
        return True

    async def settle(
        self, lanes: Iterable[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Settle in the store; return the seqs that this relay still owned.

        Shielded from cancellation, which would cause duplicates of confirmed messages. A sensitive
        row that is sent is deleted whatever `keep` says.
        """
        if keep and any(SENSITIVE in row.entry.message.headers for row in settled):
            done = await to_its_end(self._settle_sensitive(tuple(lanes), settled))
        else:
            done = await to_its_end(self.store.settle(tuple(lanes), settled, keep=keep))
        if len(done) < len(settled):
            refused = tuple(row.entry for row in settled if row.entry.seq not in done)
            self.observers.emit(events.SettleRefused(route=self.route.name, entries=refused))
            self.leases.invalidate()
        return done

    async def _settle_sensitive(
        self, lanes: Sequence[Lane], settled: Sequence[Settled]
    ) -> frozenset[int]:
        """Each call is fenced. As after any failed settle, an error may follow a commit."""
        done: set[int] = set()
        for call in settle_calls(settled):
            done |= await self.store.settle(lanes, call.settled, keep=call.keep)
        return frozenset(done)

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold the rows behind their keys' heads, so that reads skip them; return how many."""
        if not entries:
            return 0
        held = await self.store.hold(lanes, entries)
        self.observers.emit(events.Held(route=self.route.name, count=held))
        return held

    def report_failure(self, entry: Entry, outcome: Retry | Dead) -> None:
        """Emit the event of a settled failure, and schedule the sweep for its retry."""
        if outcome.attempted:
            entry = replace(entry, attempts=entry.attempts + 1)
        match outcome:
            case Retry(delay=delay, error=error):
                self.sweeper.within(delay)
                self.observers.emit(events.Retried(entry=entry, delay=delay, error=error))
            case Dead(error=error, blocks=blocks):
                self.observers.emit(events.Dead(entry=entry, error=error, blocks=blocks))
            case _:
                assert_never(outcome)

    def pause(self, error: str, at_most: timedelta = timedelta.max) -> None:
        """Stop the route until a probe succeeds, after a backoff."""
        delay = self.outage.fail(immediately=False, at_most=at_most)
        self.observers.emit(events.Paused(route=self.route.name, error=error, delay=delay))


def may_settle_again(outcome: Outcome) -> bool:
    """Return whether a settle that failed, but may have committed, can be repeated.

    A parked row keeps its seq when it is replayed, so a second settle could undo that replay. If
    the first did not commit, the row is tried again.
    """
    return not (isinstance(outcome, Dead) and outcome.blocks)
