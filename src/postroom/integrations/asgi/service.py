"""Start, watch and stop the relay and consumers during one run of an application."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import count

from postroom._internal.logs import get_logger
from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.connections.failures.redaction import redact_error
from postroom.connections.failures.sqlstates import is_transient
from postroom.consumer import Consumer
from postroom.errors import SchemaMismatch, StoreError, StoreUnavailable
from postroom.events import ConsumerStopped, Event, Warned
from postroom.observe.health import Report
from postroom.operations import HealthReport, Monitor
from postroom.operations.members import AnyApp, outboxes_of
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.outboxes.discovery import reason_of
from postroom.policies.retry import Backoff
from postroom.store import Query, Store

_BACKOFF = Backoff(initial=timedelta(seconds=0.5), maximum=timedelta(seconds=10))
_CANCEL_AGAIN = 1.0
_log = get_logger(__name__)


class _Task:
    """A background task that waits for its database, and keeps its error instead of raising it."""

    def __init__(self, name: str, run: Callable[[_Task], Awaitable[None]]) -> None:
        self.name = name
        self.stop = asyncio.Event()
        self.attempted = asyncio.Event()
        """Set once it has started, has failed, or waits for its database."""
        self.error: Exception | None = None
        self.problem: str | None = "has not started yet"
        self._started = False
        self._task = asyncio.create_task(self._run(run), name=f"postroom {name}")

    def started(self) -> None:
        """Report that startup is over: from now on an error is final, and `stop` is obeyed."""
        self._started, self.problem = True, None
        self.attempted.set()

    async def close(self) -> None:
        """Stop gracefully, or cancel a startup that is still waiting."""
        self.stop.set()
        # A cancelled `running_consumer` still waits for a consumer that is opening its store.
        while not self._started and self._task.cancel():
            await asyncio.wait((self._task,), timeout=_CANCEL_AGAIN)
        if not self._task.done():
            await self._task

    async def _run(self, run: Callable[[_Task], Awaitable[None]]) -> None:
        try:
            for attempt in count(1):
                try:
                    return await run(self)
                except StoreError as error:
                    down = isinstance(error, StoreUnavailable) and is_transient(error.__cause__)
                    # A database that has just come up may not have its roles or tables yet.
                    if self._started or not (down or attempt > 1):
                        raise
                    self.problem = f"waits for its database: {reason_of(error)}"
                _log.warning("%s %s", self.name, self.problem)
                self.attempted.set()
                await asyncio.sleep(_BACKOFF.delay(attempt).total_seconds())
        except Exception as error:  # noqa: BLE001 - the application keeps serving requests
            self.error, self.problem = error, f"has failed: {reason_of(error)}"
            shown = redact_error(error, keep_frames=False)  # they may hold any message's payload
            _log.error("%s %s", self.name, self.problem, exc_info=shown)
        finally:
            self.attempted.set()


class Service:
    """The monitor, the relay and the consumers, on the event loop that creates this object."""

    def __init__(
        self,
        postroom: AnyApp,
        consumers: Sequence[Consumer | TenantConsumer],
        monitor: Monitor,
        *,
        relay: bool,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.monitor = monitor
        self._postroom = postroom
        self._only = postroom if isinstance(postroom, Postroom) else None
        """None for `Outboxes`, which itself reports and restarts what fails."""
        self._consumers = consumers
        self._relay = relay
        self._tasks: list[_Task] = []

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run everything during the block; raises what fails at startup, except an outage."""
        with self._postroom.observing(self._observe):
            async with self.monitor.running():
                main = self._start("Postroom", self._run)
                try:
                    await main.attempted.wait()
                    for task in self._tasks:
                        if task.error is not None:
                            raise task.error
                    yield
                finally:
                    await main.close()

    def report(self) -> Report:
        """Return the health of the process, including what has not started or has ended."""
        report = self._postroom.health.report()
        own = {task.name: (task.problem,) for task in self._tasks if task.problem}
        parts = {**report.parts, **own}
        if not (self._relay or self._consumers):
            parts["application"] = ()  # it only puts messages, and is ready without a relay
        failed = any(task.error is not None for task in self._tasks)
        return replace(report, parts=parts, live=report.live and not failed)

    async def health(self) -> HealthReport:
        """Return the monitor's report; it is unhealthy if a task has not started or has ended."""
        health = await self.monitor.health()
        is_failing = any(task.problem for task in self._tasks)
        return replace(health, status="unhealthy") if is_failing else health

    def _start(self, name: str, run: Callable[[_Task], Awaitable[None]]) -> _Task:
        self._tasks.append(_Task(name, run))
        return self._tasks[-1]

    async def _run(self, main: _Task) -> None:
        if isinstance(self._postroom, Outboxes):
            self._postroom.patient = True  # the database that lists the tenants may be down
        async with self._postroom:
            if self._relay and self._only:
                await _require_tables(self._only.store)
            try:
                # Consumers first: a broker may refuse messages that have no subscriber yet.
                consumers = [
                    self._start(f"consumer {consumer.name}", partial(self._consume, consumer))
                    for consumer in self._consumers
                ]
                for task in consumers:
                    await task.attempted.wait()
                if self._relay:
                    await self._start("relay", self._publish).attempted.wait()
                main.started()
                await main.stop.wait()
            finally:
                # The relay last, so that it sends what the last handlers put.
                others = [task for task in self._tasks if task is not main]
                try:
                    await asyncio.gather(*(task.close() for task in others if task.name != "relay"))
                finally:
                    await asyncio.gather(*(task.close() for task in others if task.name == "relay"))

    async def _publish(self, task: _Task) -> None:
        task.started()
        await self._postroom.run_relay(task.stop)

    async def _consume(self, consumer: Consumer | TenantConsumer, task: _Task) -> None:
        async with outboxes_of(self._postroom).running_consumer(consumer):
            task.started()
            await task.stop.wait()

    def _observe(self, event: Event) -> None:
        match event:
            case ConsumerStopped(consumer=name, error=str(error)) if self._only:
                tasks = [task for task in self._tasks if task.name == f"consumer {name}"]
                if len(tasks) == 1:
                    tasks[0].stop.set()  # `running_consumer` raises the error when its block ends
                else:  # others with this name keep running
                    _log.error("consumer %s has failed: %s", name, redacted(error))
            case Warned(about="start"):
                # A patient Postroom waits for the database by itself.
                for task in self._tasks:
                    task.attempted.set()


async def _require_tables(store: Store) -> None:
    """Raise SchemaMismatch now, because a relay would raise it only after startup."""
    try:
        await store.find(Query(), limit=1)
    except SchemaMismatch:
        raise
    except StoreError:
        pass  # the relay retries or reports it
