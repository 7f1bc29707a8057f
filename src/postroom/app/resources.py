"""`Resources`: the settings, drivers and observers of an application; opening and closing."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from copy import copy
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cached_property
from itertools import count
from typing import TYPE_CHECKING, Self
from weakref import WeakKeyDictionary

from postroom.broker import Broker, with_defaults
from postroom.connections.failures.sqlstates import is_transient
from postroom.connections.tenants import register_outbox
from postroom.consumer import Consumer
from postroom.consumer.derived import introduce_consumer, is_local
from postroom.drivers import broker_of, file_of, store_of
from postroom.errors import SettingsError, StoreUnavailable
from postroom.events import Event, Observer, Warned
from postroom.events.observers import Observers, Subscribers, naming
from postroom.observe.failures import FailureRecorder
from postroom.observe.health import Health
from postroom.outbox import Outbox, SyncOutbox
from postroom.outbox.writer import put_count
from postroom.policies.retry import Backoff
from postroom.policies.route import DEFAULT_BROKER, Routes, introduce_routes
from postroom.settings import Settings, require_broker
from postroom.store import Store

if TYPE_CHECKING:
    from postroom.app.engine.database import Database
    from postroom.checks.finding import Finding
    from postroom.desk.desk import Desk
    from postroom.outbox.sessions import SessionOutbox

_OPEN_BACKOFF = Backoff(initial=timedelta(seconds=0.5), maximum=timedelta(seconds=10))


@dataclass
class _OpenState:
    """What is open. Copies of `Resources` share it, because a test may start inside a lifespan."""

    stores: list[Store]
    """Those that `open_store` must not open again."""
    loop: asyncio.AbstractEventLoop | None = None
    closing: AsyncExitStack = field(default_factory=AsyncExitStack)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


@dataclass
class _Blocks:
    """The `async with` blocks on one event loop, which share the open drivers."""

    count: int = 0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class Resources:
    """Creates the drivers that are not given, and connects them only in `open`."""

    def __init__(
        self,
        settings: Settings,
        *,
        store: Store | None,
        broker: Broker | None,
        brokers: Mapping[str, Broker],
        observers: Iterable[Observer],
        patient: bool,
    ) -> None:
        self.settings = settings
        self.name = settings.outbox_name
        self.routes = Routes(settings.routes)
        self.patient = patient

        self.health = Health()
        self.subscribers = Subscribers()
        self.user_observers: tuple[Observer, ...] = (*observers, self.subscribers)
        self.observers: tuple[Observer, ...] = (self.health, *self.user_observers)
        if self.name is not None:
            # First, so that every other observer sees the outbox's name in the event.
            self.observers = (naming(self.name), *self.observers)

        self.given_store = store
        self.store = store or _only_store(settings)
        if self.name is not None:
            register_outbox(self.name, self.store)
        for route in self.routes.external:
            reason = self.store.external_refusal(route.name)
            if reason:
                raise SettingsError(reason)
        self.database: Database | None = None
        """The SQLAlchemy engine, if the application was created from one."""

        self.broker_is_given = broker is not None or DEFAULT_BROKER in brokers
        self.broker = broker or broker_of(settings)
        self.brokers = {DEFAULT_BROKER: self.broker, **brokers}
        for name in settings.brokers:
            if name not in self.brokers:
                self.brokers[name] = broker_of(settings, name)
        for driver in self.brokers.values():
            with_defaults(driver)  # refuses one that lacks a base class
        introduce_routes(self.routes, self.brokers)
        self.owns_brokers = True
        """False for one of many outboxes, whose `Outboxes` opens and closes the shared brokers."""

        self.outbox = Outbox(self.store, routes=self.routes, limits=settings.limits)
        self.sync_outbox = SyncOutbox(self.store, routes=self.routes, limits=settings.limits)
        self.earlier_puts = put_count(self.name)
        """The `put_count` before the application existed."""
        self._failures = FailureRecorder(self.store, Observers(self.observers).emit)
        self._state = _OpenState([self.store])
        self._blocks = WeakKeyDictionary[asyncio.AbstractEventLoop, _Blocks]()

    @cached_property
    def session_outbox(self) -> SessionOutbox:
        """Created on first use, because SQLAlchemy is an extra."""
        with importing_sqlalchemy():
            from postroom.outbox.app_sessions import AppSessionOutbox  # noqa: PLC0415
        return AppSessionOutbox(self.store, routes=self.routes, limits=self.settings.limits)

    def require_database(self) -> Database:
        """Return the database, or raise SettingsError."""
        if self.database is None:
            raise SettingsError(
                "this Postroom has no engine to begin a transaction on: create it with "
                "Postroom.from_engine or from_url, or give each consumer a `begin`"
            )
        return self.database

    def broker_for(self, consumer: Consumer) -> Broker | None:
        """Return the broker that this consumer consumes from; None if it needs none."""
        if consumer.broker is None:
            return None
        require_broker(consumer.broker, self.brokers, f"consumer {consumer.name!r} consumes from")
        return self.brokers[consumer.broker]

    def know(self, groups: Iterable[str]) -> None:
        """Pass these group names to the brokers that cannot list their groups."""
        named = list(groups)
        for broker in self.brokers.values():
            with_defaults(broker).know(named)

    def new_desk(self, actor: str) -> Desk:
        """Return a desk that reads the brokers before it prunes, and audits under this name."""
        from postroom.checks.backlog import DrainCheck  # noqa: PLC0415
        from postroom.checks.published import Verifier, VerifyingDesk  # noqa: PLC0415

        store, observers = self.store, self.observers
        verifier = Verifier(store, self.routes, self.brokers, self.name)
        drain_check = DrainCheck(store, self.routes, self.brokers)
        return VerifyingDesk(store, verifier, drain_check, actor=actor, observers=observers)

    def emit(self, event: Event) -> None:
        """Pass the event to all observers."""
        Observers(self.observers).emit(event)

    def warn(self, finding: Finding | None) -> None:
        """Emit the result of a check, if it found something."""
        if finding is not None:
            fix = finding.rendered().fix
            self.emit(Warned(about=finding.about, problem=finding.problem, cure=fix))

    def configure(self, consumer: Consumer) -> Consumer:
        """Return the consumer with the observers and the settings' defaults, ready to run."""
        self._failures.add_consumer(consumer.name, consumer.store)
        own = consumer.retention
        consumer = replace(
            consumer,
            idle_poll=consumer.idle_poll or self.settings.relay.idle_poll,
            retention=self.settings.retention.inbox if own is None else own,
        )
        consumer = consumer.within(self.routes, self.observers, self.settings.limits)
        if self._needs_no_broker(consumer):
            consumer = replace(consumer, broker=None)
        introduce_consumer(consumer, self.brokers.get(consumer.broker or ""))
        return consumer

    def _needs_no_broker(self, consumer: Consumer) -> bool:
        """Return whether subscribing would only create an unused broker file."""
        if self.broker_is_given or not self.settings.broker_is_implicit:
            return False
        if consumer.mode == "broker" or consumer.broker != DEFAULT_BROKER:
            return False
        file = file_of(self.broker)
        return file is not None and is_local(consumer) and not file.exists()

    # Variants

    def with_observers(
        self, observers: Iterable[Observer], settings: Settings, *, patient: bool
    ) -> Resources:
        """Return the same drivers with other observers, to be opened in place of this object."""
        resources = Resources(
            settings,
            store=self.store,
            broker=self.brokers[DEFAULT_BROKER],
            brokers=self.brokers,
            observers=observers,
            patient=patient,
        )
        resources.database = self.database
        resources.broker_is_given = self.broker_is_given
        return resources

    def with_broker(self, broker: Broker) -> Self:
        """Return a copy in which this broker replaces all others."""
        resources = copy(self)
        resources.broker = broker
        resources.brokers = dict.fromkeys(self.brokers, broker)
        return resources

    def with_database_of(self, other: Resources) -> Self:
        """Return a copy that has everything which depends on the database from `other`."""
        resources = copy(self)
        resources.settings = other.settings
        resources.database = other.database
        resources.given_store = other.given_store
        resources.store = other.store
        resources.outbox = other.outbox
        resources.sync_outbox = other.sync_outbox
        resources.session_outbox = other.session_outbox
        resources._blocks = other._blocks  # noqa: SLF001
        return resources

    # Opening and closing

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop on which the drivers are open; None while they are closed."""
        return self._state.loop

    async def open(self) -> None:
        """Open the drivers, unless another block on this event loop has; `close` must follow."""
        blocks = self._blocks.setdefault(asyncio.get_running_loop(), _Blocks())
        async with blocks.lock:
            if not blocks.count:
                await self._open()
            blocks.count += 1

    async def _open(self) -> None:
        """Open the store and the brokers; if one fails, close those before it."""
        from postroom.checks.consumer import partly_patched  # noqa: PLC0415 - only for running

        self.warn(partly_patched())
        async with AsyncExitStack() as closing:
            await self._connect(self.store, wait=True)
            closing.push_async_callback(self.store.close)
            if self.owns_brokers:
                for broker in self.brokers.values():
                    await broker.open()
                    closing.push_async_callback(broker.close)
            closing.enter_context(self.subscribers.added(self._failures))
            if self.database is not None:
                closing.push_async_callback(self.database.release)
                closing.enter_context(self.database.reusing_connections())
            self._state.closing = closing.pop_all()
        self._state.loop = asyncio.get_running_loop()

    async def open_store(self, store: Store, *, wait: bool = True) -> None:
        """Open a consumer's own store, once, until `close`.

        Without `wait`, it raises StoreUnavailable even if the application is `patient`.
        """
        if self._has_store(store):
            return  # without the lock, which a store that is down may hold for long
        # Consumers that start together may share a store: each waits until it is open.
        async with self._state.lock:
            if not self._has_store(store):
                await self._connect(store, wait=wait)
                self._state.closing.push_async_callback(store.close)
                self._state.stores.append(store)

    async def close(self) -> None:
        """Close all stores and the brokers, at the end of the last block."""
        blocks = self._blocks.setdefault(asyncio.get_running_loop(), _Blocks())
        blocks.count = max(blocks.count - 1, 0)
        if not blocks.count:
            async with blocks.lock:
                if not blocks.count:  # a block may have begun meanwhile
                    await self._close()

    async def _close(self) -> None:
        self._state.stores = [self.store]
        self._state.loop = None
        self._state.lock = asyncio.Lock()  # the next `open` may run on another event loop
        try:
            await self._failures.close()  # first, because it still writes to the stores
        finally:
            await self._state.closing.aclose()

    def _has_store(self, store: Store) -> bool:
        return any(store is known for known in self._state.stores)

    async def _connect(self, store: Store, *, wait: bool) -> None:
        """Open the store; if `patient` and `wait`, retry while the error is transient."""
        for attempt in count(1):
            try:
                await store.open()
                break
            except StoreUnavailable as error:
                if not (self.patient and wait and is_transient(error.__cause__)):
                    raise
                self.health.waits(error.reason)
                problem = f"the database is not available yet: {error.reason}"
                fix = "Postroom keeps retrying; unless it is starting, check its URL"
                self.emit(Warned(about="start", problem=problem, cure=fix))
                await asyncio.sleep(_OPEN_BACKOFF.delay(attempt).total_seconds())
        if wait:
            self.health.waits(None)


@contextmanager
def importing_sqlalchemy() -> Iterator[None]:
    """Name the missing extra if an import in the block fails."""
    try:
        yield
    except ImportError as error:
        raise SettingsError(f"{error}: install the extra `sqlalchemy` of postroom") from error


def driver_url(driver: Store | Broker) -> str:
    """Return a URL that names a driver in messages; it may lack the password."""
    file = file_of(driver)
    path = f"///{file}" if file else ""
    return str(getattr(driver, "url", None) or f"{driver.name}:{path}")


def _only_store(settings: Settings) -> Store:
    if settings.has_many_outboxes and settings.store_is_implicit:
        raise SettingsError(
            "the settings have many outboxes and no `store`: use Outboxes in place of Postroom, "
            'or choose one with Postroom(settings.for_outbox("NAME"))'
        )
    return store_of(settings)
