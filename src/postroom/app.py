"""Postroom: puts a store, a broker and the steps together, and runs them."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path
from secrets import token_hex
from types import TracebackType
from typing import Self

from postroom._arguments import check_arguments
from postroom._signals import stopped_by_signals
from postroom._tasks import task_group
from postroom.broker import Broker, Introduced
from postroom.connections.sqlstates import comes_back
from postroom.consumer import Consumer
from postroom.desk import Desk
from postroom.doctor import Finding, at_start, elsewhere, grace_exceeded, implicit_broker
from postroom.drivers import broker_of, store_of
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.events import Committed, ConsumerPaused, Event, Observer, Stopping, Subscribed, Warned
from postroom.observe.health import Health
from postroom.observe.logs import LogObserver
from postroom.observers import Observers
from postroom.outbox import Outbox, SyncOutbox
from postroom.relay import Relay
from postroom.retry import Backoff
from postroom.route import DEFAULT_BROKER, Routes
from postroom.settings import Settings, require_broker
from postroom.store import Store, Writer

_HOUR = 3600.0
_PATIENCE = Backoff(initial=timedelta(seconds=0.5), maximum=timedelta(seconds=10))


class Postroom:
    """All parts of one process, made from one `Settings`.

    Nothing connects before `async with`; the outboxes work without it, because they use the
    caller's own connection. Signals are left to the program, except by `serve`.

        async with Postroom.from_settings() as postroom:
            await postroom.serve(billing)
    """

    def __init__(
        self,
        settings: Settings | None = None,
        *,
        store: Store | None = None,
        broker: Broker | None = None,
        brokers: Mapping[str, Broker] | None = None,
        observers: Iterable[Observer] | None = None,
        actor: str = "",
        patient: bool = False,
    ) -> None:
        """Take the drivers that the settings name, unless they are given ready made.

        Unless observers are given, what happens is logged to the logger `postroom`; Python shows
        its warnings and errors by default. `actor` is the name under which the desk writes down
        what people change.

        A `patient` one waits at `async with` for a database that is not up yet, and logs that it
        does, instead of raising StoreUnavailable: for programs that start beside their database.
        """
        if settings is not None and not isinstance(settings, Settings):
            raise SettingsError(
                f"Postroom() takes settings, not a {type(settings).__name__}: write "
                'Postroom(Settings(store="sqlite:///postroom.db")), or Postroom.from_settings(path)'
            )
        check_arguments(
            Postroom.__init__,
            SettingsError,
            store=store,
            broker=broker,
            brokers=brokers,
            observers=observers,
            actor=actor,
            patient=patient,
        )
        self.settings = settings or Settings()
        self.health = Health()
        """Whether the relays and consumers that run here do their work."""
        given = (LogObserver(),) if observers is None else tuple(observers)
        self.observers: tuple[Observer, ...] = (self.health, *given)
        self.routes = Routes(self.settings.routes)
        self.store: Store = store or store_of(self.settings)
        self.broker: Broker = broker or broker_of(self.settings)
        made = {DEFAULT_BROKER: self.broker, **(brokers or {})}
        missing = (name for name in self.settings.brokers if name not in made)
        self.brokers: Mapping[str, Broker] = made | {
            name: broker_of(self.settings, name) for name in missing
        }
        limits = self.settings.limits
        self.outbox = Outbox(self.store, routes=self.routes, limits=limits)
        self.sync_outbox = SyncOutbox(self.store, routes=self.routes, limits=limits)
        self.desk = Desk(self.store, actor=actor, observers=self.observers)
        self._broker_given = broker is not None or DEFAULT_BROKER in (brokers or {})
        self._patient = patient
        self._opened = AsyncExitStack()
        self._stores: list[Writer] = [self.store]
        self._opening = asyncio.Lock()

    @classmethod
    def from_settings(
        cls, path: Path | str | None = None, *, observers: Iterable[Observer] | None = None
    ) -> Self:
        """Read `postroom.toml` and the environment as `Settings.load` does."""
        return cls(Settings.load(path), observers=observers)

    async def __aenter__(self) -> Self:
        """Open the store and the brokers; they belong to this object from now on."""
        async with AsyncExitStack() as opened:
            await self._open(self.store)
            opened.push_async_callback(self.store.close)
            for broker in self.brokers.values():
                await broker.open()
                opened.push_async_callback(broker.close)
            self._opened = opened.pop_all()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close all of them."""
        self._stores = [self.store]
        await self._opened.aclose()

    async def _open(self, store: Store) -> None:
        """Open it, by and by if need be; what no waiting can cure is raised."""
        for attempt in count(1):
            try:
                await store.open()
            except StoreUnavailable as error:
                if not self._patient or not comes_back(error.__cause__):
                    raise
                self.health.waits(error.reason)
                Observers(self.observers).emit(
                    Warned(
                        about="start",
                        problem=f"the database is not there yet: {error.reason}",
                        cure="none if it is starting: it is asked again; else correct the address",
                    )
                )
                await asyncio.sleep(_PATIENCE.delay(attempt).total_seconds())
            else:
                self.health.waits(None)
                return

    def relay(self, *, name: str | None = None) -> Relay:
        """Return a relay for all routes, with the options of the settings.

        A random part is added to `name`: two relays of one name would believe in the same lease.
        """
        self._report(self.implicit_broker())
        return Relay(
            self.store,
            self.broker,
            brokers=self.brokers,
            routes=self.routes,
            options=self.settings.relay,
            observers=self.observers,
            name=None if name is None else f"{name}-{token_hex(4)}",
        )

    async def run_relay(
        self, stop: asyncio.Event | None = None, *, relay: Relay | None = None
    ) -> None:
        """Relay until `stop` is set, or for ever; gives the lanes back at the end.

        With `retention.automatic` it prunes beside that, a little at a time.
        """
        async with task_group() as group:
            pruning = group.create_task(self._prune(), name="prune")
            await (relay or self.relay()).run(stop or asyncio.Event())
            pruning.cancel()

    async def _prune(self) -> None:
        kept = self.settings.retention
        desk = Desk(self.store, actor="relay", observers=self.observers)
        while kept.automatic:
            try:
                await desk.prune_old(sent=kept.sent, inbox=kept.inbox)
            except StoreUnavailable:
                pass  # the relay reports it; the next hour is soon enough
            except StoreError as error:
                fix = "it is retried in an hour; check the relay's grants if it fails again"
                self._report(Finding(about="pruning", problem=error.reason, cure=fix))
            await asyncio.sleep(_HOUR)

    async def run_consumer(self, consumer: Consumer, stop: asyncio.Event | None = None) -> None:
        """Consume from the broker that the consumer names until `stop` is set, or for ever.

        See `prepare` for what it is given.
        """
        effect = asyncio.Event()

        def observe(event: Event) -> None:
            if isinstance(event, Committed):
                effect.set()

        consumer = (await self.prepare(consumer)).within(observers=[observe])
        broker = self.broker_of(consumer)
        if consumer.broker == DEFAULT_BROKER:
            self._report(self.implicit_broker())
        looks = (at_start(consumer, broker, self.settings.retention), elsewhere(consumer, effect))
        async with task_group() as group:
            warnings = [group.create_task(self._warn(look)) for look in looks]
            await self._consume(consumer, broker, stop or asyncio.Event())
            for warning in warnings:
                warning.cancel()

    async def _consume(
        self, consumer: Consumer, broker: Broker | None, stop: asyncio.Event
    ) -> None:
        """Run the consumer, and cancel it if it still runs when the grace period is over."""
        async with task_group() as group:
            running = group.create_task(consumer.run(broker, stop))
            if (grace := self.settings.grace) is not None:

                async def enforce() -> None:
                    await stop.wait()
                    await asyncio.sleep(grace.total_seconds())
                    self._report(grace_exceeded(consumer.name, grace))
                    running.cancel()

                timer = group.create_task(enforce())
                running.add_done_callback(lambda _: timer.cancel())

    def implicit_broker(self) -> Finding | None:
        """Return a warning if a database server is paired with the default local broker file."""
        return (
            None if self._broker_given else implicit_broker(self.settings, self.store, self.broker)
        )

    def _report(self, found: Finding | None) -> None:
        if found is not None:
            warning = Warned(about=found.about, problem=found.problem, cure=found.cure)
            Observers(self.observers).emit(warning)

    async def _warn(self, found: AsyncIterator[Finding]) -> None:
        """Say what will go wrong with a consumer that has just started.

        Whatever this meets, such as a database that is away, the consumer meets and tells too.
        """
        with suppress(Exception):
            async for one in found:
                self._report(one)

    async def prepare(self, consumer: Consumer) -> Consumer:
        """Return the consumer with the observers, and with the settings' routes and limits.

        Where it has a store of its own, that is opened, and closed at the end of this object.
        """
        store = consumer.store
        # Consumers that begin together may share a store: each waits until it is open.
        async with self._opening:
            if isinstance(store, Store) and all(store is not one for one in self._stores):
                await self._open(store)
                self._opened.push_async_callback(store.close)
                self._stores.append(store)
        return consumer.within(self.routes, self.observers, self.settings.limits)

    def broker_of(self, consumer: Consumer) -> Broker | None:
        """Return the broker that this consumer consumes from; None if it needs none."""
        if consumer.broker is None:
            return None
        require_broker(consumer.broker, self.brokers, f"consumer {consumer.name!r} consumes from")
        return self.brokers[consumer.broker]

    def know(self, groups: Iterable[str]) -> None:
        """Have brokers that cannot list their groups show these too, where they exist."""
        named = list(groups)
        for broker in self.brokers.values():
            if isinstance(broker, Introduced):
                broker.know(named)

    async def serve(self, *consumers: Consumer) -> None:
        """Run a relay and these consumers until SIGTERM or Ctrl-C, and end them in order.

        A second signal within a second says the same, because some senders signal the process and
        its group; a later one has its usual effect. If one of them fails, the others are ended
        and its error is raised. Raises SettingsError where two of them have one name.
        """
        require_own_names(consumers)
        stop = asyncio.Event()
        with stopped_by_signals(stop, lambda _kind: self.stopping()):
            async with task_group() as group:
                group.create_task(self.run_relay(stop))
                for consumer in consumers:
                    group.create_task(self.run_consumer(consumer, stop))

    def stopping(self) -> None:
        """Say that the process was told to end, before anything does: `health` is red from then on.

        `serve` and the command line do so; a program with its own signal handlers calls it there.
        """
        Observers(self.observers).emit(Stopping())

    @asynccontextmanager
    async def running_relay(self) -> AsyncIterator[Relay]:
        """Relay in the background of a program that does something else, such as a web app.

        The relay ends cleanly when the block does. If it fails before, its error is raised at
        the end of the block; until then the messages wait in the outbox for another relay.

            @asynccontextmanager
            async def lifespan(app):
                async with Postroom.from_settings() as postroom, postroom.running_relay():
                    yield
        """
        relay = self.relay()
        async with _beside(partial(self.run_relay, relay=relay)):
            yield relay

    @asynccontextmanager
    async def running_consumer(self, consumer: Consumer) -> AsyncIterator[None]:
        """Consume in the background of a test, or of a program that does something else.

        The block begins when the consumer has subscribed, or must wait for its broker or database.
        The consumer ends cleanly when the block does, and an error of its own is raised then.

            async with postroom, postroom.running_relay(), postroom.running_consumer(billing):
                ...
        """
        begun = asyncio.Event()

        def observe(event: Event) -> None:
            if isinstance(event, Subscribed | ConsumerPaused):
                begun.set()

        observed = consumer.within(observers=[observe])
        async with _beside(partial(self.run_consumer, observed)) as running:
            running.add_done_callback(lambda _: begun.set())
            await begun.wait()
            if running.done():
                await running
            yield


@asynccontextmanager
async def _beside(
    run: Callable[[asyncio.Event], Coroutine[None, None, None]],
) -> AsyncIterator[asyncio.Task[None]]:
    """Run beside the block, and tell it to stop at the end."""
    stop = asyncio.Event()
    task = asyncio.create_task(run(stop))
    try:
        yield task
    finally:
        stop.set()
        await task


def require_own_names(consumers: Iterable[Consumer]) -> None:
    """Refuse two consumers of one name: each would get only a part of the messages."""
    seen: set[tuple[str, str | None]] = set()
    for consumer in consumers:
        # The same name at another broker is how a consumer moves from one to the other.
        if (consumer.name, consumer.broker) in seen:
            raise SettingsError(
                f"two consumers are called {consumer.name!r}, and each would get only a part of "
                "the messages: give each a name of its own"
            )
        seen.add((consumer.name, consumer.broker))
