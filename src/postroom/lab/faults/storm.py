"""The storm: inject random faults into all components, on a seeded schedule."""

import asyncio
import math
import random
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from postroom.lab import inspection
from postroom.lab.errors import Unmet, Unusable
from postroom.lab.faults import broker_outages, database_outages
from postroom.lab.harness import LIMIT, Stage
from postroom.lab.processes import Actor
from postroom.lab.shop import CONSUMERS

Kind = Literal[
    "kill", "freeze", "stop", "lock", "crash", "restart", "cut", "broker-crash", "broker-restart"
]
Part = Literal["orders", "relay", "consumer"]

_EVERY = 0.45
"""The mean interval between faults, in seconds."""
_RELAYS = 3
_SERVICES = 3
_EACH_CONSUMER = 2
_SMUDGED = 0.05
"""Fraction of orders whose first attempts fail in the consumers."""
_STARTS = 100
"""The consumers' crash-loop limit; high, because the storm causes every crash, not a message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Blow:
    """One scheduled fault."""

    at: float
    """Seconds after the start of the storm."""
    kind: Kind
    part: Part
    which: int
    """Selects the process of that role, or the database to lock, modulo their number."""
    lasts: float = 0
    """Seconds that a freeze, lock or server outage lasts."""


_KINDS: Mapping[Kind, float] = {"kill": 14, "freeze": 2, "stop": 1, "lock": 2}
_SERVER_KINDS: Mapping[Kind, float] = {"crash": 1, "restart": 1, "cut": 2}
"""Weights of database server faults: kill, clean restart and terminated sessions."""
_BROKER_KINDS: Mapping[Kind, float] = {"broker-crash": 0.6, "broker-restart": 0.2}
"""Weights of broker faults. Many are skipped, because a broker takes seconds to restart."""


def schedule(
    seed: int, seconds: float, *, server: bool = False, broker: bool = False
) -> Sequence[Blow]:
    """Return the fault schedule; a longer storm with the same seed starts the same way.

    `server` and `broker` add faults for a database server or broker that the lab started.
    """
    chance = random.Random(seed)  # noqa: S311
    kinds = {
        **_KINDS,
        **(_SERVER_KINDS if server else {}),
        **(_BROKER_KINDS if broker else {}),
    }
    blows = [one for one in _FIRST if one.at < seconds and one.kind in kinds]
    at = 1.0
    while True:
        kind = chance.choices(list(kinds), list(kinds.values()))[0]
        part: Part = chance.choices(("orders", "relay", "consumer"), (3, 4, 5))[0]
        blow = Blow(
            at=round(at, 3),
            kind=kind,
            part=part,
            which=chance.randrange(1000),
            lasts=round(chance.uniform(*_LASTS[kind]), 3),
        )
        at += chance.uniform(0.5, 1.5) * _EVERY
        if blow.at >= seconds:
            return sorted(blows, key=lambda blow: blow.at)
        blows.append(blow)


_LASTS: Mapping[Kind, tuple[float, float]] = {
    "kill": (0, 0),
    "stop": (0, 0),
    "cut": (0, 0),
    "freeze": (1, 4),
    "lock": (0.3, 2.5),
    "crash": (0.1, 1.5),
    "restart": (0.1, 1.5),
    "broker-crash": (0.1, 1.5),
    "broker-restart": (0.1, 1.5),
}
_FIRST = (
    Blow(at=3, kind="lock", part="relay", which=0, lasts=2.5),
    Blow(at=4, kind="broker-crash", part="relay", which=0, lasts=0.5),
    Blow(at=5, kind="crash", part="relay", which=0, lasts=0.5),
)
"""Fixed early faults, so that every storm has an outage of the broker and the database server."""


class Storm:
    """Injects scheduled faults into a shop, and restarts processes that exit."""

    def __init__(self, seconds: float, seed: int, *, naive: bool = False) -> None:
        """Follow the schedule of that seed."""
        self._seconds = seconds
        self._seed = seed
        self._naive = naive
        self._pending: set[asyncio.Task[None]] = set()
        self._server = asyncio.Lock()
        """Held while the database server is down."""
        self._spared_until = 0.0
        """The event loop time until which broker faults are skipped."""

    @property
    def patience(self) -> float:
        """Seconds allowed for the backlog to drain; a longer storm leaves a larger backlog."""
        return LIMIT + self._seconds

    async def play(self, stage: Stage) -> None:
        """Start the shop, inject the faults, and let it recover."""
        await self._start(stage)
        stage.restarts = True
        loop = asyncio.get_running_loop()
        began = loop.time()
        server, broker = stage.site.server is not None, stage.site.broker is not None
        for blow in schedule(self._seed, self._seconds, server=server, broker=broker):
            await asyncio.sleep(max(0.0, began + blow.at - loop.time()))
            self._strike(stage, blow)
        await asyncio.sleep(max(0.0, began + self._seconds - loop.time()))
        await asyncio.gather(*self._pending)
        stage.restarts = False
        stage.healed()
        await self._close(stage)
        if not self._naive:
            await stage.settle_down()
            await stage.still(self.patience)
            stage.check("no message became a dead letter", not inspection.reasons(stage.places))

    async def _start(self, stage: Stage) -> None:
        prefix = "naive-" if self._naive else ""
        for consumer in CONSUMERS:
            for number in range(1, _EACH_CONSUMER + 1):
                name = f"{consumer}-{number}"
                stage.start(f"{prefix}consumer", name, consumer=consumer, starts=_STARTS)
        if not self._naive:
            for _ in range(_RELAYS):
                stage.start("relay")
        for _ in range(_SERVICES):
            stage.start(f"{prefix}orders", per_second=15, smudged=_SMUDGED)
        await stage.ready()

    async def _close(self, stage: Stage) -> None:
        """Stop the order services before verification; restart the baseline's consumers."""
        services = [actor for actor in stage.actors.values() if "orders" in actor.brief.role]
        for actor in services:
            actor.thaw()
            actor.terminate()
        await stage.ended(*services)
        if self._naive:
            for actor in stage.actors_of("naive-consumer"):
                actor.thaw()
                if not actor.running:
                    actor.start()
            await stage.ready(*stage.actors_of("naive-consumer"))

    def _strike(self, stage: Stage, blow: Blow) -> None:
        match blow.kind:
            case "lock":
                self._begin(self._lock(stage, blow))
            case "crash" | "restart":
                self._begin(self._end_server(stage, blow))
            case "broker-crash" | "broker-restart":
                self._begin(self._end_broker(stage, blow))
            case "cut":
                with suppress(Unusable):
                    database_outages.end_sessions(stage, 5)
            case _:
                self._strike_process(stage, blow)

    def _strike_process(self, stage: Stage, blow: Blow) -> None:
        actor = self._target(stage, blow)
        if actor is None:
            return
        match blow.kind:
            case "kill":
                actor.kill()
            case "stop":
                actor.thaw()
                actor.terminate()
            case _:
                self._begin(self._freeze(actor, blow.lasts))

    def _target(self, stage: Stage, blow: Blow) -> Actor | None:
        part = f"naive-{blow.part}" if self._naive else blow.part
        if part == "naive-relay":
            part = "naive-orders"
        actors = [actor for actor in stage.actors_of(part) if actor.running]
        return actors[blow.which % len(actors)] if actors else None

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        self._pending.add(asyncio.create_task(work))

    async def _freeze(self, actor: Actor, seconds: float) -> None:
        actor.freeze()
        await asyncio.sleep(seconds)
        actor.thaw()

    async def _end_server(self, stage: Stage, blow: Blow) -> None:
        async with self._server:
            await (
                database_outages.crash(stage)
                if blow.kind == "crash"
                else database_outages.shut_down(stage)
            )
            await asyncio.sleep(blow.lasts)
            await database_outages.start(stage)

    async def _end_broker(self, stage: Stage, blow: Blow) -> None:
        """Restart the broker, unless it is down or has been up for less time than it was down."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        if began < self._spared_until:
            return
        self._spared_until = math.inf
        crashes = blow.kind == "broker-crash"
        await (broker_outages.crash(stage) if crashes else broker_outages.shut_down(stage))
        await asyncio.sleep(blow.lasts)
        await broker_outages.start(stage)
        self._spared_until = loop.time() * 2 - began

    async def _lock(self, stage: Stage, blow: Blow) -> None:
        databases = ("shop", *stage.places.consumers)
        names = databases if stage.places.broker_address else ("broker", "broker", *databases)
        with suppress(Unmet):
            # Locking fails while the database server is down.
            locker = await stage.lock(names[blow.which % len(names)])
            await asyncio.sleep(blow.lasts)
            await stage.unlock(locker)
