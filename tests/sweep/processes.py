"""Run, kill, freeze and restart the simulated processes; each has a relay and all consumers."""

import asyncio
import re
import sys
from contextlib import AsyncExitStack, ExitStack
from contextvars import Context
from dataclasses import dataclass, field
from itertools import count
from unittest.mock import patch
from weakref import WeakSet

from postroom import Outboxes, Postroom, events
from postroom.store import consumer_of
from tests.sweep.application import create_service
from tests.sweep.faults import process
from tests.sweep.journal import Pause

_REFUSAL = re.compile("injected (refusal|AUTH)")
_ADOPT = re.compile(r"`postroom (--outbox (?P<outbox>\S+) )?topology --adopt (?P<consumer>\w+)`")
_HEARTBEAT_TIMEOUT = 5
"""Seconds after which the broker disconnects a frozen process."""


@dataclass
class _Process:
    name: str
    app: Postroom | Outboxes
    stop: asyncio.Event = field(default_factory=asyncio.Event)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_frozen: bool = False
    downtime: float = 1.1
    """Longer than the interval of the health samples."""

    @property
    def is_running(self):
        return not (self.is_frozen or self.ended.is_set())


class Processes:
    def __init__(self, world):
        self._world = world
        self.threads = {}
        """By the scope of a running handler: the task that stands for its thread."""
        self._current = {}
        """By number; each restart gets a new name."""

    async def supervise(self, number):
        for generation in count():
            app = create_service(self._world, [self._observe])
            started = self._current[number] = _Process(f"p{number}.{generation}", app)
            self._world.start(self._serve(started))
            await started.ended.wait()
            await asyncio.sleep(started.downtime)

    def are_running(self):
        return all(current.is_running for current in self._current.values())

    def is_serving(self, name):
        """Return whether the process runs, and has not been asked to stop."""
        return any(
            current.name == name and current.is_running and not current.stop.is_set()
            for current in self._current.values()
        )

    def are_healthy(self):
        reports = (current.app.health.report() for current in self._current.values())
        return self.are_running() and all(r.ready and not r.warnings for r in reports)

    async def kill(self, number, seconds):
        self._world.note_fault("kill", seconds)
        self._current[number].downtime = seconds
        await self._end(self._current[number])

    async def kill_current(self):
        """Kill the calling process; never returns."""
        for current in self._current.values():
            if current.name == process.get():
                await self._end(current)
        await asyncio.Future()

    async def freeze(self, number, seconds):
        world = self._world
        loop = asyncio.get_running_loop()
        # On a database, a frozen statement would be interrupted, which needs a real thread.
        async with AsyncExitStack() as locks:
            for tenant in () if world.in_memory else world.tenants.values():
                await locks.enter_async_context(tenant.database.lock)
            target = self._current[number]
        if not target.is_running:
            return
        began = world.clock.elapsed()
        target.is_frozen = True
        loop.suspend(target.name)
        if seconds is None or seconds > _HEARTBEAT_TIMEOUT:
            loop.call_later(_HEARTBEAT_TIMEOUT, world.broker.disconnect, target.name)
        await world.wait(seconds)
        world.faults.append(("freeze", began, world.clock.elapsed()))
        target.is_frozen = False
        if target.is_running:
            loop.resume(target.name)

    async def restart(self, number, seconds):
        target = self._current[number]
        target.downtime = seconds
        target.stop.set()
        began = self._world.clock.elapsed()
        await target.ended.wait()
        self._world.faults.append(("restart", began, self._world.clock.elapsed() + seconds))

    def replaceable(self):
        """Return a block in which a request for a replacement stops the calling process."""

        def request_replacement(_reason, **_options):
            for number, current in self._current.items():
                if current.name == process.get() and not current.stop.is_set():
                    # A task in the process's context would end with it, and record no fault.
                    Context().run(self._world.start, self.restart(number, 1.1))
            return True

        def stop_threads(scope, *_):
            if scope in self.threads:
                self.threads.pop(scope).cancel()

        replacing = {
            "request_replacement": request_replacement,
            "stop_threads": stop_threads,
            "_in_process": WeakSet(),
        }
        patches = ExitStack()
        for module_name in ("running", "stopping"):  # a release may lack either
            module = sys.modules.get(f"postroom.consumer.attempts.{module_name}")
            for name, value in replacing.items():
                if hasattr(module, name):
                    patches.enter_context(patch.object(module, name, value))
        return patches

    async def _serve(self, started):
        process.set(started.name)
        app = started.app
        try:
            async with app, asyncio.TaskGroup() as group:
                group.create_task(app.run_relay(started.stop))
                for consumer in app.consumers:
                    group.create_task(app.run_consumer(consumer, started.stop))
        except* Exception as errors:
            # A refusal at the start means a wrong setup, which ends the process.
            if not self._is_expected(repr(errors)):
                raise
            self._world.note_fault("kill")
        finally:
            await self._end(started)

    def _is_expected(self, refusal):
        """A failover may lose a new consumer's record; the operator then follows the advice."""
        world, advice = self._world, _ADOPT.search(refusal)
        if advice and any(kind == "failover" for kind, *_ in world.faults):
            adopting = world.tenants[advice["outbox"]].action("adopt")(advice["consumer"])
            Context().run(world.start, adopting)
            return True
        return bool(_REFUSAL.search(refusal))

    async def _end(self, target):
        if self._world.injector.closed:
            return
        self._world.trace("ENDS", target.name)
        asyncio.get_running_loop().suspend(target.name)
        target.ended.set()
        self._world.broker.disconnect(target.name)
        for tenant in self._world.tenants.values():
            await tenant.database.disconnect(target.name)
            for period in (*tenant.journal.runs, *tenant.journal.pauses):
                if period.process == target.name:
                    period.ended = min(period.ended, self._world.clock.elapsed())

    def _observe(self, event):
        world = self._world
        world.trace_event(event)
        tenant = world.tenants.get(event.outbox)
        if world.plan.sensitive:
            (tenant or next(iter(world.tenants.values()))).leaks.search_event(event)
        if isinstance(event, events.OutboxFailed):  # it is restarted within the process
            if not self._is_expected(event.error):
                world.errors.append(event.error)
            world.note_fault("kill", event.delay.total_seconds())
        if isinstance(event, events.ConsumerPaused | events.ConsumerResumed):
            tenant.journal.reported_outages.append(world.clock.elapsed())
        if isinstance(event, events.Handling):
            tenant.note_handling(event.consumer, event.message)
        if isinstance(event, events.Stored):
            tenant.journal.stores.append((event.consumer, process.get(), world.clock.elapsed()))
        if type(event).__name__ == "Skipped":  # older releases lack it
            put = tenant.journal.puts.get(event.message_id)
            tenant.journal.skipped.append((event.consumer, put and put.label))
        if isinstance(event, events.Dead):
            tenant.note_dead(None, event.entry.message, event.error)
        if isinstance(event, events.DeadLettered):
            tenant.note_dead(event.consumer, event.message, event.error)
        self._note_pause(tenant, event)

    def _note_pause(self, tenant, event):
        if isinstance(event, events.ConsumerStopped):  # its next run reports the pause again
            tenant.end_pauses(event.consumer, process.get())
        if isinstance(event, events.OperatorPaused | events.OperatorResumed):
            consumer = consumer_of(event.route) or f"route {event.route}"
            tenant.end_pauses(consumer, process.get())
            if isinstance(event, events.OperatorPaused):
                pause = Pause(consumer, process.get(), tenant.clock.elapsed())
                pause.follows_failover = event.actor == "on_failover"
                tenant.journal.pauses.append(pause)
