"""The scenario API: control a shop's processes, inject faults, wait and record checks."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any

from postroom.desk import Desk
from postroom.lab import inspection, shop
from postroom.lab.async_helpers import connected
from postroom.lab.brokers.base import LEASE
from postroom.lab.databases.provider import Site
from postroom.lab.environment import prepare
from postroom.lab.errors import Unmet, Unusable
from postroom.lab.faults.faulty_broker import Faults
from postroom.lab.fork_server import Nursery
from postroom.lab.processes import Actor, end, kill
from postroom.lab.roles.config import Brief
from postroom.lab.timeline import Marks
from postroom.message import State

PATIENCE = 8 * LEASE
"""Seconds without any progress after which the remaining messages count as stuck."""
LIMIT = 60.0
"""The maximum timeout of `Stage.until` and the default of `Stage.still`, in seconds."""
_GLANCE = 0.03
_SAMPLE = 0.25
_SELDOM = 20
"""The minimum pause between samples, as a multiple of a sample's duration, to limit overhead."""


class Stage:
    """One running shop, as controlled by a scenario."""

    def __init__(
        self,
        site: Site,
        nursery: Nursery,
        *,
        seed: int = 0,
        plant: str = "",
        customers: int = 10,
        messages: int = 0,
        timed: bool = False,
    ) -> None:
        """Prepare a shop at this site; `open` creates it."""
        self.site = site
        self.places = site.places
        self.through = site.places.address
        """The database URL that new processes use."""
        self.server_kills = 0
        """How many times the database server was killed with SIGKILL."""
        self.broker_kills = 0
        """How many times the broker was killed with SIGKILL."""
        self.messages = messages
        """The number of orders for scenarios that accept one; 0 for their default."""
        self.seed = seed
        self.plant = plant
        self.marks = Marks()
        self.actors: dict[str, Actor] = {}
        self.checks: list[tuple[str, bool]] = []
        """The scenario's own checks, as (description, passed)."""
        self.excused: set[str] = set()
        """Ids exempt from the order check: dead under `continue`, then replayed."""
        self.restarts = False
        """Whether processes that exit are restarted at once."""
        self.customers = customers
        self._nursery = nursery
        self._timed = timed
        self.healed_at: float | None = None
        """The monotonic time at which the last fault ended."""
        self._quiet_at: float | None = None
        self._tending: asyncio.Task[None] | None = None
        self._at_the_end: list[Callable[[], None]] = []

    async def open(self) -> None:
        """Create the files, tables and topology, and start monitoring processes."""
        self.places.create()
        await prepare(self.places, self.customers)
        self._tending = asyncio.create_task(self._tend())

    async def rest(self) -> None:
        """Stop every process, so that no message is in flight during verification."""
        await end(list(self.actors.values()))

    async def close(self) -> None:
        """Stop or kill all remaining processes, and run the cleanup callbacks."""
        actors = list(self.actors.values())
        try:
            if self._tending is not None:
                self._tending.cancel()
                with suppress(asyncio.CancelledError):
                    await self._tending
            await end(actors)
        finally:
            kill(actors)
            self.marks.close()
            for work in self._at_the_end:
                await asyncio.to_thread(work)

    def at_the_end(self, work: Callable[[], None]) -> None:
        """Register a cleanup callback, to run after verification and after all processes exit."""
        self._at_the_end.append(work)

    def move(self, address: str) -> None:
        """Switch to another database URL, for the lab and for newly created processes."""
        self.places.move(address)
        self.through = address

    # Processes

    def start(self, role: str, name: str = "", **fields: Any) -> Actor:
        """Start a process with this role."""
        number = len(self.actors_of(role)) + 1
        brief = Brief(
            role=role,
            name=name or f"{role}-{number}",
            root=str(self.places.root),
            address=self.through,
            schema=self.places.schema,
            broker=self.places.broker_address,
            number=number,
            seed=self.seed * 100 + number,
            plant=self.plant,
            customers=self.customers,
            lease=self.places.broker.lease,
            publish_timeout=self.places.broker.lease / 2,
        )
        actor = Actor(
            brief.but(**fields), self._nursery, Marks() if role == "locker" else self.marks
        )
        self.actors[actor.name] = actor
        actor.start()
        return actor

    def start_consumers(self, count: int = 1, **fields: Any) -> Sequence[Actor]:
        """Start that many processes of each consumer."""
        return [
            self.start("consumer", f"{consumer}-{number}", consumer=consumer, **fields)
            for consumer in self.places.consumers
            for number in range(1, count + 1)
        ]

    def actors_of(self, role: str) -> Sequence[Actor]:
        """Return all processes with this role."""
        return [actor for actor in self.actors.values() if actor.brief.role == role]

    @property
    def killed(self) -> Mapping[str, int]:
        """The number of processes killed with SIGKILL, by role; a server counts as one."""
        counts = Counter({"server": self.server_kills, "broker": self.broker_kills})
        for actor in self.actors.values():
            counts[actor.brief.role.removeprefix("naive-")] += actor.kills
        return {part: count for part, count in counts.items() if count}

    @property
    def kills(self) -> int:
        """The total number of processes killed with SIGKILL."""
        return sum(self.killed.values())

    # Waiting

    async def until(self, what: str, condition: Callable[[], bool], seconds: float = 30) -> None:
        """Wait until the condition holds. Raises Unmet on timeout."""
        end = time.monotonic() + min(seconds, LIMIT)
        while not _holds(condition):
            if time.monotonic() > end:
                raise Unmet(what)
            await asyncio.sleep(_GLANCE)

    async def ready(self, *actors: Actor) -> None:
        """Wait until these processes (by default all) are ready or have exited."""
        for actor in actors or tuple(self.actors.values()):
            await self.until(f"{actor.name} starts", partial(_has_started, actor))

    async def ended(self, *actors: Actor, seconds: float = 30) -> None:
        """Wait until these processes have ended."""
        for actor in actors:
            await self.until(f"{actor.name} exits", partial(_has_ended, actor), seconds)

    async def stop(self, *actors: Actor) -> None:
        """Send SIGTERM to these processes, and wait until they have exited."""
        for actor in actors:
            actor.terminate()
        await self.ended(*actors)

    async def frozen(self, actor: Actor, seconds: float = 30) -> None:
        """Wait until a process is frozen."""
        await self.until(f"{actor.name} freezes", lambda: actor.frozen, seconds)

    async def moving(self, count: int = 5, seconds: float = 30) -> None:
        """Wait until that many more effects have been committed."""
        before = inspection.effect_count(self.places)
        await self.until(
            "more orders take effect",
            lambda: inspection.effect_count(self.places) >= before + count,
            seconds,
        )

    async def wait_for_orders(self, count: int = 20) -> None:
        """Wait until that many more orders have been committed."""
        before = inspection.order_count(self.places)
        await self.until(
            f"{count} more orders are committed",
            lambda: inspection.order_count(self.places) >= before + count,
        )

    async def goes_on(self, after: str, seconds: float) -> None:
        """Check that an order placed now takes effect in every consumer within `seconds`."""
        if not self._timed:
            raise RuntimeError("set `timed=True`: concurrent scenarios distort recovery time")
        began = time.monotonic()
        placed: list[str] = []

        def place() -> bool:
            placed.append(self.place(0))
            return True

        await self.until(f"an order is committed after {after}", place, seconds)
        await self.until(
            f"the order takes effect within {seconds:g} s",
            lambda: inspection.in_effect(self.places, placed[-1]),
            seconds - (time.monotonic() - began),
        )
        took = time.monotonic() - began
        self.check(f"an order took effect {took:.1f} s after {after}", took <= seconds)

    async def still(self, seconds: float = LIMIT) -> None:
        """Wait until every message is finished.

        Raises Unmet when nothing at all has moved for PATIENCE seconds, or after `seconds`.
        """
        end = time.monotonic() + seconds
        seen, moved_at = "", time.monotonic()
        while True:
            began = time.monotonic()
            try:
                left, state = inspection.outstanding(self.places)
            except Unusable as error:
                left, state = 1, str(error)
            if not left:
                self._quiet_at = self._quiet_at or time.monotonic()
                return
            if state != seen:
                seen, moved_at = state, time.monotonic()
            if began > min(end, moved_at + PATIENCE):
                raise Unmet(f"the backlog drains ({left} left)")
            await asyncio.sleep(max(_GLANCE, (time.monotonic() - began) * 2))

    async def settle_down(self, *, relays: int = 1, consumers: int = 1) -> None:
        """Remove all faults, stop the order services, and start missing relays and consumers."""
        Faults().write(self.places.faults)
        self.restarts = False
        for actor in self.actors.values():
            actor.thaw()
            if actor.brief.role == "locker":
                actor.terminate()
        await self._close_the_shop()
        self._start_missing("relay", relays)
        self._start_missing_consumers(consumers)
        await self.ready(*(a for a in self.actors.values() if a.running))

    async def _close_the_shop(self) -> None:
        """Stop order services that have no fixed count, and wait for all of them to exit."""
        services = self.actors_of("orders")
        for service in services:
            if not service.brief.orders:
                service.terminate()
        await self.ended(*services)

    def _start_missing(self, role: str, count: int) -> None:
        running = [actor for actor in self.actors_of(role) if actor.running]
        ended = [actor for actor in self.actors_of(role) if not actor.running]
        for _ in range(count - len(running)):
            if ended:
                ended.pop(0).start(point=None)
            else:
                self.start(role)

    def _start_missing_consumers(self, count: int) -> None:
        for consumer in self.places.consumers:
            for number in range(1, count + 1):
                actor = self.actors.get(f"{consumer}-{number}")
                if actor is None:
                    self.start("consumer", f"{consumer}-{number}", consumer=consumer)
                elif not actor.running:
                    actor.start(point=None)

    # Faults

    def fault(self, text: str = "", **fields: Any) -> None:
        """Set the active broker faults; without fields, clear them."""
        Faults(**fields).write(self.places.faults)
        self.marks.end("broker", "fault")
        if fields:
            self.marks.begin("broker", "fault", text)

    async def lock(self, name: str) -> Actor:
        """Start a process that blocks all writers of a database; return once it has the lock."""
        locker = self.start("locker", database=name)
        await self.ready(locker)
        if not locker.said_now("ready"):
            raise Unmet(f"{name} is locked")
        self.marks.begin(name, "fault", "locked")
        return locker

    async def unlock(self, locker: Actor) -> None:
        """Release the lock by stopping the process that holds it."""
        await self.stop(locker)
        self.marks.end(locker.brief.database, "fault")

    def healed(self) -> None:
        """Mark the end of the last fault, from which recovery time is measured."""
        self.healed_at = time.monotonic()
        self._quiet_at = None

    @property
    def recovery(self) -> float:
        """Seconds from the end of the last fault until the backlog drained."""
        if self.healed_at is None:
            return 0.0
        return (self._quiet_at or time.monotonic()) - self.healed_at

    # Direct access to the shop

    def place(self, number: int, *, amount: int = 1000, note: str = "") -> str:
        """Place one order for that customer; return its message's id."""
        with closing(self.places.till()) as till:
            till.begin()
            sent = shop.place(till, shop.customer(number), amount=amount, note=note)
            till.commit()
        return sent.id

    @asynccontextmanager
    async def desk(self) -> AsyncIterator[Desk]:
        """Yield a `Desk` for the shop's outbox."""
        async with connected(self.places.shop.store(patience=timedelta(seconds=LIMIT))) as store:
            yield Desk(store, actor="lab")

    # Checks

    def check(self, what: str, held: bool) -> None:
        """Record the result of a scenario-specific check."""
        self.checks.append((what, held))

    @contextmanager
    def recording_timeouts(self) -> Iterator[None]:
        """Turn a wait that times out in the block into a failed check."""
        try:
            yield
        except Unmet as unmet:
            self.check(f"timed out waiting until: {unmet}", held=False)

    def look_for_accidents(self) -> None:
        """Record a failed check for each unexpected process exit."""
        for actor in self.actors.values():
            actor.look()
            for accident in actor.accidents:
                self.check(accident, held=False)

    def resent(self) -> int:
        """Count the duplicates that the broker accepted."""
        return inspection.resent(self.places)

    def states(self) -> dict[str, int]:
        """Count the outbox rows by state, including states with no rows."""
        counted = inspection.states(self.places.shop)
        return {state.value: counted.get(state.value, 0) for state in State}

    async def _tend(self) -> None:
        sampled, pause = 0.0, _SAMPLE
        while True:
            for actor in list(self.actors.values()):
                actor.look()
                if self.restarts and not actor.running and actor.brief.role != "locker":
                    actor.start(point=None)
            if time.monotonic() - sampled > pause:
                began = time.monotonic()
                with suppress(Unusable):
                    self.marks.level(*inspection.backlog(self.places))
                sampled = time.monotonic()
                pause = max(_SAMPLE, (sampled - began) * _SELDOM)
            await asyncio.sleep(_GLANCE)


def _holds(condition: Callable[[], bool]) -> bool:
    """Evaluate the condition; False if a database or broker is unavailable."""
    try:
        return condition()
    except Unusable:
        return False


def _has_started(actor: Actor) -> bool:
    return bool(actor.said_now("ready")) or not actor.running


def _has_ended(actor: Actor) -> bool:
    return not actor.running
