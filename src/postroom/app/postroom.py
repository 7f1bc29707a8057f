"""`Postroom`, the application object: it declares the database, brokers and consumers.

Importing it loads what declarations need, creating it loads its drivers, and opening or running it
loads the rest. `relays.Relay` and `checks.Finding` load on first use, also in `get_type_hints`.
"""
# ruff: noqa: PLC0415

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from datetime import datetime
from functools import cached_property, partial
from pathlib import Path
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Self, Unpack, cast, overload
from weakref import WeakSet

from postroom import relay as relays
from postroom._internal.arguments import check_arguments
from postroom._internal.lazy import delaying_forks
from postroom._internal.logs import get_logger
from postroom._internal.redact import redacted
from postroom._internal.tasks import in_background, unless_stopped
from postroom.broker import Broker
from postroom.codecs.encoding import PutOptions
from postroom.connections import (
    AsyncSqlalchemySession,
    AwaitedConnection,
    SqlalchemySession,
    SyncConnection,
)
from postroom.connections.clients import is_awaited
from postroom.connections.detect import trusted, unwrapped
from postroom.connections.handlers.call_scope import CallSessions, no_call_sessions, scope_of
from postroom.consumer import Consumer
from postroom.consumer.handlers import Middleware
from postroom.consumer.middleware import as_middleware
from postroom.consumer.options import ConsumerArguments
from postroom.errors import SettingsError
from postroom.events import ConsumerPaused, Event, Observer, Stopping, Subscribed
from postroom.message import Message
from postroom.outbox import Outbox, SyncOutbox
from postroom.outbox.put import QueuedMessages
from postroom.policies.route import Routes
from postroom.settings import (
    PREFIX,
    Settings,
    SettingsArguments,
    location_of,
    url_text,
    with_arguments,
)
from postroom.store import Store
from postroom.tasks import DEFAULT_CONSUMER, DeclaresTasks

if TYPE_CHECKING:
    from postroom.app.resources import Resources
    from postroom.app.runner import Runner
    from postroom.observe.health import Health  # noqa: F401 - in a string

applications: WeakSet[Any] = WeakSet()
"""Each `Postroom` and `Outboxes`, so that a command can find the application of a consumer."""
_log = get_logger("postroom")


class _Resource[T]:
    """A public attribute of `Postroom` whose value is in its current `Resources`."""

    def __set_name__(self, _owner: type, name: str) -> None:
        self._name = name

    def __get__(self, app: Postroom | None, _owner: type | None = None) -> T:
        return cast("T", self if app is None else getattr(app._resources, self._name))

    def __set__(self, app: Postroom, value: T) -> None:
        setattr(app._resources, self._name, value)

    def __delete__(self, app: Postroom) -> None:
        delattr(app._resources, self._name)  # `mock.patch` deletes before it restores


class Postroom(DeclaresTasks):
    """The application: its database, brokers and consumers.

        app = Postroom.from_engine(engine, broker="amqp://host")
        billing = app.consumer("billing")
        app.put(session, OrderPlaced("42", 990))

    Nothing connects before `async with`. `put` works without it, because it uses the caller's
    connection. Only `serve` installs signal handlers.
    """

    settings = _Resource[Settings]()
    name = _Resource[str | None]()
    """The name of its outbox, if it has one."""
    health = _Resource["Health"]()
    """The health of the relays and consumers that this object runs."""
    observers = _Resource[tuple[Observer, ...]]()
    routes = _Resource[Routes]()
    store = _Resource[Store]()
    broker = _Resource[Broker]()
    brokers = _Resource[Mapping[str, Broker]]()
    outbox = _Resource[Outbox]()
    sync_outbox = _Resource[SyncOutbox]()

    def __init__(
        self,
        settings: Settings | None = None,
        *,
        store: Store | None = None,
        broker: Broker | None = None,
        brokers: Mapping[str, Broker] | None = None,
        observers: Iterable[Observer] | None = None,
        patient: bool = False,
    ) -> None:
        """Create the drivers that the settings name, unless instances are passed.

        Without `observers`, events go to the logger `postroom`, whose warnings and errors Python
        shows by default.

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
            patient=patient,
        )
        from postroom.app.resources import Resources
        from postroom.observe.logs import LogObserver

        resources = Resources(
            settings or Settings(),
            store=store,
            broker=broker,
            brokers=brokers or {},
            observers=(LogObserver(),) if observers is None else observers,
            patient=patient,
        )
        self._declare_on(resources)
        applications.add(self)

    def _declare_on(self, resources: Resources) -> None:
        self._resources = resources
        self._consumers: list[Consumer] = []
        self._middleware: list[Middleware] = []

    @cached_property
    def _runner(self) -> Runner:
        with delaying_forks():
            from postroom.app.runner import Runner
        # Another thread may have waited for the same import.
        return cast("Runner", vars(self).setdefault("_runner", Runner(self._resources)))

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
        from postroom.app.resources import driver_url, importing_sqlalchemy

        with importing_sqlalchemy():
            # This adds its listeners now, before other threads use sessions.
            import postroom.outbox.app_sessions  # noqa: F401
            from postroom.app.engine.database import Database
            from postroom.app.engine.store_url import store_url
        database = Database(engine)
        if store is None:
            url = store_url(database.engine, store_options or {})
        elif store_options:
            raise SettingsError("store_options cannot be combined with store: add them to its URL")
        else:
            url = driver_url(store) if isinstance(store, Store) else url_text(store)
        base = settings or Settings.load()
        if settings is None:
            _check_overrides(base, url if store is None else None, options.get("broker"))
        # Settings hold only URLs, so driver instances are passed separately.
        broker = options.get("broker")
        if isinstance(broker, Broker):
            options["broker"] = driver_url(broker)
        app = cls(
            with_arguments(base, url, options),
            store=store if isinstance(store, Store) else None,
            broker=broker if isinstance(broker, Broker) else None,
            observers=observers,
            patient=patient,
        )
        app._resources.database = database
        database.create_tables_if_in_memory(app.store)
        return app

    @classmethod
    def from_url(
        cls,
        url: object,
        *,
        engine_options: Mapping[str, object] | None = None,
        settings: Settings | None = None,
        observers: Iterable[Observer] | None = None,
        patient: bool = False,
        **options: Unpack[SettingsArguments],
    ) -> Self:
        """Create a SQLAlchemy engine for `from_engine`; it is async if the URL's client is.

        The engine reads the URL as the store does, and checks idle connections before it uses them.
        `engine_options`, such as `pool_size`, go to SQLAlchemy's `create_engine`.
        """
        from postroom.app.resources import importing_sqlalchemy

        with importing_sqlalchemy():
            from postroom.app.engine.database import engine_for
        check_arguments(Postroom.from_url, SettingsError, engine_options=engine_options)
        engine, store_options = engine_for(url_text(url), engine_options or {})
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

    @trusted
    def begin(self, session: object = None, *, savepoint_commits: bool = False) -> Any:
        """Open a session in a transaction, for `with`, or `async with` if the engine is async.

        With `savepoint_commits`, the session's `commit()` and `rollback()` end only a savepoint,
        and the block's work and puts commit together at its end. It can then take your own
        `session`, which it leaves open. If a consumer or a `with session.begin():` has begun that
        session's transaction, the real commit is left to them.

        With that option, these details apply:

        - The block opens and closes a session, unless you pass one or the application has a scoped
          session.
        - Inside another such block, the end of the block acts like the session's `commit()` there,
          and an exception like its `rollback()`.
        - The session is flushed when the block begins. A `rollback()` in the block keeps the
          earlier work and puts.
        - A `rollback()` or `close()` after a put discards that put, but not the `commit()` before
          it. If the put directly followed that commit, the block raises NoTransaction at its end
          and is rolled back, as a handler is. A put that follows another change belongs to that
          change, and is discarded with it.
        - The block's own commit expires no objects, so what a service has refreshed stays readable.
        - The block raises if its transaction has ended early, as after a deadlock on MySQL, or if a
          scoped session was removed in it.
        - The block adds one savepoint. On SQLite, it takes the write lock at its first statement.
        """
        if session is None:
            database = self._resources.require_database()
            return database.begin_with_savepoints() if savepoint_commits else database.begin()
        if not savepoint_commits:
            raise TypeError(
                "begin() takes a session only with savepoint_commits=True; otherwise use "
                "session.begin()"
            )
        from postroom.outbox.savepoint_block import savepoint_block

        return savepoint_block(unwrapped(session))

    @trusted
    def _begin_for_handler(self) -> Any:
        return self._resources.require_database().begin_for_handler()

    def _sessions_of_call(self, awaited: bool) -> CallSessions:
        database = self._resources.database
        return no_call_sessions(awaited) if database is None else database.call_sessions(awaited)

    @overload
    def put(
        self, connection: AsyncSqlalchemySession, *events: object, **options: Unpack[PutOptions]
    ) -> QueuedMessages: ...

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
        connection writes them now, so await the call if that is async. With an async session, await
        a unique put to learn whether it is a duplicate.
        """
        if hasattr(connection, "expunge_all"):  # a SqlalchemySession
            return self._resources.session_outbox.put(unwrapped(connection), *events, **options)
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

    @property
    def consumers(self) -> Sequence[Consumer]:
        """Its consumers; the sequence also shows those that are added later."""
        return self._consumers

    def consumer(self, name: str, **options: Unpack[ConsumerArguments]) -> Consumer:
        """Add and return a `Consumer`, by default with this object's `begin`, store and routes."""
        arguments: dict[str, Any] = {"store": self.store, "routes": self.routes, **options}
        if "begin" not in options:
            self._resources.require_database()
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
        consumer.handlers.app_sessions = self._sessions_of_call
        self._consumers.append(consumer)
        return consumer

    def _task_consumer(self, given: Consumer | None) -> Consumer:
        if given is None:
            named = (consumer for consumer in self.consumers if consumer.name == DEFAULT_CONSUMER)
            return next(named, None) or self.consumer(DEFAULT_CONSUMER, broker=None)
        if given.store.url != self.store.url:
            raise SettingsError(
                f"tasks are stored in this application's database, but consumer {given.name!r} "
                "has another: leave out its `store`"
            )
        is_added = any(consumer.handlers is given.handlers for consumer in self.consumers)
        return given if is_added else self.add_consumer(given)

    def _engine_is_async(self, consumer: Consumer) -> bool | None:
        database = self._resources.database
        if database is None or consumer.begin != self._begin_for_handler:
            return None
        return database.engine.dialect.is_async

    def _task_store(self) -> Store:
        return self.store

    def middleware[M: Middleware](self, function: M) -> M:
        """Add a middleware to all its consumers, outside their own; see `Consumer.middleware`."""
        self._middleware.append(as_middleware(function))
        return function

    async def __aenter__(self) -> Self:
        """Open the store and the brokers; blocks on one event loop may nest and overlap."""
        _ = self._runner  # its imports would later block the event loop while leases run
        await self._resources.open()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close the stores and the brokers, unless another block still uses them."""
        await self._resources.close()

    def observing(self, observer: Observer) -> AbstractContextManager[None]:
        """Add an observer during the block, also to relays and consumers that already run."""
        return self._resources.subscribers.added(observer)

    def relay(self, *, name: str | None = None) -> relays.Relay:
        """Return a relay for all routes, with the options of the settings.

        A random suffix is added to `name`, because two relays with one name would share a lease.
        """
        return self._runner.new_relay(name, self.consumers)

    async def run_relay(
        self, stop: asyncio.Event | None = None, *, relay: relays.Relay | None = None
    ) -> None:
        """Run a relay until `stop` is set, or forever; it gives up its lanes at the end.

        If this process has put messages, the relay first sends those that are ready, for at most
        five seconds or `grace`. With `retention.automatic`, it also prunes every hour.
        With only tasks and local routes and no configured broker, the relay starts when a message
        needs it.
        """
        await self._runner.run_relay(
            lambda: relay or self.relay(), self.consumers, stop or asyncio.Event()
        )

    async def run_consumer(self, consumer: Consumer, stop: asyncio.Event | None = None) -> None:
        """Consume from the consumer's broker until `stop` is set, or forever.

        The consumer is first configured by `prepare`.
        """
        stop = stop or asyncio.Event()
        if self._resources.patient and not await unless_stopped(self.prepare(consumer), stop):
            return  # it was still waiting for its database
        prepared = await self.prepare(consumer)
        broker = self._resources.broker_for(prepared)
        await self._runner.run_consumer(prepared, broker, stop, self.consumers)

    async def prepare(self, consumer: Consumer) -> Consumer:
        """Return the consumer with the observers, and with the settings' routes and limits.

        If the consumer has its own store, that store is opened now and closed with this object.
        """
        await self._resources.open_store(consumer.store)
        return self._resources.configure(consumer)

    async def serve(self, *consumers: Consumer) -> None:
        """Run a relay and these consumers, by default its own, until SIGTERM or Ctrl-C.

        A second signal within a second is ignored, because some senders signal both the process and
        its group; a later one has its usual effect. If the relay or a consumer fails, the others
        are cancelled and its error is raised. Raises SettingsError if two consumers of one broker
        have the same name, and SystemExit with code 75 if the process must be replaced.
        """
        from postroom.app.runner import run_until_signal

        consumers = consumers or tuple(self.consumers)
        require_unique_names(consumers)
        consuming = [partial(self.run_consumer, consumer) for consumer in consumers]
        await run_until_signal([self.run_relay, *consuming], self.stopping, self.settings.grace)

    def stopping(self) -> None:
        """Report that shutdown is about to begin; `health` is not ready from then on.

        `serve` and the command line call this. Call it from your own signal handlers.
        """
        self._resources.emit(Stopping())

    @asynccontextmanager
    async def running_relay(self) -> AsyncIterator[relays.Relay]:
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
            running.add_done_callback(lambda _: started.set())  # it may fail before it subscribes
            await started.wait()
            if running.done():
                await running
            yield


_DEFAULT_BEGIN = Postroom.begin
# A consumer with `begin=app.begin` gets the application's sessions, even if it is not added.
scope_of.register(Postroom, lambda app: app._sessions_of_call)


def _check_overrides(loaded: Settings, store: str | None, broker: object) -> None:
    """Refuse a `broker` that contradicts the environment, and report a store that is ignored."""
    # Only a command is refused for it: a test may pass its own engine.
    if store and not loaded.store_is_implicit and location_of(loaded.store) != location_of(store):
        origin = loaded.origins["store"]
        _log.warning("%s is ignored, because the application names its database", origin)
    variable = f"{PREFIX}BROKER"
    if loaded.origins.get("broker") != variable or broker is None or isinstance(broker, Broker):
        return
    url = url_text(broker)
    if not url.startswith("memory:") and location_of(url) != location_of(loaded.broker):
        raise SettingsError(
            f"{variable} names {redacted(loaded.broker)}, but the application passes "
            f"broker={redacted(url)!r}: leave out that argument, or unset the variable"
        )


def require_unique_names(consumers: Iterable[Consumer]) -> None:
    """Reject two consumers with the same name: each would get only some of the messages."""
    seen: set[tuple[object, ...]] = set()
    for consumer in consumers:
        # The same name on another broker is allowed: that is how a consumer migrates. Without a
        # broker, it is allowed in another database.
        database = None if consumer.broker else consumer.store.url
        identity = (consumer.group, consumer.broker, database)
        if identity in seen:
            raise SettingsError(
                f"two consumers are called {consumer.name!r}, and each would get only some of "
                "the messages: give each a unique name"
            )
        seen.add(identity)
