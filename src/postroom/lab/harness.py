"""The scenario API: control a shop's processes, inject faults, wait and record checks."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

from postroom.desk.desk import Desk
from postroom.lab import inspection, shop
from postroom.lab.async_helpers import connected
from postroom.lab.brokers.base import LEASE
from postroom.lab.databases.provider import Deployment
from postroom.lab.environment import create_tables, create_topology
from postroom.lab.errors import Unavailable, WaitTimeout
from postroom.lab.faults.faulty_broker import Faults
from postroom.lab.fork_server import ForkServer
from postroom.lab.processes import Process, kill_all, terminate_all
from postroom.lab.roles.config import ProcessConfig
from postroom.lab.timeline import Timeline
from postroom.lab.verification import FinalState
from postroom.message import State
from postroom.store import Store

STALL_TIMEOUT = 8 * LEASE
"""Seconds without any progress after which the remaining messages count as stuck."""
MAX_WAIT = 60.0
"""The maximum timeout of `Harness.wait_until` and the default of `Harness.drain`, in seconds."""
_POLL_INTERVAL = 0.03
_SAMPLE_INTERVAL = 0.25
_SAMPLE_PAUSE_FACTOR = 20
"""The minimum pause between samples, as a multiple of a sample's duration, to limit overhead."""


class Harness:
    """One running shop, as controlled by a scenario."""

    def __init__(
        self,
        deployment: Deployment,
        fork_server: ForkServer,
        *,
        seed: int = 0,
        plant: str = "",
        customers: int = 10,
        messages: int = 0,
        seconds: float = 15,
        failovers: int = 1,
        timed: bool = False,
    ) -> None:
        """Prepare a shop in this deployment; `open` creates it."""
        self.deployment = deployment
        self.env = deployment.env
        self.database_url = deployment.env.database_url
        """The database URL that new processes use."""
        self.server_kills = 0
        """How many times the database server was killed with SIGKILL."""
        self.broker_kills = 0
        """How many times the broker was killed with SIGKILL."""
        self.messages = messages
        """The number of orders for scenarios that accept one; 0 for their default."""
        self.seconds = seconds
        """The duration of scenarios that accept one."""
        self.failovers = failovers
        """The number of failovers in scenarios that accept one."""
        self.seed = seed
        self.plant = plant
        self.timeline = Timeline()
        self.processes: dict[str, Process] = {}
        self.checks: list[tuple[str, bool]] = []
        """The scenario's own checks, as (description, passed)."""
        self.notes: list[str] = []
        """Measurements to print with the result."""
        self.amend_final_state: Callable[[FinalState], FinalState] = lambda final: final
        """Adds what only the scenario knows, before verification."""
        self.lost_orders: set[str] = set()
        """Orders that were published, and that a failover then lost with their business data."""
        self.order_exempt: set[str] = set()
        """Ids exempt from the order check: dead under `continue`, then replayed."""
        self.check_consumer_order = False
        """Whether the effects must be in order even if the driver does not promise it."""
        self.samples_backlog = True
        """Whether the timeline reads the tables; turn it off while they do not exist."""
        self.restarts = False
        """Whether processes that exit are restarted at once."""
        self.customers = customers
        self._fork_server = fork_server
        self._timed = timed
        self.recovery_started_at: float | None = None
        """The monotonic time at which the last fault ended."""
        self._drained_at: float | None = None
        self._monitor_task: asyncio.Task[None] | None = None
        self._on_close: list[Callable[[], None]] = []

    async def open(self) -> None:
        """Create the files, tables and topology, and start monitoring processes."""
        self.env.create()
        await create_tables(self.env, self.customers)
        await create_topology(self.env)
        self._monitor_task = asyncio.create_task(self._monitor())

    async def stop_all(self) -> None:
        """Stop every process, so that no message is in flight during verification."""
        await terminate_all(list(self.processes.values()))

    async def close(self) -> None:
        """Stop or kill all remaining processes, and run the cleanup callbacks."""
        processes = list(self.processes.values())
        try:
            if self._monitor_task is not None:
                self._monitor_task.cancel()
                with suppress(asyncio.CancelledError):
                    await self._monitor_task
            await terminate_all(processes)
        finally:
            kill_all(processes)
            self.timeline.close()
            for callback in self._on_close:
                await asyncio.to_thread(callback)

    def on_close(self, callback: Callable[[], None]) -> None:
        """Register a cleanup callback, to run after verification and after all processes exit."""
        self._on_close.append(callback)

    def switch_database(self, url: str) -> None:
        """Switch to another database URL, for the lab and for newly created processes."""
        self.env.switch_database(url)
        self.database_url = url

    # Processes

    def start(self, role: str, name: str = "", **fields: Any) -> Process:
        """Start a process with this role."""
        number = len(self.with_role(role)) + 1
        config = ProcessConfig(
            role=role,
            name=name or f"{role}-{number}",
            root=str(self.env.root),
            database_url=self.database_url,
            schema=self.env.schema,
            broker_url=self.env.broker_url,
            on_sqlite=self.env.on_sqlite,
            number=number,
            seed=self.seed * 100 + number,
            plant=self.plant,
            customers=self.customers,
            lease=self.env.broker.lease,
            publish_timeout=self.env.broker.lease / 2,
        )
        process = Process(
            replace(config, **fields),
            self._fork_server,
            Timeline() if role == "locker" else self.timeline,
        )
        self.processes[process.name] = process
        process.start()
        return process

    def start_consumers(self, count: int = 1, **fields: Any) -> Sequence[Process]:
        """Start that many processes of each consumer."""
        return [
            self.start("consumer", f"{consumer}-{number}", consumer=consumer, **fields)
            for consumer in self.env.consumers
            for number in range(1, count + 1)
        ]

    def with_role(self, role: str) -> Sequence[Process]:
        """Return all processes with this role."""
        return [process for process in self.processes.values() if process.config.role == role]

    @property
    def killed(self) -> Mapping[str, int]:
        """The number of processes killed with SIGKILL, by role; a server counts as one."""
        counts = Counter({"server": self.server_kills, "broker": self.broker_kills})
        for process in self.processes.values():
            counts[process.config.role.removeprefix("naive-")] += process.kills
        return {role: count for role, count in counts.items() if count}

    @property
    def kills(self) -> int:
        """The total number of processes killed with SIGKILL."""
        return sum(self.killed.values())

    # Waiting

    async def wait_until(
        self,
        what: str,
        condition: Callable[[], bool],
        seconds: float = 30,
        *,
        interval: float = _POLL_INTERVAL,
    ) -> None:
        """Wait until the condition holds. Raises WaitTimeout on timeout."""
        deadline = time.monotonic() + min(seconds, MAX_WAIT)
        while not _holds(condition):
            if time.monotonic() > deadline:
                raise WaitTimeout(what)
            await asyncio.sleep(interval)

    async def wait_ready(self, *processes: Process) -> None:
        """Wait until these processes (by default all) are ready or have exited."""
        for process in processes or tuple(self.processes.values()):
            await self.wait_until(f"{process.name} starts", partial(_has_started, process))

    async def wait_exited(self, *processes: Process, seconds: float = 30) -> None:
        """Wait until these processes have exited."""
        for process in processes:
            what = f"{process.name} exits"
            try:
                await self.wait_until(what, partial(_has_exited, process), seconds)
            except WaitTimeout:
                last_records = [str(record["event"]) for record in process.logged()[-5:]]
                detail = process.last_error() or f"last events: {', '.join(last_records)}"
                raise WaitTimeout(f"{what} ({detail})") from None

    async def stop(self, *processes: Process) -> None:
        """Send SIGTERM to these processes, and wait until they have exited."""
        for process in processes:
            process.terminate()
        await self.wait_exited(*processes)

    async def wait_frozen(self, process: Process, seconds: float = 30) -> None:
        """Wait until a process is frozen."""
        await self.wait_until(f"{process.name} freezes", lambda: process.frozen, seconds)

    async def wait_for_effects(self, count: int = 5, seconds: float = 30) -> None:
        """Wait until that many more effects have been committed."""
        before = inspection.effect_count(self.env)
        await self.wait_until(
            "more orders take effect",
            lambda: inspection.effect_count(self.env) >= before + count,
            seconds,
        )

    async def wait_for_orders(self, count: int = 20) -> None:
        """Wait until that many more orders have been committed."""
        before = inspection.order_count(self.env)
        await self.wait_until(
            f"{count} more orders are committed",
            lambda: inspection.order_count(self.env) >= before + count,
        )

    async def check_recovery(self, after: str, seconds: float) -> None:
        """Check that an order placed now takes effect in every consumer within `seconds`."""
        if not self._timed:
            raise RuntimeError("set `timed=True`: concurrent scenarios distort recovery time")
        began = time.monotonic()
        placed: list[str] = []

        def place() -> bool:
            placed.append(self.place_order(0))
            return True

        await self.wait_until(f"an order is committed after {after}", place, seconds)
        await self.wait_until(
            f"the order takes effect within {seconds:g} s",
            lambda: inspection.took_effect(self.env, placed[-1]),
            seconds - (time.monotonic() - began),
        )
        took = time.monotonic() - began
        self.check(f"an order took effect {took:.1f} s after {after}", took <= seconds)

    async def drain(self, seconds: float = MAX_WAIT) -> None:
        """Wait until every message is finished.

        Raises WaitTimeout after STALL_TIMEOUT without progress, or after `seconds`.
        """
        deadline = time.monotonic() + seconds
        seen, moved_at = "", time.monotonic()
        while True:
            began = time.monotonic()
            try:
                left, state = inspection.outstanding(self.env, self.lost_orders)
            except Unavailable as error:
                left, state = 1, str(error)
            if not left:
                self._drained_at = self._drained_at or time.monotonic()
                return
            if state != seen:
                seen, moved_at = state, time.monotonic()
            if began > min(deadline, moved_at + STALL_TIMEOUT):
                raise WaitTimeout(f"the backlog drains ({left} left{self._pauses()})")
            await asyncio.sleep(max(_POLL_INTERVAL, (time.monotonic() - began) * 2))

    def _pauses(self) -> str:
        """Name the consumers whose last pause has not ended, with its reason."""
        text = ""
        for process in self.with_role("consumer"):
            for kind in ("Operator", "Consumer"):
                events = (f"{kind}Paused", f"{kind}Resumed")
                last = next((r for r in reversed(process.logged()) if r["event"] in events), {})
                if reason := last.get("event") == events[0] and last.get(
                    "error", last.get("reason")
                ):
                    text += f"; {process.name} is paused: {reason}"
        return text

    async def restore(self, *, relays: int = 1, consumers: int = 1) -> None:
        """Remove all faults, stop the order services, and start missing relays and consumers."""
        Faults().write(self.env.faults)
        self.restarts = False
        for process in self.processes.values():
            process.resume()
            if process.config.role == "locker":
                process.terminate()
        await self._stop_order_services()
        self._start_missing("relay", relays)
        self._start_missing_consumers(consumers)
        await self.wait_ready(*(a for a in self.processes.values() if a.running))

    async def _stop_order_services(self) -> None:
        """Stop order services that have no fixed count, and wait for all of them to exit."""
        services = self.with_role("orders")
        for service in services:
            if not service.config.orders:
                service.terminate()
        await self.wait_exited(*services)

    def _start_missing(self, role: str, count: int) -> None:
        running = [process for process in self.with_role(role) if process.running]
        ended = [process for process in self.with_role(role) if not process.running]
        for _ in range(count - len(running)):
            if ended:
                ended.pop(0).start(point=None)
            else:
                self.start(role)

    def _start_missing_consumers(self, count: int) -> None:
        for consumer in self.env.consumers:
            for number in range(1, count + 1):
                process = self.processes.get(f"{consumer}-{number}")
                if process is None:
                    self.start("consumer", f"{consumer}-{number}", consumer=consumer)
                elif not process.running:
                    process.start(point=None)

    # Faults

    def set_broker_faults(self, text: str = "", **fields: Any) -> None:
        """Set the active broker faults; without fields, clear them."""
        Faults(**fields).write(self.env.faults)
        self.timeline.end("broker", "fault")
        if fields:
            self.timeline.begin("broker", "fault", text)

    async def lock(self, name: str) -> Process:
        """Start a process that blocks all writers of a database; return once it has the lock."""
        locker = self.start("locker", database=name)
        await self.wait_ready(locker)
        if not locker.logged_since_start("ready"):
            raise WaitTimeout(f"{name} is locked")
        self.timeline.begin(name, "fault", "locked")
        return locker

    async def unlock(self, locker: Process) -> None:
        """Release the lock by stopping the process that holds it."""
        await self.stop(locker)
        self.timeline.end(locker.config.database, "fault")

    def start_recovery(self) -> None:
        """Mark the end of the last fault, from which recovery time is measured."""
        self.recovery_started_at = time.monotonic()
        self._drained_at = None

    @property
    def recovery(self) -> float:
        """Seconds from the end of the last fault until the backlog drained."""
        if self.recovery_started_at is None:
            return 0.0
        return (self._drained_at or time.monotonic()) - self.recovery_started_at

    # Direct access to the shop

    def place_order(self, number: int, *, amount: int = 1000, note: str = "") -> str:
        """Place one order for that customer; return its message's id."""
        with closing(self.env.connect()) as connection:
            connection.begin()
            sent = shop.place_order(connection, shop.customer(number), amount=amount, note=note)
            connection.commit()
        return sent.id

    def store(self) -> AbstractAsyncContextManager[Store]:
        """Open the store of the shop's outbox."""
        return connected(self.env.shop.store(timeout=timedelta(seconds=MAX_WAIT)))

    @asynccontextmanager
    async def desk(self) -> AsyncIterator[Desk]:
        """Yield a `Desk` for the shop's outbox."""
        async with self.store() as store:
            yield Desk(store, actor="lab")

    # Checks

    def check(self, what: str, passed: bool) -> None:
        """Record the result of a scenario-specific check."""
        self.checks.append((what, passed))

    @contextmanager
    def recording_timeouts(self) -> Iterator[None]:
        """Turn a wait that times out in the block into a failed check."""
        try:
            yield
        except WaitTimeout as timeout:
            self.check(f"timed out waiting until: {timeout}", passed=False)

    def check_exit_codes(self) -> None:
        """Record a failed check for each unexpected process exit."""
        for process in self.processes.values():
            process.poll()
            for description in process.unexpected_exits:
                self.check(description, passed=False)

    def resent(self) -> int:
        """Count the duplicates that the broker accepted."""
        return inspection.resent(self.env)

    def states(self) -> dict[str, int]:
        """Count the outbox rows by state, including states with no rows."""
        counted = inspection.states(self.env.shop)
        return {state.value: counted.get(state.value, 0) for state in State}

    async def _monitor(self) -> None:
        sampled, pause = 0.0, _SAMPLE_INTERVAL
        while True:
            for process in list(self.processes.values()):
                process.poll()
                if self.restarts and not process.running and process.config.role != "locker":
                    process.start(point=None)
            if self.samples_backlog and time.monotonic() - sampled > pause:
                began = time.monotonic()
                with suppress(Unavailable):
                    self.timeline.sample(*inspection.backlog(self.env))
                sampled = time.monotonic()
                pause = max(_SAMPLE_INTERVAL, (sampled - began) * _SAMPLE_PAUSE_FACTOR)
            await asyncio.sleep(_POLL_INTERVAL)


def _holds(condition: Callable[[], bool]) -> bool:
    """Evaluate the condition; False if a database or broker is unavailable."""
    try:
        return condition()
    except Unavailable:
        return False


def _has_started(process: Process) -> bool:
    return bool(process.logged_since_start("ready")) or not process.running


def _has_exited(process: Process) -> bool:
    return not process.running
