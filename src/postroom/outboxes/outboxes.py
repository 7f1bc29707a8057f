"""`Outboxes`: run relays and consumers for a changing set of outboxes."""

import asyncio
from collections.abc import (
    AsyncIterator,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from weakref import WeakValueDictionary

from postroom import events
from postroom._internal.arguments import check_arguments
from postroom._internal.tasks import task_group
from postroom.app import Postroom, applications, in_background, require_unique_names
from postroom.app.runner import run_until_signal
from postroom.app.wiring import runner_of
from postroom.broker import Broker
from postroom.consumer import Consumer
from postroom.consumer.lifespans import within_lifespans
from postroom.drivers import broker_of, store_of
from postroom.errors import PostroomError, SettingsError, StoreError
from postroom.events import Event, Observer
from postroom.events.observers import Observers, Subscribers
from postroom.observe.logs import LogObserver
from postroom.outboxes.discovery import Discover, Discoverer, reason_of
from postroom.outboxes.health import CombinedHealth
from postroom.outboxes.member import RELAY, Member, Work, consumer_part, unnamed_member
from postroom.outboxes.tenant_consumer import TenantConsumer
from postroom.policies.route import DEFAULT_BROKER, Routes
from postroom.settings import Settings, check_outbox_name, require_broker, unknown_outbox
from postroom.store import Writer

_DISCOVERY = "discovery"


class Outboxes:
    """Many outboxes, one per module or tenant, which share brokers, routes and observers.

    `outboxes["acme"]` is the `Postroom` of one outbox. An outbox that fails is reported and
    retried, and does not stop the others.

        async with Outboxes.from_settings() as outboxes:
            await outboxes.serve(billing)

    A put on another outbox's connection logs a warning if the database's name,
    `schema_translate_map` or, since PostgreSQL 18, `search_path` shows it. That misses databases
    that differ only by host, sessions with several open connections, and aiosqlite or SQL Server
    without SQLAlchemy.

    A scrape waits three seconds for the databases; a slower outbox keeps its previous values for up
    to a minute. A removed outbox loses its gauges, but keeps its counters and histograms.

    In the environment, `POSTROOM_OUTBOXES__ACME` sets the URL of `acme`. If `store` is set too, it
    is one more outbox, called `default` or the value of `outbox_name`. Equal URLs are refused.

    `outboxes[name]` uses the process's current list, and `open` refreshes the list for an unknown
    name. An outbox that leaves the list finishes what is in flight. If the discovery callback fails
    at startup, long-running commands retry it, and other commands fail.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        discover: Discover | None = None,
        broker: Broker | None = None,
        brokers: Mapping[str, Broker] | None = None,
        observers: Iterable[Observer] | None = None,
        patient: bool = False,
    ) -> None:
        """Take the outboxes that the settings name; nothing connects yet.

        `discover` replaces `discovery.callback`. It is first called by `async with`, which raises
        SettingsError if the call fails, unless `patient` is set. See `Postroom` for the rest.
        """
        check_arguments(
            Outboxes.__init__,
            SettingsError,
            settings=settings,
            discover=discover,
            broker=broker,
            brokers=brokers,
            observers=observers,
            patient=patient,
        )
        callback = discover or settings.discovery.callback
        if callback is None and not settings.by_outbox:
            raise SettingsError(
                'the settings name no outbox: under [outboxes], add NAME = "URL", or set '
                "discovery.callback"
            )
        self.settings = settings
        self.consumers: list[Consumer | TenantConsumer] = []
        """Those of `add_consumer`, and of `outboxes[name].consumer`."""
        self._given_discover = discover
        applications.add(self)
        self.routes = Routes(settings.routes)
        given = {**({DEFAULT_BROKER: broker} if broker else {}), **(brokers or {})}
        self.brokers: Mapping[str, Broker] = {
            name: broker_of(settings, name) for name in settings.by_broker if name not in given
        } | given
        self.problems: Mapping[str, str] = {}
        """Why discovered outboxes are left out, or why the last discovery failed."""
        self._members: dict[str, Member] = {}
        self._removed: dict[str, Member] = {}
        self._unnamed: dict[int, Member] = {}
        """For consumers whose database is none of the outboxes, by the identity of the store."""
        self.health = CombinedHealth(self._all_members, lambda: [*self.problems.values()])
        """The process is ready while any outbox works; the others' problems are warnings."""
        self._subscribers = Subscribers()
        self._observers: tuple[Observer, ...] = (
            *((LogObserver(),) if observers is None else observers),
            self._subscribers,
        )
        self._emit = Observers((self.health, *self._observers)).emit
        self._discoverer = None if callback is None else Discoverer(callback)
        self._started: dict[str, Consumer] = {}
        """The consumers that were run, which need not have been added."""
        self.patient = patient
        """Whether `async with` survives a failed discovery, and retries it."""
        self._pools = WeakValueDictionary[object, Any]()
        self._changed = asyncio.Event()
        self._refreshing = asyncio.Lock()
        self._opened: AsyncExitStack | None = None
        for name in settings.by_outbox:
            self._members[name] = self._member(name, None, self._members)

    @classmethod
    def from_settings(
        cls,
        path: Path | str | None = None,
        *,
        discover: Discover | None = None,
        observers: Iterable[Observer] | None = None,
    ) -> Self:
        """Read `postroom.toml` and the environment as `Settings.load` does."""
        return cls(Settings.load(path), discover=discover, observers=observers)

    # The outboxes

    def __getitem__(self, name: str) -> Postroom:
        """Return an outbox's `Postroom`, which can put without being open; see also `open`."""
        if name in self._members:
            return self._members[name]
        if name in self.problems:
            raise SettingsError(self.problems[name])
        raise unknown_outbox(name, self._members)

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of the current outboxes."""
        return iter(list(self._members))

    def __contains__(self, name: object) -> bool:
        """Return whether there is an outbox of this name now."""
        return name in self._members

    def name_of(self, store: Writer) -> str | None:
        """Return the name of the outbox that has the same tables as this store, if any."""
        return next((member.name for member in self._members_at(store)), None)

    def _members_at(self, store: Writer) -> Collection[Member]:
        location = store.location
        return [member for member in self._members.values() if member.location == location]

    async def open(self, name: str) -> Postroom:
        """Return an outbox's `Postroom` with its store open, until this object closes.

        For an unknown name, the discovery callback is called first: the tenant may be new.
        """
        self._require_open()
        if name not in self:
            await self.refresh()
        return await self[name].__aenter__()

    async def migrate(self) -> Mapping[str, Sequence[str]]:
        """Create or upgrade the tables of every outbox; return the migrations applied to each.

        If some fail, the others are still migrated, and then StoreError names those that failed.
        """
        self._require_open()
        applied: dict[str, Sequence[str]] = {}
        errors: dict[str, PostroomError] = {}
        for name in self:
            try:
                applied[name] = await (await self.open(name)).store.migrate()
            except PostroomError as error:
                errors[name] = error
        if errors:
            reasons = (f"outbox {name}: {error.reason}" for name, error in errors.items())
            raise StoreError("; ".join(reasons)) from next(iter(errors.values()))
        return applied

    async def refresh(self) -> None:
        """Call the discovery callback now, for example after creating a tenant.

        If it fails, SettingsError is raised and the outboxes stay as they are. An entry with an
        invalid name or URL is left out, with a warning.
        """
        if self._discoverer is None:
            return
        async with self._refreshing:
            members, problems = self._listed(await self._discoverer.urls())
            self._report(problems)
            before, self._members = self._members, members
            removed = [member for name, member in before.items() if members.get(name) is not member]
            added = [name for name, member in members.items() if before.get(name) is not member]
            for member in removed:
                self._emit(events.OutboxRemoved(outbox=member.name))
            for name in added:
                self._emit(events.OutboxAdded(outbox=name))
            if removed or added:
                self._changed.set()
                self._changed = asyncio.Event()
            retiring = [member.retire(replaced=member.name in members) for member in removed]
            await asyncio.gather(*retiring)
            self._removed = {
                name: member
                for name, member in (self._removed | before).items()
                if name not in members and (name in before or await member.needs_watching())
            }

    @property
    def abandoned(self) -> Sequence[str]:
        """The outboxes that left the list with unsent or dead messages, and still have some."""
        return sorted(name for name, member in self._removed.items() if member.is_abandoned)

    def _listed(self, urls: Mapping[str, str]) -> tuple[dict[str, Member], dict[str, str]]:
        """Return the members for these URLs, reusing current ones, and the problems of the rest."""
        fixed = self.settings.by_outbox
        members = {
            name: member
            for name, member in self._members.items()
            if name in fixed or urls.get(name) == member.settings.store
        }
        problems = {}
        for name, url in urls.items():
            try:
                _check_entry(name, url, fixed)
                if name not in members:
                    members[name] = self._member(name, url, members)
            except SettingsError as error:
                problems[str(name)] = reason_of(error)
        return members, problems

    def _member(self, name: str, url: str | None, others: Mapping[str, Member]) -> Member:
        settings = self.settings.for_outbox(name, url)
        store = store_of(settings)
        location = store.location
        for other, member in others.items():
            # Their relays would divide the messages, and each would send its own name with them.
            if member.location == location:
                raise SettingsError(
                    f"outbox {name!r} has the same tables as {other!r}: give each its own "
                    "database, or add ?schema=NAME or ?prefix=NAME_ to its URL"
                )
        store.share(self._pools)
        member = Member(settings, store, self.brokers, self._observers)
        member.share_consumer = self.add_consumer
        return member

    def _report(self, problems: Mapping[str, str]) -> None:
        for key, problem in problems.items():
            if self.problems.get(key) != problem:
                fix = "the other outboxes keep running, and the callback is called again"
                self._emit(events.Warned(about=_DISCOVERY, problem=problem, cure=fix))
        self.problems = problems

    async def _try_refresh(self) -> None:
        try:
            await self.refresh()
        except SettingsError as error:
            self._report({**self.problems, "": error.reason})

    async def _refresh_periodically(self) -> None:
        while True:
            await asyncio.sleep(self.settings.discovery.interval.total_seconds())
            await self._try_refresh()

    # Opening and closing

    async def __aenter__(self) -> Self:
        """Open the brokers and start the discovery; each store opens when it is first used."""
        self._changed, self._refreshing = asyncio.Event(), asyncio.Lock()
        async with AsyncExitStack() as opened:
            for broker in self.brokers.values():
                await broker.open()
                opened.push_async_callback(broker.close)
            opened.push_async_callback(self._close_stores)
            if self._discoverer is not None:
                await (self._try_refresh() if self.patient else self.refresh())
                refreshing = asyncio.create_task(self._refresh_periodically(), name=_DISCOVERY)
                opened.push_async_callback(asyncio.wait, (refreshing,))
                opened.callback(refreshing.cancel)
            self._opened = opened.pop_all()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close the stores and the brokers."""
        opened, self._opened = self._opened, None
        if opened is not None:
            await opened.aclose()

    async def _close_stores(self) -> None:
        members = self._all_members()
        self._unnamed = {}
        await asyncio.gather(*(member.close() for member in members))

    def _all_members(self) -> list[Member]:
        return [*self._members.values(), *self._unnamed.values()]

    @property
    def is_open(self) -> bool:
        """Whether this object is inside its `async with` block."""
        return self._opened is not None

    def _require_open(self) -> None:
        if self._opened is None:
            raise StoreError("the outboxes are not open: `async with outboxes:` opens them")

    # Relays and consumers

    def observing(self, observer: Observer) -> AbstractContextManager[None]:
        """Add an observer of all outboxes during the block."""
        return self._subscribers.added(observer)

    def stopping(self) -> None:
        """Report that shutdown is about to begin; see `Postroom.stopping`."""
        self._emit(events.Stopping())

    async def run_relay(
        self, stop: asyncio.Event | None = None, *, name: str | None = None
    ) -> None:
        """Relay every outbox, also those discovered later, until `stop` is set, or forever."""

        async def relay(postroom: Postroom, stop: asyncio.Event) -> None:
            runner_of(postroom).undeclared_consumers = self._known_consumers()
            await postroom.run_relay(stop, relay=postroom.relay(name=name))

        stopping = asyncio.Event()
        async with task_group() as group:
            group.create_task(self._run_each(RELAY, self._members_now, relay, stopping))
            await (stop or asyncio.Event()).wait()
            await asyncio.gather(*(member.drain() for member in self._members_now()))
            stopping.set()

    async def run_consumer(
        self, consumer: Consumer | TenantConsumer, stop: asyncio.Event | None = None
    ) -> None:
        """Run a consumer until `stop` is set, or forever; a `TenantConsumer` for every outbox.

        Raises SettingsError if it has no handlers, or does not fit the routes or brokers. Any later
        error restarts it, for that outbox only.
        """
        self._check(consumer)
        self._started[consumer.name] = sample_of(consumer)
        stop = stop or asyncio.Event()
        # Around all outboxes, whose consumers restart, and come and go with their tenants.
        async with within_lifespans(stop) as has_started:
            if has_started:
                await self._consume_each(consumer, stop)

    async def _consume_each(self, consumer: Consumer | TenantConsumer, stop: asyncio.Event) -> None:
        part = consumer_part(consumer.name)

        async def consume(postroom: Postroom, stop: asyncio.Event) -> None:
            bound = consumer if isinstance(consumer, Consumer) else consumer.for_outbox(postroom)
            await postroom.run_consumer(bound, stop)

        if isinstance(consumer, TenantConsumer):
            await self._run_each(part, self._members_now, consume, stop)
        elif self.name_of(consumer.store) is not None:
            await self._run_each(part, partial(self._members_at, consumer.store), consume, stop)
        else:
            new = unnamed_member(self.settings, self.brokers, self._observers)
            # Consumers may share a store, so it stays open until this object closes.
            member = self._unnamed.setdefault(id(consumer.store), new)
            await self._run_each(part, lambda: [member], consume, stop)

    def add_consumer(self, consumer: Consumer | TenantConsumer) -> None:
        """Make a consumer known to `serve`, `Lifespan`, the console and the commands."""
        check_arguments(Outboxes.add_consumer, SettingsError, consumer=consumer)
        require_unique_names(map(sample_of, [*self.consumers, consumer]))
        self.consumers.append(consumer)

    async def serve(self, *consumers: Consumer | TenantConsumer) -> None:
        """Run the relays and these consumers until SIGTERM or Ctrl-C; see `Postroom.serve`."""
        consumers = consumers or tuple(self.consumers)
        require_unique_names(map(sample_of, consumers))
        consuming = [partial(self.run_consumer, consumer) for consumer in consumers]
        await run_until_signal([self.run_relay, *consuming], self.stopping, self.settings.grace)

    @asynccontextmanager
    async def running_relay(self) -> AsyncIterator[None]:
        """Run the relays in the background during the block."""
        self._require_open()
        async with in_background(self.run_relay):
            yield

    @asynccontextmanager
    async def running_consumer(self, consumer: Consumer | TenantConsumer) -> AsyncIterator[None]:
        """Run a consumer in the background during the block.

        The block starts once the consumer has subscribed, paused or failed, for every outbox that
        is not failing already.
        """
        self._require_open()
        self._check(consumer)
        started, seen = asyncio.Event(), set[str | None]()

        def observe(event: Event) -> None:
            match event:
                case events.Subscribed(consumer=name) | events.ConsumerPaused(consumer=name):
                    seen.update([event.outbox] if name == consumer.name else [])
                case events.OutboxFailed(part=part):
                    seen.update([event.outbox] if part == consumer_part(consumer.name) else [])
                case events.OutboxRemoved():
                    pass
                case _:
                    return
            if seen >= working() if isinstance(consumer, TenantConsumer) else seen:
                started.set()

        def working() -> set[str]:
            return {name for name, member in self._members.items() if not member.failures}

        async with (
            within_lifespans(asyncio.Event()),
            in_background(partial(self.run_consumer, consumer)) as running,
        ):
            running.add_done_callback(lambda _: started.set())
            if isinstance(consumer, Consumer) or working():
                with self.observing(observe):
                    await started.wait()
            yield

    def _members_now(self) -> Collection[Member]:
        return self._members.values()

    async def _run_each(
        self, part: str, members: Callable[[], Collection[Member]], work: Work, stop: asyncio.Event
    ) -> None:
        """Keep `work` running on each member, and stop it gracefully on those that are removed."""
        self._require_open()
        running: dict[Member, asyncio.Event] = {}
        async with task_group() as group:
            stopping = group.create_task(stop.wait())
            while not stop.is_set():
                for member in running.keys() - set(members()):
                    running.pop(member).set()
                for member in members():
                    if member not in running:
                        running[member] = asyncio.Event()
                        group.create_task(member.supervise(part, work, running[member]))
                changed = group.create_task(self._changed.wait())
                # Without any outbox, the process is still ready for the first one.
                with nullcontext() if running else self.health.part(part):
                    await asyncio.wait((stopping, changed), return_when=asyncio.FIRST_COMPLETED)
                changed.cancel()
            for event in running.values():
                event.set()

    def _check(self, consumer: Consumer | TenantConsumer) -> None:
        """Raise the errors that no restart would fix."""
        check_arguments(Outboxes._check, SettingsError, consumer=consumer)
        sample = sample_of(consumer).within(self.routes)
        sample.check()
        if sample.broker is not None:
            require_broker(sample.broker, self.brokers, f"consumer {sample.name!r} consumes from")

    def _known_consumers(self) -> list[Consumer]:
        return [*map(sample_of, self.consumers), *self._started.values()]


def sample_of(consumer: Consumer | TenantConsumer) -> Consumer:
    """Return the consumer, or one that stands for every tenant's in checks of names and routes."""
    return consumer.template("*") if isinstance(consumer, TenantConsumer) else consumer


def _check_entry(name: str, url: object, fixed: Mapping[str, str]) -> None:
    check_outbox_name(name)
    if not isinstance(url, str):
        raise SettingsError(f"outbox {name!r}: expected a URL string, not a {type(url).__name__}")
    if fixed.get(name, url) != url:
        raise SettingsError(
            f"outbox {name!r} is discovered, but the settings have another URL for it"
        )
