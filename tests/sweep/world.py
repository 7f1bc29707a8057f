"""Play one history: puts, faults and commands, then the recovery."""

import asyncio
import traceback
from copy import deepcopy
from functools import partial
from itertools import count, groupby
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.sweep.backends import Memory
from tests.sweep.broker import SimulatedBroker
from tests.sweep.checker import LEASE, problems_in
from tests.sweep.database import intercepting
from tests.sweep.faults import IN_TRANSACTION, POOL, Outage, PlannedInjector, process
from tests.sweep.loop import LoopClock, virtual_time
from tests.sweep.processes import Processes
from tests.sweep.tasks import missing_ticks_early
from tests.sweep.tenant import Tenant

_DEADLINE = 2000
_TRIGGER_SECONDS = 6
"""How long a step waits for the call that triggers it."""
_CONNECTIONS = {
    "store": ("store.",),
    "begin": IN_TRANSACTION,
    "database": ("store.", *IN_TRANSACTION),
    "broker": ("broker.",),
    "all": ("",),
}


def play(backend, seed, plan, steps, *, verbose=False):
    """Return the journal of each tenant."""
    backends = backend.databases(len(plan.tenants))
    world = World(backends, plan, verbose)
    try:
        with (
            TemporaryDirectory() as archives,
            backend.with_lanes(plan.lanes),
            missing_ticks_early(plan),
            world.processes.replaceable(),
            intercepting(*(tenant.database for tenant in world.tenants.values())),
            virtual_time(world.clock, seed) as runner,
        ):
            return runner.run(world.run(steps, Path(archives)))
    finally:
        for used in backends:
            used.finish()


class World:
    """The tenants, and the processes and the broker that they share."""

    def __init__(self, backends, plan, verbose):
        self.plan = plan
        self.clock = LoopClock()
        self.in_memory = isinstance(backends[0], Memory)
        self.labels = (f"m{number}" for number in count(1))
        # These three lists are part of every journal.
        self.faults = []
        self.crashes = []
        self.errors = []
        self.injector = PlannedInjector(self.clock, self.trace, self._on_fault)
        self.tenants = {
            name: Tenant(self, name, backend)
            for name, backend in zip(plan.tenants, backends, strict=True)
        }
        groups = [group for tenant in self.tenants.values() for group in tenant.groups.values()]
        self.broker = SimulatedBroker(self, groups)
        self.processes = Processes(self)
        self._verbose = verbose

    async def run(self, steps, archives):
        tenants = self.tenants.values()
        try:
            for number in range(self.plan.processes):
                self.start(self.processes.supervise(number))
            for tenant in tenants:
                archive = archives / str(tenant.name)
                archive.mkdir()
                tenant.start(archive)
            journals = [tenant.journal for tenant in tenants]
            for _, part in groupby(steps, lambda step: step.part):
                await self._play_part(part)
                if any(problems_in(self.plan, journals)):
                    break  # a later fault could excuse it
            else:
                await asyncio.gather(*(self.start(tenant.note_reports()) for tenant in tenants))
            return deepcopy(journals)  # the cancelled tasks still change them
        finally:
            self._verbose = False
            self.injector.closed = True
            await asyncio.get_running_loop().cancel_other_tasks()

    async def _play_part(self, steps):
        tenants, began = self.tenants.values(), self.clock.elapsed()
        try:
            async with asyncio.timeout(_DEADLINE):
                await asyncio.gather(*(self.start(self._perform(step)) for step in steps))
                await asyncio.gather(*(self.start(tenant.recover(began)) for tenant in tenants))
        except TimeoutError:
            self.errors.append("the history did not end")
        for tenant in tenants:
            await tenant.note_effects()

    def start(self, work):
        """Run the work in a task; an exception is a problem of the history."""

        async def run():
            try:
                await work
            except Exception as error:  # noqa: BLE001
                self.trace(traceback.format_exc())
                self.errors.append(repr(error)[:200])

        return asyncio.create_task(run())

    async def _perform(self, step):
        await asyncio.sleep(step.at)
        arguments = dict(step.arguments)
        if step.during and step.action == "fail_over":  # the standby falls behind from now on
            arguments["wait"] = partial(self._wait_for_call, step.during)
        elif step.during:
            caller = await self._wait_for_call(step.during)
            if caller and "number" in arguments:
                arguments["number"] = int(caller[1])
        self.trace("STEP", step.action, step.arguments, step.tenant or "")
        if step.action in {"fail", "cut_off", "delay", "slow", "stall"}:
            action = getattr(self, f"_{step.action}")
        elif step.action in {"kill", "freeze", "restart"}:
            action = getattr(self.processes, step.action)
        else:
            action = self.tenants[step.tenant].action(step.action)
        await action(**arguments)

    async def _wait_for_call(self, trigger):
        name, when, skip, delay = trigger
        if name.startswith(IN_TRANSACTION) and not self.in_memory:
            delay = 0  # interrupting a statement needs a real thread
        caller = await self.injector.wait_for_call(
            name, when, skip=skip, delay=delay, timeout=_TRIGGER_SECONDS
        )
        if caller and delay:
            self.trace("DELAY", caller, when, name, delay)
            self.note_fault("delay", delay)
            if name == "store.lease":
                self.note_fault("renewal", delay)
        return caller

    async def _delay(self):
        """Its trigger has done that."""

    async def _cut_off(self, number, connection, share, seconds):
        outage = Outage(f"p{number}." if share == 1 else "p", _CONNECTIONS[connection], share)
        self.injector.outages.append(outage)
        await self.wait(seconds)
        self.injector.outages.remove(outage)

    async def _slow(self, connection, seconds):
        prefixes = _CONNECTIONS[
            "store" if connection == "database" and not self.in_memory else connection
        ]
        self.note_fault("delay", seconds + 1)
        self.injector.slow_calls.append(prefixes)
        await asyncio.sleep(seconds)
        self.injector.slow_calls.remove(prefixes)

    async def _stall(self, name, when, delay, seconds):
        if name.startswith((POOL, *IN_TRANSACTION)) and not self.in_memory:
            return  # interrupting the wait needs a real thread
        self.note_fault("delay", seconds + delay)
        if name == "store.lease":
            self.note_fault("renewal", seconds + delay)
        self.injector.stalls[name, when] = delay
        await asyncio.sleep(seconds)
        del self.injector.stalls[name, when]

    async def wait(self, seconds):
        """Without seconds, wait until a lease has ended and its successor starts a handler."""
        await asyncio.sleep(seconds or LEASE)
        if seconds is None:
            await self.injector.wait_for_call("handler", "before", skip=0, delay=0, timeout=LEASE)

    async def _fail(self, name, kind, when, seconds):
        self.injector.plan(name, kind, when, seconds)
        await asyncio.sleep(seconds)

    async def _on_fault(self, fault):
        self.note_fault(fault.kind, 1)
        if (fault.call.name, fault.kind) == ("sql.claim", "refusal"):
            self.note_fault("claim refused", 1)
        if fault.call.name in {"store.lease", "store.hand_over", "store.settle_handed_over"}:
            self.note_fault("renewal", 1)
        if fault.kind == "kill":
            await self.processes.kill_current()

    def note_fault(self, kind, seconds=0):
        self.faults.append((kind, self.clock.elapsed(), self.clock.elapsed() + seconds))

    def trace(self, *words):
        if self._verbose:
            line = " ".join(map(str, words))
            for tenant in self.tenants.values():
                for message_id, put in tenant.journal.puts.items():
                    line = line.replace(message_id, put.label)
            print(f"{self.clock.elapsed():7.3f} {process.get() or '-'} {line}")

    def trace_event(self, event):
        message = getattr(getattr(event, "entry", event), "message", None)
        owner = getattr(event, "consumer", None) or getattr(event, "route", "")
        detail = getattr(event, "error", None) or getattr(event, "problem", "")
        self.trace(" ", type(event).__name__, owner, getattr(message, "id", ""), detail)
