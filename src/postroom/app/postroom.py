"""`Postroom`, the application object: build the components of a process, and run them."""

import asyncio
import logging
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import (
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from secrets import token_hex
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Self, Unpack, overload
from weakref import WeakSet

from postroom._internal.arguments import check_arguments
from postroom._internal.external import unsupported
from postroom._internal.observers import Observers, Subscribers, naming
from postroom._internal.signals import stopped_by_signals
from postroom._internal.tasks import cancel_until_done, task_group, unless_stopped
from postroom.broker import Broker, Introduced, TopicsIntroduced
from postroom.checks.backlog import Backlogs
from postroom.checks.broker import implicit_broker, uses_default_broker
from postroom.checks.consumer import at_start, grace_exceeded, mismatch_after_commit, partly_patched
from postroom.checks.finding import Finding
from postroom.checks.published import Verifier, VerifyingDesk
from postroom.checks.store import file_of, server_findings
from postroom.codecs import PutOptions
from postroom.connections import AwaitedConnection, SqlalchemySession, SyncConnection
from postroom.connections.call_scope import CallSessions, no_call_sessions
from postroom.connections.clients import is_awaited
from postroom.connections.detect import unwrapped
from postroom.connections.sqlstates import is_transient
from postroom.connections.tenants import register_outbox
from postroom.consumer import Consumer
from postroom.consumer.handlers import Middleware
from postroom.consumer.middleware import as_middleware
from postroom.consumer.options import ConsumerArguments, M
from postroom.desk import Desk
from postroom.drivers import broker_of, store_of
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.events import (
    Committed,
    ConsumerPaused,
    Event,
    Observer,
    Published,
    Stopping,
    Subscribed,
    Warned,
)
from postroom.message import Message
from postroom.observe.failures import FailureRecorder
from postroom.observe.health import Health
from postroom.observe.logs import LogObserver
from postroom.observe.stalls import report_stalls
from postroom.outbox import Outbox, SyncOutbox, put_count
from postroom.relay import Relay
from postroom.retry import Backoff
from postroom.route import DEFAULT_BROKER, Routes
from postroom.settings import Settings, SettingsArguments, require_broker, url_text, with_arguments
from postroom.store import Store, Writer

if TYPE_CHECKING:
    from postroom.sessions.database import Database
    from postroom.sessions.outbox import SessionOutbox

applications: WeakSet[Any] = WeakSet()
"""Each `Postroom` and `Outboxes`, so that a command can find the application of a consumer."""
_log = logging.getLogger("postroom")
_HOUR = 3600.0
_DRAIN = timedelta(seconds=5)
"""How long a stopping relay may continue, to send what its process has put."""
_NOT_DRAINED = Finding(
    about="stop",
    problem="the relay stops before it could confirm that this process's messages were sent",
    fix="unsent ones stay in the outbox for the next relay; if none follows, run `postroom relay`",
)
_OPEN_BACKOFF = Backoff(initial=timedelta(seconds=0.5), maximum=timedelta(seconds=10))


class _FirstCommit(asyncio.Event):
    """An observer that is set once a consumer has committed a message with an inbox row."""

    def __init__(self, consumer: Consumer) -> None:
        super().__init__()
        self._handlers = consumer.handlers

    def __call__(self, event: Event) -> None:
        if isinstance(event, Committed) and self._handlers.uses_inbox(event.message):
            self.set()

    def _ignores(self, kind: type[Event]) -> bool:
        """See `Observers.emit`."""
        return kind is not Committed

    def _tally(self, first: Event, _count: int) -> bool:
        """See `Observers.emit_each`."""
        self(first)
        return True


class Postroom:
    """The application: its database, brokers and consumers.

        app = Postroom.from_engine(engine, broker="amqp://host")
        billing = app.consumer("billing")
        app.put(session, OrderPlaced("42", 990))

    Nothing connects before `async with`. `put` works without it, because it uses the caller's
    connection. Only `serve` installs signal handlers.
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
        """Create the drivers that the settings name, unless instances are passed.

        Without `observers`, events go to the logger `postroom`, whose warnings and errors Python
        shows by default. `actor` is the name under which the desk records changes in the audit log.

        With `patient`, `async with` logs a warning and waits for a database that is not up yet,
        instead of raising StoreUnavailable. Use it for programs that start together with their
        database.
        """
        if settings is not None and not isinstance(settings, Settings):
            raise SettingsError(
                f"Postroom() takes settings, not a {type(settings).__name__}: write "
                'Postroom(Settings(store="sqlite:///postroom.db")), or Postroom.from_settings(path)'
                "; for an engine or URL, use Postroom.from_engine or from_url"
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
        if store is None:
            _require_one_store(self.settings)
        self.name = self.settings.outbox_name
        """The name of its outbox, if it has one."""
        self.health = Health()
        """The health of the relays and consumers that this object runs."""
        given = (LogObserver(),) if observers is None else tuple(observers)
        self._subscribers = Subscribers()
        named = () if self.name is None else (naming(self.name),)
        self.observers: tuple[Observer, ...] = (*named, self.health, *given, self._subscribers)
        self.routes = Routes(self.settings.routes)
        self.store: Store = store or store_of(self.settings)
        if self.name is not None:
            register_outbox(self.name, self.store)
        for route in self.routes.external:
            if reason := unsupported(self.store, route.name):
                raise SettingsError(reason)
        self.broker: Broker = broker or broker_of(self.settings)
        drivers = {DEFAULT_BROKER: self.broker, **(brokers or {})}
        missing = (name for name in self.settings.brokers if name not in drivers)
        self.brokers: Mapping[str, Broker] = drivers | {
            name: broker_of(self.settings, name) for name in missing
        }
        limits = self.settings.limits
        self.outbox = Outbox(self.store, routes=self.routes, limits=limits)
        self.sync_outbox = SyncOutbox(self.store, routes=self.routes, limits=limits)
        self.desk = self._desk(actor)
        self._failures = FailureRecorder(self.store, Observers(self.observers).emit)
        self._command_consumers: Sequence[Consumer] = ()
        """Those of the command that runs this object."""
        self._broker_given = broker is not None or DEFAULT_BROKER in (brokers or {})
        self._patient = patient
        self._drained_puts = put_count(self.name)
        self._opened = AsyncExitStack()
        self._stores: list[Writer] = [self.store]
        self._opening = asyncio.Lock()
        self._given_store = store
        self._given_observers = () if observers is None else given
        self._database: Database | None = None
        self._consumers: list[Consumer] = []
        self._middleware: list[Middleware] = []
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop on which it is open."""
        self._under_test = False
        applications.add(self)

    @classmethod
    def from_engine(
        cls,
        engine: object,
        *,
        store: str | Store | None = None,
        store_options: Mapping[str, object] | None = None,
        settings: Settings | None = None,
        observers: Iterable[Observer] | None = None,
        patient: bool = False,
        **options: Unpack[SettingsArguments],
    ) -> Self:
        """Use the database of a SQLAlchemy engine or session factory, sync or async.

        The `options`, such as `broker` and `routes`, override `settings`, which are read from
        `postroom.toml` and the environment by default. Postroom's own connections use the engine's
        URL and `connect_args`, with `store_options` such as `schema`; `store` replaces all that.
        """
        with _importing_sqlalchemy():
            # This adds its listeners now, before other threads use sessions.
            import postroom.sessions.app_outbox  # noqa: F401, PLC0415
            from postroom.sessions.database import Database  # noqa: PLC0415
            from postroom.sessions.store_url import store_url  # noqa: PLC0415
        database = Database(engine)
        if store is None:
            url = store_url(database.engine, store_options or {})
        elif store_options:
            raise SettingsError("store_options cannot be combined with store: add them to its URL")
        else:
            url = driver_url(store) if isinstance(store, Store) else url_text(store)
        base = settings or Settings.load()
        if settings is None and store is None and not base.store_is_implicit:
            _log.warning(
                "%s is ignored, because the application names its database", base.origins["store"]
            )
        given = store if isinstance(store, Store) else None
        if isinstance(broker := options.get("broker"), Broker):
            options["broker"] = driver_url(broker)
        else:
            broker = None
        app = cls(
            with_arguments(base, url, options),
            store=given,
            broker=broker,
            observers=observers,
            patient=patient,
        )
        app._database = database
        database.create_tables_if_in_memory(app.store)
        return app

    @classmethod
    def from_url(
        cls,
        url: object,
        *,
        settings: Settings | None = None,
        observers: Iterable[Observer] | None = None,
        patient: bool = False,
        **options: Unpack[SettingsArguments],
    ) -> Self:
        """Create a SQLAlchemy engine for `from_engine`; it is async if the URL's client is."""
        with _importing_sqlalchemy():
            from postroom.sessions.database import engine_for  # noqa: PLC0415
        engine, store_options = engine_for(url_text(url))
        return cls.from_engine(
            engine,
            store_options=store_options,
            settings=settings,
            observers=observers,
            patient=patient,
            **options,
        )

    @classmethod
    def from_settings(
        cls, path: Path | str | None = None, *, observers: Iterable[Observer] | None = None
    ) -> Self:
        """Read `postroom.toml` and the environment as `Settings.load` does."""
        return cls(Settings.load(path), observers=observers)

    def begin(self) -> Any:
        """Open a session in a transaction, for `with`, or `async with` if the engine is async."""
        return self._require_database().begin()

    def _begin_for_handler(self) -> Any:
        return self._require_database().begin_for_handler()

    def _call_sessions(self, awaited: bool) -> CallSessions:
        if self._database is None:
            return no_call_sessions(awaited)
        return self._database.call_sessions(awaited)

    def _require_database(self) -> "Database":
        if self._database is None:
            raise SettingsError(
                "this Postroom has no engine to begin a transaction on: create it with "
                "Postroom.from_engine or from_url, or give each consumer a `begin`"
            )
        return self._database

    @overload
    def put(
        self,
        connection: SqlalchemySession | SyncConnection,
        *events: object,
        **options: Unpack[PutOptions],
    ) -> tuple[Message, ...]: ...

    @overload
    def put(
        self, connection: AwaitedConnection, *events: object, **options: Unpack[PutOptions]
    ) -> Coroutine[Any, Any, tuple[Message, ...]]: ...

    def put(self, connection: Any, *events: object, **options: Unpack[PutOptions]) -> object:
        """Put the events into the caller's transaction; see `SyncOutbox.put` for the options.

        A SQLAlchemy session, sync or async, writes them at its commit, after the business data. A
        connection writes them now, so await the call if that is async.
        """
        if hasattr(connection, "expunge_all"):  # a SqlalchemySession
            return self._session_outbox.put(unwrapped(connection), *events, **options)
        return self._outbox_for(connection).put(connection, *events, **options)

    @overload
    def cancel(self, connection: SyncConnection, *message_ids: str) -> int: ...

    @overload
    def cancel(
        self, connection: AwaitedConnection, *message_ids: str
    ) -> Coroutine[Any, Any, int]: ...

    def cancel(self, connection: Any, *message_ids: str) -> object:
        """Delete scheduled messages; see `SyncOutbox.cancel`. Await it in async code."""
        return self._outbox_for(connection).cancel(connection, *message_ids)

    @overload
    def move(self, connection: SyncConnection, *message_ids: str, deliver_at: datetime) -> int: ...

    @overload
    def move(
        self, connection: AwaitedConnection, *message_ids: str, deliver_at: datetime
    ) -> Coroutine[Any, Any, int]: ...

    def move(self, connection: Any, *message_ids: str, deliver_at: datetime) -> object:
        """Reschedule scheduled messages; see `SyncOutbox.move`. Await it in async code."""
        return self._outbox_for(connection).move(connection, *message_ids, deliver_at=deliver_at)

    def _outbox_for(self, connection: object) -> Outbox | SyncOutbox:
        return self.outbox if is_awaited(type(unwrapped(connection))) else self.sync_outbox

    @cached_property
    def _session_outbox(self) -> "SessionOutbox":
        with _importing_sqlalchemy():
            from postroom.sessions.app_outbox import AppSessionOutbox  # noqa: PLC0415
        return AppSessionOutbox(self.store, routes=self.routes, limits=self.settings.limits)

    @property
    def consumers(self) -> Sequence[Consumer]:
        """Its consumers; the sequence also shows those that are added later."""
        return self._consumers

    def consumer(self, name: str, **options: Unpack[ConsumerArguments]) -> Consumer:
        """Add and return a `Consumer`, by default with this object's `begin`, store and routes."""
        arguments: dict[str, Any] = {"store": self.store, "routes": self.routes, **options}
        if "begin" not in options:
            self._require_database()
            arguments["begin"] = self.begin
        # Add the handler's scope, unless a subclass or a test has replaced `begin`.
        if arguments["begin"] == MethodType(_DEFAULT_BEGIN, self):
            arguments["begin"] = self._begin_for_handler
        return self.add_consumer(Consumer(name, **arguments))

    def add_consumer(self, consumer: Consumer) -> Consumer:
        """Add and return a consumer that was created elsewhere."""
        check_arguments(Postroom.add_consumer, SettingsError, consumer=consumer)
        require_unique_names([*self._consumers, consumer])
        consumer.handlers.app_middleware = self._middleware
        consumer.handlers.app_sessions = self._call_sessions
        self._consumers.append(consumer)
        return consumer

    def middleware(self, function: M) -> M:
        """Add a middleware to all its consumers, outside their own; see `Consumer.middleware`."""
        self._middleware.append(as_middleware(function))
        return function

    async def __aenter__(self) -> Self:
        """Open the store and the brokers, and take ownership of them."""
        self._report(partly_patched())
        async with AsyncExitStack() as opened:
            await self._open(self.store)
            opened.push_async_callback(self.store.close)
            await self._open_brokers(opened)
            opened.enter_context(self.observing(self._failures))
            if self._database is not None:
                opened.push_async_callback(self._database.release)
            self._opened, self._loop = opened.pop_all(), asyncio.get_running_loop()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close the stores and the brokers."""
        self._stores, self._loop = [self.store], None
        self._opening = asyncio.Lock()  # the next block may run on another event loop
        try:
            await self._failures.close()
        finally:
            await self._opened.aclose()

    async def _open_brokers(self, opened: AsyncExitStack) -> None:
        for broker in self.brokers.values():
            await broker.open()
            opened.push_async_callback(broker.close)

    async def _open(self, store: Store, *, wait: bool = True) -> None:
        """Open the store; if `patient` and `wait`, retry while the error is transient."""
        for attempt in count(1):
            try:
                await store.open()
            except StoreUnavailable as error:
                if not (self._patient and wait) or not is_transient(error.__cause__):
                    raise
                self.health.waits(error.reason)
                Observers(self.observers).emit(
                    Warned(
                        about="start",
                        problem=f"the database is not available yet: {error.reason}",
                        cure="Postroom keeps retrying; unless it is starting, check its URL",
                    )
                )
                await asyncio.sleep(_OPEN_BACKOFF.delay(attempt).total_seconds())
            else:
                if wait:
                    self.health.waits(None)
                return

    def observing(self, observer: Observer) -> AbstractContextManager[None]:
        """Add an observer during the block, also to relays and consumers that already run."""
        return self._subscribers.added(observer)

    def relay(self, *, name: str | None = None) -> Relay:
        """Return a relay for all routes, with the options of the settings.

        A random suffix is added to `name`, because two relays with one name would share a lease.
        """
        observers = list(self.observers)
        if uses_default_broker(self.settings, [*self.consumers, *self._command_consumers]):
            self._report(self.implicit_broker())
        elif finding := self.implicit_broker():
            observers.append(self._reporting_at_first_publish(finding))
        return Relay(
            self.store,
            self.broker,
            brokers=self.brokers,
            routes=self.routes,
            options=self.settings.relay,
            observers=observers,
            name=None if name is None else f"{name}-{token_hex(4)}",
            outbox=self.name,
        )

    async def run_relay(
        self, stop: asyncio.Event | None = None, *, relay: Relay | None = None
    ) -> None:
        """Run a relay until `stop` is set, or forever; it gives up its lanes at the end.

        If this process has put messages, the relay first sends those that are ready, for at most
        five seconds or `grace`. With `retention.automatic`, it also prunes every hour.
        """
        if self._under_test:  # it would send a development database's messages into memory
            await (stop or asyncio.Event()).wait()
            return
        relay, stopping = relay or self.relay(), asyncio.Event()

        async def drain_at_stop() -> None:
            await (stop or asyncio.Event()).wait()
            await self._drain(relay.drain)
            stopping.set()

        async with task_group() as group:
            draining = group.create_task(drain_at_stop(), name="drain")
            pruning = group.create_task(self._prune(), name="prune")
            checking = group.create_task(self._warn(server_findings(self.store)), name="check")
            await relay.run(stopping)
            draining.cancel()
            cancel_until_done(checking)
            cancel_until_done(pruning)

    async def _drain(self, drain: Callable[[], Awaitable[bool]]) -> None:
        """Wait for `drain` if this process has put messages: no other relay may follow."""
        if self._drained_puts == put_count(self.name):
            return
        self._drained_puts, grace = put_count(self.name), self.settings.grace
        limit = _DRAIN if grace is None else min(grace, _DRAIN)
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(limit.total_seconds()):
                if await drain():
                    return
        self._report(_NOT_DRAINED)

    def _desk(self, actor: str) -> Desk:
        verifier = Verifier(self.store, self.routes, self.brokers, self.name)
        backlogs = Backlogs(self.store, self.routes, self.brokers)
        return VerifyingDesk(self.store, verifier, backlogs, actor=actor, observers=self.observers)

    async def _prune(self) -> None:
        retention = self.settings.retention
        desk = self._desk("relay")
        while retention.automatic:
            try:
                await desk.prune_old(sent=retention.sent, inbox=retention.inbox)
            except StoreUnavailable as error:
                # The relay's own short statements may still succeed, and so report nothing.
                fix = "it is retried in an hour; the tables grow until a prune succeeds"
                self._report(Finding(about="pruning", problem=error.reason, fix=fix))
            except StoreError as error:
                fix = "it is retried in an hour; check the relay's grants if it fails again"
                self._report(Finding(about="pruning", problem=error.reason, fix=fix))
            await asyncio.sleep(_HOUR)

    async def run_consumer(self, consumer: Consumer, stop: asyncio.Event | None = None) -> None:
        """Consume from the consumer's broker until `stop` is set, or forever.

        The consumer is first configured by `prepare`.
        """
        effect, stop = _FirstCommit(consumer), stop or asyncio.Event()
        if self._patient and not await unless_stopped(self.prepare(consumer), stop):
            return  # it was still waiting for its database
        consumer = (await self.prepare(consumer)).within(observers=[effect])
        broker = self.broker_of(consumer)
        if consumer.broker == DEFAULT_BROKER:
            self._report(self.implicit_broker())
        checks = (
            at_start(consumer, broker, self.settings.retention),
            server_findings(consumer.store),
            mismatch_after_commit(consumer, effect),
        )
        async with task_group() as group:
            warnings = [group.create_task(self._warn(check)) for check in checks]
            stall = partial(self.health.stall, consumer.name)
            warnings.append(group.create_task(report_stalls(consumer.store, consumer.name, stall)))
            await self._consume(consumer, broker, stop)
            for warning in warnings:
                cancel_until_done(warning)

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

    def _reporting_at_first_publish(self, finding: Finding) -> Observer:
        pending = [finding]

        def observe(event: Event) -> None:
            if pending and isinstance(event, Published) and event.route == "default":
                self._report(pending.pop())

        return observe

    def _report(self, found: Finding | None) -> None:
        if found is not None:
            warning = Warned(about=found.about, problem=found.problem, cure=found.rendered().fix)
            Observers(self.observers).emit(warning)

    async def _warn(self, found: AsyncIterator[Finding]) -> None:
        """Emit warnings for the findings about a relay or consumer that has just started.

        Errors such as a database outage are ignored, because it reports them too.
        """
        with suppress(Exception):
            async for one in found:
                self._report(one)

    async def prepare(self, consumer: Consumer) -> Consumer:
        """Return the consumer with the observers, and with the settings' routes and limits.

        If the consumer has its own store, that store is opened now and closed with this object.
        """
        if isinstance(consumer.store, Store):
            await self.open_store(consumer.store)
        self._failures.add_consumer(consumer.name, consumer.store)
        consumer = replace(consumer, idle_poll=consumer.idle_poll or self.settings.relay.idle_poll)
        if consumer.retention is None:
            consumer = replace(consumer, retention=self.settings.retention.inbox)
        consumer = consumer.within(self.routes, self.observers, self.settings.limits)
        if self._needs_no_broker(consumer):
            consumer = replace(consumer, broker=None)
        if isinstance(broker := self.brokers.get(consumer.broker or ""), TopicsIntroduced):
            broker.know_topics(consumer.topics, group=consumer.group)
        return consumer

    def _needs_no_broker(self, consumer: Consumer) -> bool:
        """Return whether subscribing would only create an unused broker file."""
        if self._broker_given or not self.settings.broker_is_implicit or consumer.mode == "broker":
            return False
        file = file_of(self.broker) if consumer.broker == DEFAULT_BROKER else None
        return file is not None and consumer.is_local and not file.exists()

    async def open_store(self, store: Store, *, wait: bool = True) -> None:
        """Open another store, once, and close it with this object.

        Without `wait`, it raises StoreUnavailable even if this object is `patient`.
        """
        if any(store is one for one in self._stores):
            return
        # Consumers that start together may share a store: each waits until it is open.
        async with self._opening:
            if all(store is not one for one in self._stores):
                await self._open(store, wait=wait)
                self._opened.push_async_callback(store.close)
                self._stores.append(store)

    def broker_of(self, consumer: Consumer) -> Broker | None:
        """Return the broker that this consumer consumes from; None if it needs none."""
        if consumer.broker is None:
            return None
        require_broker(consumer.broker, self.brokers, f"consumer {consumer.name!r} consumes from")
        return self.brokers[consumer.broker]

    def know(self, groups: Iterable[str]) -> None:
        """Pass these group names to the brokers that cannot list their groups."""
        named = list(groups)
        for broker in self.brokers.values():
            if isinstance(broker, Introduced):
                broker.know(named)

    async def serve(self, *consumers: Consumer) -> None:
        """Run a relay and these consumers, by default its own, until SIGTERM or Ctrl-C.

        A second signal within a second is ignored, because some senders signal both the process and
        its group; a later one has its usual effect. If the relay or a consumer fails, the others
        are cancelled and its error is raised. Raises SettingsError if two consumers of one broker
        have the same name.
        """
        consumers = consumers or tuple(self.consumers)
        require_unique_names(consumers)
        stop = asyncio.Event()
        with stopped_by_signals(stop, lambda _kind: self.stopping()):
            async with task_group() as group:
                group.create_task(self.run_relay(stop))
                for consumer in consumers:
                    group.create_task(self.run_consumer(consumer, stop))

    def stopping(self) -> None:
        """Report that shutdown is about to begin; `health` is not ready from then on.

        `serve` and the command line call this. Call it from your own signal handlers.
        """
        Observers(self.observers).emit(Stopping())

    @asynccontextmanager
    async def running_relay(self) -> AsyncIterator[Relay]:
        """Run a relay in the background during the block, for example in a web app.

        The relay stops gracefully when the block ends. If it fails earlier, its error is raised at
        the end of the block; meanwhile the messages wait in the outbox for another relay.

            @asynccontextmanager
            async def lifespan(app):
                async with Postroom.from_settings() as postroom, postroom.running_relay():
                    yield
        """
        relay = self.relay()
        async with in_background(partial(self.run_relay, relay=relay)):
            yield relay

    @asynccontextmanager
    async def running_consumer(self, consumer: Consumer) -> AsyncIterator[None]:
        """Run a consumer in the background during the block, for example in a test.

        The block starts once the consumer has subscribed, or has paused for its broker or database.
        The consumer stops gracefully when the block ends, and any error from it is raised then.

            async with postroom, postroom.running_relay(), postroom.running_consumer(billing):
                ...
        """
        started = asyncio.Event()

        def observe(event: Event) -> None:
            if isinstance(event, Subscribed | ConsumerPaused):
                started.set()

        observed = consumer.within(observers=[observe])
        async with in_background(partial(self.run_consumer, observed)) as running:
            running.add_done_callback(lambda _: started.set())
            await started.wait()
            if running.done():
                await running
            yield


_DEFAULT_BEGIN = Postroom.begin


@contextmanager
def _importing_sqlalchemy() -> Iterator[None]:
    """Name the missing extra if an import in the block fails."""
    try:
        yield
    except ImportError as error:
        raise SettingsError(f"{error}: install the extra `sqlalchemy` of postroom") from error


def driver_url(driver: Store | Broker) -> str:
    """Return a URL that names a driver in messages; it may lack the password."""
    path = f"///{file}" if (file := file_of(driver)) else ""
    return str(getattr(driver, "url", None) or f"{driver.name}:{path}")


def _require_one_store(settings: Settings) -> None:
    if settings.has_many_outboxes and settings.store_is_implicit:
        raise SettingsError(
            "the settings have many outboxes and no `store`: use Outboxes in place of Postroom, "
            'or choose one with Postroom(settings.for_outbox("NAME"))'
        )


@asynccontextmanager
async def in_background(
    run: Callable[[asyncio.Event], Coroutine[None, None, None]],
) -> AsyncIterator[asyncio.Task[None]]:
    """Run a task during the block, then set its stop event and await it."""
    stop = asyncio.Event()
    task = asyncio.create_task(run(stop))
    try:
        yield task
    finally:
        stop.set()
        await task


def require_unique_names(consumers: Iterable[Consumer]) -> None:
    """Reject two consumers with the same name: each would get only some of the messages."""
    seen: set[tuple[object, ...]] = set()
    for consumer in consumers:
        # The same name on another broker is allowed: that is how a consumer migrates. Without a
        # broker, it is allowed in another database.
        database = None if consumer.broker else getattr(consumer.store, "url", None)
        if (place := (consumer.group, consumer.broker, database)) in seen:
            raise SettingsError(
                f"two consumers are called {consumer.name!r}, and each would get only some of "
                "the messages: give each a unique name"
            )
        seen.add(place)
