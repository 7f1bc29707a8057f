"""The storm: inject random faults into all components, on a seeded schedule."""

import asyncio
import math
import random
from collections import Counter
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from postroom.lab import inspection
from postroom.lab.brokers.base import StandIn
from postroom.lab.errors import Unavailable, WaitTimeout
from postroom.lab.faults import broker_outages, database_outages, hosted
from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.processes import Process
from postroom.lab.shop import CONSUMERS

FaultKind = Literal[
    "kill",
    "freeze",
    "stop",
    "lock",
    "crash",
    "restart",
    "cut",
    "broker-crash",
    "broker-restart",
    "lock-expiry",
    "throttle",
    "broker-cut",
    "broker-freeze",
]
Role = Literal["orders", "relay", "consumer"]

_FAULT_INTERVAL = 0.45
"""The mean interval between faults, in seconds."""
_RELAYS = 3
_SERVICES = 3
_EACH_CONSUMER = 2
_FLAKY = 0.05
"""Fraction of orders whose first attempts fail in the consumers."""
_STARTS = 100
"""The consumers' crash-loop limit; high, because the storm causes every crash, not a message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One scheduled fault."""

    at: float
    """Seconds after the start of the storm."""
    kind: FaultKind
    role: Role
    index: int
    """Selects the process of that role, or the database to lock, modulo their number."""
    duration: float = 0
    """Seconds that a freeze, lock or server outage lasts."""


_WEIGHTS: Mapping[FaultKind, float] = {"kill": 14, "freeze": 2, "stop": 1, "lock": 2}
_SERVER_WEIGHTS: Mapping[FaultKind, float] = {"crash": 1, "restart": 1, "cut": 2}
"""Weights of database server faults: kill, clean restart and terminated sessions."""
_BROKER_WEIGHTS: Mapping[FaultKind, float] = {"broker-crash": 0.6, "broker-restart": 0.2}
"""Weights of broker faults. Many are skipped, because a broker takes seconds to restart."""
_STAND_IN_WEIGHTS: Mapping[FaultKind, float] = {
    "lock-expiry": 0.6,
    "throttle": 0.4,
    "broker-cut": 0.4,
    "broker-freeze": 0.2,
}
"""Weights of the faults of a stand-in, which a restart would leave empty."""


def schedule(
    seed: int, seconds: float, *, server: bool = False, broker: bool = False, stand_in: bool = False
) -> Sequence[Fault]:
    """Return the fault schedule; a longer storm with the same seed starts the same way.

    `server`, `broker` and `stand_in` add faults for a database server, a durable broker or a
    stand-in for a hosted broker that the lab started.
    """
    rng = random.Random(seed)  # noqa: S311
    kinds = {
        **_WEIGHTS,
        **(_SERVER_WEIGHTS if server else {}),
        **(_BROKER_WEIGHTS if broker else {}),
        **(_STAND_IN_WEIGHTS if stand_in else {}),
    }
    faults = [one for one in _FIXED_FAULTS if one.at < seconds and one.kind in kinds]
    at = 1.0
    while True:
        kind = rng.choices(list(kinds), list(kinds.values()))[0]
        role: Role = rng.choices(("orders", "relay", "consumer"), (3, 4, 5))[0]
        fault = Fault(
            at=round(at, 3),
            kind=kind,
            role=role,
            index=rng.randrange(1000),
            duration=round(rng.uniform(*_DURATIONS[kind]), 3),
        )
        at += rng.uniform(0.5, 1.5) * _FAULT_INTERVAL
        if fault.at >= seconds:
            return sorted(faults, key=lambda fault: fault.at)
        faults.append(fault)


_DURATIONS: Mapping[FaultKind, tuple[float, float]] = {
    "kill": (0, 0),
    "stop": (0, 0),
    "cut": (0, 0),
    "freeze": (1, 4),
    "lock": (0.3, 2.5),
    "crash": (0.1, 1.5),
    "restart": (0.1, 1.5),
    "broker-crash": (0.1, 1.5),
    "broker-restart": (0.1, 1.5),
    "lock-expiry": (0, 0),
    "throttle": (0.5, 2.5),
    "broker-cut": (0, 0),
    "broker-freeze": (0.5, 2.5),
}
_FIXED_FAULTS = (
    Fault(at=3, kind="lock", role="relay", index=0, duration=2.5),
    Fault(at=4, kind="broker-crash", role="relay", index=0, duration=0.5),
    Fault(at=2, kind="lock-expiry", role="consumer", index=0),
    Fault(at=4, kind="throttle", role="relay", index=0, duration=0.5),
    Fault(at=6, kind="broker-cut", role="relay", index=0),
    Fault(at=5, kind="crash", role="relay", index=0, duration=0.5),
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
        self._skip_database_until = 0.0
        """The event loop time until which restarts of MySQL are skipped."""
        self._skip_broker_until = 0.0
        """The event loop time until which broker faults are skipped."""
        self._stand_in = asyncio.Lock()
        """Held during a fault of the stand-in: a frozen one cannot take commands."""
        self._hits: Counter[str] = Counter()
        """What the stand-in's faults did, by description."""

    @property
    def drain_timeout(self) -> float:
        """Seconds allowed for the backlog to drain; a longer storm leaves a larger backlog."""
        return MAX_WAIT + self._seconds

    async def run(self, harness: Harness) -> None:
        """Start the shop, inject the faults, and let it recover."""
        await self._start(harness)
        harness.restarts = True
        loop = asyncio.get_running_loop()
        began = loop.time()
        stand_in = isinstance(harness.env.broker, StandIn)
        for fault in schedule(
            self._seed,
            self._seconds,
            server=harness.deployment.server is not None,
            broker=harness.deployment.broker is not None and not stand_in,
            stand_in=stand_in,
        ):
            await asyncio.sleep(max(0.0, began + fault.at - loop.time()))
            self._inject(harness, fault)
        await asyncio.sleep(max(0.0, began + self._seconds - loop.time()))
        await asyncio.gather(*self._pending)
        for what, count in self._hits.items():
            harness.check(f"{what} ({count})", count > 0)
        harness.restarts = False
        harness.start_recovery()
        await self._close(harness)
        if not self._naive:
            await harness.restore()
            await harness.drain(self.drain_timeout)
            harness.check("no message became a dead letter", not inspection.reasons(harness.env))

    async def _start(self, harness: Harness) -> None:
        prefix = "naive-" if self._naive else ""
        for consumer in CONSUMERS:
            for number in range(1, _EACH_CONSUMER + 1):
                name = f"{consumer}-{number}"
                harness.start(f"{prefix}consumer", name, consumer=consumer, starts=_STARTS)
        if not self._naive:
            for _ in range(_RELAYS):
                harness.start("relay")
        for _ in range(_SERVICES):
            harness.start(f"{prefix}orders", per_second=15, flaky=_FLAKY)
        await harness.wait_ready()

    async def _close(self, harness: Harness) -> None:
        """Stop the order services before verification; restart the baseline's consumers."""
        services = [
            process for process in harness.processes.values() if "orders" in process.config.role
        ]
        for process in services:
            process.resume()
            process.terminate()
        await harness.wait_exited(*services)
        if self._naive:
            for process in harness.with_role("naive-consumer"):
                process.resume()
                if not process.running:
                    process.start()
            await harness.wait_ready(*harness.with_role("naive-consumer"))

    def _inject(self, harness: Harness, fault: Fault) -> None:
        match fault.kind:
            case "lock":
                self._spawn(self._lock(harness, fault))
            case "crash" | "restart":
                self._spawn(self._restart_database(harness, fault))
            case "broker-crash" | "broker-restart":
                self._spawn(self._restart_broker(harness, fault))
            case "lock-expiry" | "throttle" | "broker-cut" | "broker-freeze":
                self._spawn(self._disrupt_stand_in(harness, fault))
            case "cut":
                with suppress(Unavailable):
                    database_outages.terminate_sessions(harness, 5)
            case _:
                self._signal_process(harness, fault)

    def _signal_process(self, harness: Harness, fault: Fault) -> None:
        process = self._target(harness, fault)
        if process is None:
            return
        match fault.kind:
            case "kill":
                process.kill()
            case "stop":
                process.resume()
                process.terminate()
            case _:
                self._spawn(self._freeze(process, fault.duration))

    def _target(self, harness: Harness, fault: Fault) -> Process | None:
        role = f"naive-{fault.role}" if self._naive else fault.role
        if role == "naive-relay":
            role = "naive-orders"
        processes = [process for process in harness.with_role(role) if process.running]
        return processes[fault.index % len(processes)] if processes else None

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._pending.add(asyncio.create_task(work))

    async def _freeze(self, process: Process, seconds: float) -> None:
        process.freeze()
        await asyncio.sleep(seconds)
        process.resume()

    async def _restart_database(self, harness: Harness, fault: Fault) -> None:
        """Restart the server. MySQL takes seconds, so it stays up as long as it was down."""
        loop = asyncio.get_running_loop()
        if loop.time() < self._skip_database_until and fault not in _FIXED_FAULTS:
            return
        async with self._server:
            began = loop.time()
            if harness.env.on_mysql:
                self._skip_database_until = math.inf
            await (
                database_outages.crash(harness)
                if fault.kind == "crash"
                else database_outages.shut_down(harness)
            )
            await asyncio.sleep(fault.duration)
            await database_outages.start(harness)
            if harness.env.on_mysql:
                self._skip_database_until = loop.time() * 2 - began

    async def _restart_broker(self, harness: Harness, fault: Fault) -> None:
        """Restart the broker, unless it is down or has been up for less time than it was down."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        if began < self._skip_broker_until:
            return
        self._skip_broker_until = math.inf
        crashes = fault.kind == "broker-crash"
        await (broker_outages.crash(harness) if crashes else broker_outages.shut_down(harness))
        await asyncio.sleep(fault.duration)
        await broker_outages.start(harness)
        self._skip_broker_until = loop.time() * 2 - began

    async def _disrupt_stand_in(self, harness: Harness, fault: Fault) -> None:
        """Inject the fault, unless another one lasts; a fixed fault waits for its turn."""
        if self._stand_in.locked() and fault not in _FIXED_FAULTS:
            return
        async with self._stand_in:
            match fault.kind:
                case "lock-expiry":
                    self._hits["locks expired"] += await hosted.expire_locks(harness)
                case "broker-cut":
                    self._hits["connections were cut"] += await hosted.cut_connections(harness)
                case "throttle":
                    refused = await hosted.refuse_requests(harness, fault.duration)
                    self._hits["requests were throttled"] += refused
                case _:
                    async with broker_outages.frozen(harness):
                        await asyncio.sleep(fault.duration)

    async def _lock(self, harness: Harness, fault: Fault) -> None:
        databases = ("shop", *harness.env.consumers)
        names = databases if harness.env.broker_url else ("broker", "broker", *databases)
        with suppress(WaitTimeout):
            # Locking fails while the database server is down.
            locker = await harness.lock(names[fault.index % len(names)])
            await asyncio.sleep(fault.duration)
            await harness.unlock(locker)
