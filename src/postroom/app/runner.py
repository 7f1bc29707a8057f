"""`Runner`: run a relay and consumers, with their checks, pruning and graceful stop."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial

import postroom.consumer.runtime  # noqa: F401 - before a relay runs, which a later import would block
from postroom._internal.tasks import cancel_until_done, task_group, unless_stopped
from postroom.app.binding_gate import BindingGate
from postroom.app.loss_watch import ROUND, LossWatch
from postroom.app.move_gate import MoveGate
from postroom.app.no_broker import NoBroker
from postroom.app.resources import Resources
from postroom.app.standby import Standby
from postroom.broker import Broker, with_defaults
from postroom.checks.broker import (
    missing_broker,
    needs_broker,
    require_default_broker,
    uses_default_broker,
)
from postroom.checks.consumer import FirstEffect, at_start, grace_exceeded, mismatch_after_commit
from postroom.checks.finding import Finding
from postroom.checks.store import server_findings
from postroom.consumer import Consumer
from postroom.consumer.derived import is_local
from postroom.errors import BrokerError, StoreError, StoreUnavailable
from postroom.outbox.writer import put_count
from postroom.policies.route import DEFAULT_BROKER
from postroom.process.replacement import effective_grace, replaceable
from postroom.process.signals import stopped_by_signals
from postroom.process.watchdog import watching_loop
from postroom.relay import Relay
from postroom.relay.names import unique_name
from postroom.store.gap_log import accepted_losses

Run = Callable[[asyncio.Event], Coroutine[None, None, None]]
"""Works until the event is set."""

_HOUR = 3600.0
_GRACE_POLL = 0.25
"""Seconds between two checks whether a stop without a time limit has got one."""
_DRAIN = timedelta(seconds=5)
"""How long a stopping relay may continue, to send what its process has put."""
_NOT_DRAINED = Finding(
    about="stop",
    problem="the relay stops before it could confirm that this process's messages were sent",
    fix="unsent ones stay in the outbox for the next relay; if none follows, run `postroom relay`",
)


class Runner:
    """Runs relays and consumers on resources that are open."""

    def __init__(self, resources: Resources) -> None:
        self.undeclared_consumers: Sequence[Consumer] = ()
        """Those that run in this process although the application does not list them."""
        self.application: Sequence[Consumer] = ()
        """All consumers of the user's application, if a command runs in a copy without them."""
        self.drains = True
        """Whether a stopping relay first sends what this process has put."""
        self._resources = resources
        self._drained_puts = resources.earlier_puts
        self._standbys: set[Standby] = set()

    def new_relay(self, name: str | None, consumers: Sequence[Consumer]) -> Relay:
        """Return a relay; raises SettingsError if a route or consumer needs a missing broker."""
        resources = self._resources
        settings, store = resources.settings, resources.store
        known = [*consumers, *self.undeclared_consumers]
        # Without either, the application may have tasks that are not imported yet.
        if (known or settings.routes) and uses_default_broker(settings, known):
            require_default_broker(settings, store, resources.broker)
        missing = missing_broker(settings, store, resources.broker)
        broker = NoBroker(resources.broker.features, missing) if missing else resources.broker
        return Relay(
            store,
            broker,
            brokers={**resources.brokers, DEFAULT_BROKER: broker},
            routes=resources.routes,
            options=resources.settings.relay,
            observers=resources.observers,
            name=None if name is None else unique_name(name),
            outbox=resources.name,
            gate=BindingGate(resources, list(dict.fromkeys([*known, *self.application]))),
        )

    async def run_relay(
        self, get_relay: Callable[[], Relay], consumers: Sequence[Consumer], stop: asyncio.Event
    ) -> None:
        """Prune, and run the relay once it is needed, until `stop` is set and it has drained."""
        relay = get_relay()
        drained = asyncio.Event()

        async def drain_at_stop() -> None:
            await stop.wait()
            await self.drain(relay.drain)
            drained.set()

        findings = server_findings(self._resources.store)
        async with task_group() as group:
            draining = group.create_task(drain_at_stop(), name="drain")
            pruning = group.create_task(self._prune_hourly(), name="prune")
            checking = group.create_task(self._warn_of(findings), name="check")
            comparing = group.create_task(self._watch_for_losses(consumers), name="losses")
            if not self._needs_broker(consumers):
                await unless_stopped(self._stand_by(consumers), drained)
            if not drained.is_set():
                await relay.run(drained)
            draining.cancel()
            cancel_until_done(checking)
            cancel_until_done(pruning)
            cancel_until_done(comparing)

    async def _watch_for_losses(self, consumers: Sequence[Consumer]) -> None:
        """Check the consumers in this database too, because theirs may not be running."""
        resources = self._resources
        await asyncio.sleep(ROUND.total_seconds())
        async with task_group() as group:
            for consumer in consumers:
                broker = resources.brokers.get(consumer.broker or "")
                if broker and consumer.store is resources.store and not is_local(consumer):
                    group.create_task(LossWatch(resources, consumer, broker).run())

    def _needs_broker(self, consumers: Sequence[Consumer]) -> bool:
        known = [*consumers, *self.undeclared_consumers]
        return needs_broker(self._resources.settings, self._resources.brokers, known)

    async def _stand_by(self, consumers: Sequence[Consumer]) -> None:
        standby = Standby(self._resources, partial(self._needs_broker, consumers))
        self._standbys.add(standby)
        try:
            await standby.wait_until_needed()
        finally:
            self._standbys.remove(standby)

    async def drain(self, send_all: Callable[[], Awaitable[bool]]) -> None:
        """Wait for `send_all` if this process has put messages: no other relay may follow."""
        puts = put_count(self._resources.name)
        if not self.drains or puts == self._drained_puts:
            return
        self._drained_puts = puts
        for standby in self._standbys:
            standby.wake()
        grace = self._resources.settings.grace
        limit = _DRAIN if grace is None else min(grace, _DRAIN)
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(limit.total_seconds()):
                if await send_all():
                    return
        self._resources.warn(_NOT_DRAINED)

    async def _prune_hourly(self) -> None:
        retention = self._resources.settings.retention
        desk = self._resources.new_desk("relay")
        while retention.automatic:
            try:
                await desk.prune_old(sent=retention.sent, inbox=retention.inbox)
            except StoreError as error:
                if isinstance(error, StoreUnavailable):
                    # The relay's own short statements may still succeed, and so report nothing.
                    fix = "it is retried in an hour; the tables grow until a prune succeeds"
                else:
                    fix = "it is retried in an hour; check the relay's grants if it fails again"
                self._resources.warn(Finding(about="pruning", problem=error.reason, fix=fix))
            for broker in self._resources.brokers.values() if self._resources.owns_brokers else ():
                try:
                    await with_defaults(broker).trim(retention.inbox)
                except BrokerError as error:
                    fix = (
                        "it is retried in an hour; check the relay's permissions if it fails again"
                    )
                    self._resources.warn(Finding(about="trimming", problem=error.reason, fix=fix))
            await asyncio.sleep(_HOUR)

    def require_broker(self, consumer: Consumer, broker: Broker | None) -> None:
        """Raise SettingsError if the consumer needs the default broker, and none is set."""
        if broker is not None and not is_local(consumer):
            for store in (self._resources.store, consumer.store):
                require_default_broker(self._resources.settings, store, broker)

    async def run_consumer(
        self,
        consumer: Consumer,
        broker: Broker | None,
        stop: asyncio.Event,
        application: Sequence[Consumer] = (),
    ) -> None:
        """Run a configured consumer until `stop` is set; `application` has all consumers."""
        self.require_broker(consumer, broker)
        gate = MoveGate(
            consumer, broker, self.undeclared_consumers, self.application or application
        )
        if not await unless_stopped(gate.wait(), stop):
            return
        accepted_losses.set(self._resources.settings.health.accept_losses)
        first_commit = FirstEffect(consumer)
        consumer = consumer.within(observers=[first_commit])
        checks = (
            at_start(consumer, broker, self._resources.settings.retention),
            server_findings(consumer.store),
            mismatch_after_commit(consumer, first_commit),
        )
        losses = None
        if broker is not None and not is_local(consumer):
            losses = LossWatch(self._resources, consumer, broker)
            consumer = consumer.within(observers=[losses])
        async with task_group() as group:
            # In the background, so that a slow check delays no message.
            watchers = [group.create_task(self._warn_of(check)) for check in checks]
            watchers += [group.create_task(losses.run_once_subscribed())] if losses else []
            await self._consume(consumer, broker, stop)
            for watcher in watchers:
                cancel_until_done(watcher)
        if losses is not None:
            await losses.end()

    async def _consume(
        self, consumer: Consumer, broker: Broker | None, stop: asyncio.Event
    ) -> None:
        """Run the consumer, and cancel it if it still runs when the grace period is over."""

        async def cancel_after_grace() -> None:
            await stop.wait()
            configured = self._resources.settings.grace
            while (grace := effective_grace(configured)) is None:  # noqa: ASYNC110 - threads set it
                await asyncio.sleep(_GRACE_POLL)
            await asyncio.sleep(grace.total_seconds())
            self._resources.warn(grace_exceeded(consumer.name, grace))
            running.cancel()

        async with task_group() as group:
            running = group.create_task(consumer.run(broker, stop))
            timer = group.create_task(cancel_after_grace())
            running.add_done_callback(lambda _: timer.cancel())

    async def _warn_of(self, findings: AsyncIterator[Finding]) -> None:
        # The relay or consumer reports an error such as a database outage itself.
        with suppress(Exception):
            async for finding in findings:
                self._resources.warn(finding)


class IdleRunner(Runner):
    """For tests: runs no relay, and a lifespan starts no consumer on it."""

    async def run_relay(
        self,
        get_relay: Callable[[], Relay],  # noqa: ARG002
        consumers: Sequence[Consumer],  # noqa: ARG002
        stop: asyncio.Event,
    ) -> None:
        """Only wait: a relay would send a development database's messages into memory."""
        await stop.wait()


async def run_until_signal(
    runs: Iterable[Run], on_stop: Callable[[], None], grace: timedelta | None
) -> None:
    """Run all until SIGTERM or Ctrl-C; if one fails, cancel the others and raise its error.

    Raises SystemExit if the process must be replaced.
    """
    stop = asyncio.Event()
    with (
        stopped_by_signals(stop, lambda _kind: on_stop()),
        replaceable(stop, on_stop, grace),
        watching_loop(),
    ):
        async with task_group() as group:
            for run in runs:
                group.create_task(run(stop))
