"""A consumer's configuration and handler registration."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, ClassVar, Literal, Self, TypedDict, Unpack, overload

from postroom._internal.arguments import check_fields
from postroom._internal.clock import Clock, SystemClock, check_span
from postroom._internal.durations import Duration, convert_durations
from postroom.broker import Source
from postroom.connections.protocols import BEGIN_HINT
from postroom.consumer.decorators import (
    BatchDecorator,
    BatchOptions,
    HandlerDecorator,
    HandlerOptions,
)
from postroom.consumer.handler_functions import BatchHandler
from postroom.consumer.handlers import SHORTEST_TIMEOUT, Handlers, Middleware, require_types
from postroom.consumer.middleware import as_middleware
from postroom.consumer.rate_limit import RateLimit
from postroom.consumer.result import Action
from postroom.consumer.topics import subscribed_topics
from postroom.consumer.versions import IgnoreStale, ParkGaps, require_one_key_field
from postroom.errors import SettingsError, Undecodable
from postroom.events import Observer
from postroom.ids import Ids, Rule, native, own
from postroom.message import Limits, Message
from postroom.policies.retry import DEFAULT_RETRY, SHORT_RETRY, Backoff, RetryPolicy
from postroom.policies.route import DEFAULT_BROKER, Routes, reaches_twice
from postroom.store import Store

Mode = Literal["direct", "store-first", "broker"]
Begin = Callable[[], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]


class ConsumerArguments(TypedDict, total=False):
    """The options of `Consumer`, as `Postroom.consumer` takes them."""

    begin: Begin
    store: Store
    broker: str | None
    source: Source
    mode: Mode
    routes: Routes | None
    limits: Limits | None
    timeout: Duration | None
    time_limit: Duration | None
    ids: Ids
    type_from: Rule | None
    key_from: Rule | None
    version_from: Rule | None
    retry: RetryPolicy
    errors: Mapping[type[BaseException], Action]
    on_dead: Literal["continue", "park"]
    on_failover: Literal["check", "continue", "pause"]
    ordered: bool
    versions: IgnoreStale | ParkGaps | None
    concurrency: int | None
    batch: int
    prefetch: int | None
    starts: int
    probe: Backoff
    keep_handled: bool
    retention: timedelta | str | None
    lease: Duration
    poll: Duration
    idle_poll: Duration | None
    observers: Sequence[Observer]
    clock: Clock
    handlers: Handlers
    confirm_commits: bool | None
    rate_limit: RateLimit | str | None
    derive_ids: bool | None
    savepoint_commits: bool


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class ConsumerOptions:
    """A consumer's name, options and handlers, which do not change while it runs."""

    _is_begin_verified: ClassVar[bool] = False
    name: str = field(kw_only=False)
    """Identifies the consumer's inbox rows, and names its group on the broker. Under another name,
    the consumer would not recognize the messages that it has handled, so rename it only with
    `postroom move`."""
    begin: Begin
    """Opens the transaction in which a handler's writes commit together with the inbox row. It
    returns a context manager that yields a connection or session, commits on exit and rolls back on
    an error. `app.consumer` supplies it; set it for another client, such as `engine.begin`,
    `sessionmaker.begin` or `sqlite3_transactions(path)`."""
    store: Store
    """The store that holds the inbox. It must be the database that `begin` opens, because one
    transaction writes to both. `app.consumer` supplies it; set it together with `begin`."""
    broker: str | None = DEFAULT_BROKER
    """Which broker of the settings to consume from. Set it if the application has several brokers.
    With None, the consumer needs no broker, and receives only from the routes that name it in
    `Route.consumers`."""
    source: Source = field(default_factory=Source)
    """The queue, topics, stream or group to read. By default Postroom creates its own. Set it to
    take over from an existing consumer, or to read what another team's producer sends."""
    mode: Mode = "direct"
    """Where a message waits until it is handled.

    `direct` handles a message on arrival, and stores it in the inbox only if it fails, which needs
    the fewest writes. `store-first` stores every message first: choose it to drain the broker
    quickly, or to reprocess messages. With `broker`, the broker retries and keeps the dead letters:
    choose it if the consumer may not write to the outbox tables, or if others manage its dead
    letters.
    """
    routes: Routes | None = None
    """Select the topics to subscribe to, and route the messages that handlers put. By default they
    are the routes of the `Postroom` that runs the consumer; set them only for a standalone
    consumer."""
    limits: Limits | None = None
    """Bound the messages that handlers put, and decompressed payloads, so that one message cannot
    exhaust a worker's memory. By default they are the limits of the `Postroom` that runs the
    consumer; raise them here if only this consumer has large messages."""
    timeout: timedelta | None = None
    """How long a handler may run before it is rolled back and fails with `HandlerTimeout`. Without
    a timeout, a hung handler blocks its key and keeps its locks indefinitely. Set it well above the
    slowest correct run."""
    time_limit: timedelta | None = None
    """Like `timeout`, but a handler that then continues, as a plain function can, is ended by
    replacing its process. That interrupts the process's other handlers too, so set it only if a
    handler can hang where nothing cancels it, as in a C library."""
    ids: Ids = own
    """Returns the id by which the inbox recognizes a duplicate; see `postroom.ids`. The default is
    the message's own id, and a message without one becomes a dead letter. Set it for a producer
    that has the id elsewhere, as in `ids.body("eventId")`."""
    type_from: Rule | None = None
    """Returns a delivery's type, which selects its handler. Set it for a producer that has the type
    in a header or the body; Postroom's own messages need no rule."""
    key_from: Rule | None = None
    """Returns a delivery's ordering key; messages with the same key are handled in sequence. The
    default is the message's own key, or else the field that the handler's class declares. Set it
    for a producer that has the key elsewhere."""
    version_from: Rule | None = None
    """Returns a delivery's version, which only `versions` reads. Its defaults, and the reason to
    set it, are those of `key_from`."""
    retry: RetryPolicy = DEFAULT_RETRY
    """The number of attempts for a failing message, and the backoff between them. By default they
    last about twelve hours, so that a message survives a fault overnight; in `broker` mode and for
    a periodic task's ticks, eight minutes. Shorten it if a late effect is useless, or if you want
    dead letters sooner."""
    errors: Mapping[type[BaseException], Action] = field(default_factory=dict)
    """The action for each class of exception that a handler raises; the nearest base class applies.
    By default every error is retried. Map errors that no retry can cure to "dead" or "ignore", and
    the outage of a service that every message needs to "pause"."""
    on_dead: Literal["continue", "park"] = "park"
    """What a dead letter does to the later messages of its key. With `park`, they wait for an
    operator, so that no payment is handled before its order. Choose `continue` if a missing message
    is better than a blocked key. No key is blocked with `ordered=False`, or by a dead letter in the
    broker."""
    ordered: bool = True
    """Whether the messages of a key are handled in order. On some brokers, order allows only one
    reading process. Set it to False if the handlers do not depend on order: several processes then
    read at once, and a dead letter blocks no key."""
    on_failover: Literal["check", "continue", "pause"] = "check"
    """What the consumer does when another server takes over its database. The new server may lack
    the last commits, and a pause lets you repair those messages before later ones of their keys are
    handled.

    With `check`, a consumer with a broker pauses unless its workers find their last messages on the
    new server. Choose `pause` to inspect every failover, and `continue` if replication is
    synchronous or a pause costs more than a message out of order.
    """
    versions: IgnoreStale | ParkGaps | None = None
    """Checks each message's version against the last one of its key, for messages that may arrive
    out of order. Use `IgnoreStale()` if each message carries the whole state: an older version is
    skipped. Use `ParkGaps()` if messages build on each other: a message waits for the version
    before it."""
    concurrency: int | None = None
    """The maximum number of handlers that run at once in one process. By default, handlers with a
    transaction run one at a time, so that a handler that reads a row and then saves it loses no
    update. So do the keyless messages of a `source`; up to eight other calls run at once.

    Raise it if handlers mostly wait. They must then lock the shared rows that they read and change,
    and the engine's pool needs as many connections.
    """
    batch: int = 1
    """The maximum number of messages per transaction. Raise it if handlers are quick and commits
    limit the rate. A batch takes the messages that have arrived, and never waits for more. Its
    handlers share the state of their transaction, such as a `set local`, so set such a value for
    every message."""
    prefetch: int | None = None
    """The number of messages fetched ahead, which saves waiting for the broker; by default 16, or
    eight for each of `concurrency` handlers, or two batches. Raise it for a distant broker. Lower
    it for slow handlers or large messages, because no other process can take a fetched message."""
    starts: int = 3
    """How often a process may die while it handles a message, before the message becomes a dead
    letter. The limit keeps one message, as by using all memory, from killing every worker in turn.
    Raise it if your platform often kills processes without a SIGTERM."""
    probe: Backoff = field(
        default_factory=lambda: Backoff(
            initial=timedelta(milliseconds=200), factor=1.5, maximum=timedelta(seconds=10)
        )
    )
    """The backoff between tries while the broker or the database is unreachable; these tries count
    as no attempts. Lower its `maximum` to resume sooner after an outage, or raise it if many
    workers would overload a recovering server."""
    keep_handled: bool = False
    """Keep stored messages after they are handled, until they are pruned. Set it together with
    `mode="store-first"` to reprocess messages after a faulty handler, or to rebuild a table. It
    costs the storage of their payloads."""
    retention: timedelta | None = None
    """How long every prune keeps the consumer's inbox ids at least; a duplicate is recognized only
    while its id is kept. The default is `retention.inbox` of the `Postroom` that runs the consumer.
    Raise it if this consumer's producer or broker can repeat a message after a longer time."""
    lease: timedelta = timedelta(seconds=15)
    """The time without a heartbeat after which other processes take over the stored messages.
    Shorten it to recover sooner from a killed worker. Lengthen it if a healthy worker can freeze
    for that long, as when a handler blocks the event loop."""
    poll: timedelta = timedelta(seconds=1)
    """The longest interval between searches for stored messages; a wake-up triggers one earlier.
    Shorten it if your database gives no wake-ups and tasks start too late, and lengthen it to save
    queries."""
    idle_poll: timedelta | None = None
    """Replaces `poll` for outboxes that share a connection pool, where many idle tenants would
    otherwise keep the pool busy. The default is `relay.idle_poll` of the settings; set it for a
    consumer that needs another delay than the rest."""
    observers: Sequence[Observer] = ()
    """Functions that receive the consumer's events, such as `DeadLettered`. Add one for alerts or
    metrics of your own. They run on the event loop, so they must not block."""
    clock: Clock = field(default_factory=SystemClock)
    """The source of time. Replace it only in a test, to skip delays."""
    tenant: str | None = None
    """The outbox whose own topics and queue the consumer reads. Leave it to `TenantConsumer`."""
    handlers: Handlers = field(default_factory=Handlers)
    """Filled by `on` and `on_batch`. Pass another consumer's to run the same handlers with other
    options."""
    confirm_commits: bool | None = None
    """Whether each commit is looked up in the database, for a `begin` that may catch errors. By
    default it is, unless `begin` is Postroom's, or that of an engine or a `sessionmaker`."""
    rate_limit: RateLimit | str | None = None
    """How many handlers all its processes together may start, such as `"50/s"`. Set it if the
    handlers call a service with a quota. The limit is a token bucket in the consumer's database.
    Expired, stale and duplicate messages do not count, nor do the failure hooks of expired tasks.
    It does not apply to `step` or the test helpers."""
    derive_ids: bool | None = None
    """Derive the ids of the messages that a handler puts from the handled message, so that their
    receivers drop them if the handler runs again after a failover or restore. By default, the puts
    that commit with the inbox row get such ids. Set it to True if handlers also send webhooks,
    Celery tasks or Django tasks, or have `inbox=False`. Set it to False only if receivers need ids
    that contain a time."""
    savepoint_commits: bool = False
    """Start every run of a handler with a savepoint, at the cost of a statement. A handler's
    `commit()` and `rollback()` end only a savepoint in any case, but a handler that lacks one at
    its first rollback is run again. Set it if that second run would repeat an effect outside the
    database."""

    def __post_init__(self) -> None:
        """Reject invalid options and combinations."""
        if not callable(self.begin):
            raise SettingsError(f"consumer {self.name!r} cannot begin a transaction: {BEGIN_HINT}")
        convert_durations(self, "timeout", "time_limit", error=SettingsError)
        convert_durations(self, "lease", "poll", "idle_poll", error=SettingsError)
        convert_durations(self, "retention", error=SettingsError, seconds=False)
        check_fields(self, SettingsError)
        if not self.name or "\0" in self.name:
            raise SettingsError("a consumer needs a name, without NUL")
        counts = self.concurrency, self.batch, self.starts, self.prefetch
        if any(count is not None and count < 1 for count in counts):
            raise SettingsError("concurrency, batch, starts and prefetch must be at least 1")
        if self.broker is None and self.mode == "broker":
            raise SettingsError(
                "mode='broker' needs a broker to redeliver failed messages; set `broker`, or use "
                "another mode"
            )
        if isinstance(self.versions, ParkGaps) and self.mode == "broker":
            raise SettingsError(
                "versions=ParkGaps() stores early messages in the inbox, which mode='broker' does "
                "not use; choose another mode"
            )
        self._check_routes()
        self._check_rate_limit()
        check_span("lease", self.lease, least=timedelta(milliseconds=100))
        check_span("poll", self.poll, least=timedelta(milliseconds=1))
        if self.idle_poll is not None:
            check_span("idle_poll", self.idle_poll, least=timedelta(milliseconds=1))
        if self.retention is not None:
            check_span("retention", self.retention)
        if self.timeout is not None:
            check_span("timeout", self.timeout, least=SHORTEST_TIMEOUT)
        if self.time_limit is not None:
            check_span("time_limit", self.time_limit, least=SHORTEST_TIMEOUT)
        self._adapt_defaults()

    def _adapt_defaults(self) -> None:
        if not self.ordered:
            object.__setattr__(self, "on_dead", "continue")
        if self.mode == "broker" and self.retry is DEFAULT_RETRY:
            object.__setattr__(self, "retry", SHORT_RETRY)

    def _routes_with_copies(self) -> Routes | None:
        """Return the routes whose puts may also write to this inbox; test helpers override it."""
        return self.routes

    def _check_rate_limit(self) -> None:
        if isinstance(self.rate_limit, str):
            object.__setattr__(self, "rate_limit", RateLimit.parse(self.rate_limit))
        if self.rate_limit is not None and self.batch > 1:
            raise SettingsError("a rate_limit starts messages one by one: leave out `batch`")

    def _check_stored_only(self) -> bool:
        """Return whether all messages must be stored first; raise if the mode stores nothing."""
        needed = self.handlers.has_calls or self.rate_limit is not None
        if needed and self.mode == "broker":
            option = "transaction=False" if self.handlers.has_calls else "rate_limit"
            raise SettingsError(
                f"consumer {self.name}: {option} needs stored messages, which mode='broker' does "
                "not have; leave out `mode`"
            )
        return needed

    def _check_routes(self) -> None:
        """Reject options with which a broker's copy of a local message could be handled too."""
        route = next(
            (route for route in self.routes or () if reaches_twice(route, self.name)), None
        )
        if route is None or self.broker is None:
            return
        if self.mode == "broker" or self.ids not in (own, native):
            option = "mode='broker'" if self.mode == "broker" else "`ids`"
            raise SettingsError(
                f"route {route.name!r} writes to the inbox of consumer {self.name!r} and also "
                f"publishes, and with {option} the consumer cannot skip the broker's copies: leave "
                "that option out, or remove the consumer from the route's `consumers`"
            )

    @property
    def group(self) -> str:
        """Its consumer group on the broker: its name, or `NAME@TENANT`."""
        return self.name if self.tenant is None else f"{self.name}@{self.tenant}"

    def check(self) -> None:
        """Raise SettingsError if it has no handlers, or the routes send to other topics."""
        if not any(self.handlers.types()):
            raise SettingsError(
                f"consumer {self.name} has no handlers; register some with .on(), and import "
                "their module"
            )
        if self.versions is not None and self.key_from is None:
            require_one_key_field(self.name, self.handlers.registrations)
        for task in self.handlers.tasks.values():
            task.check()
        routes = self.routes or Routes()
        for name, topic in self.handlers.types() if self.broker is not None else ():
            route = routes.of_type(name)
            if route is None or not route.uses_broker or self.name in route.consumers:
                continue
            if self.tenant is not None and not route.per_outbox:
                raise SettingsError(
                    f"consumer {self.name!r} has a queue per tenant, but {name} goes to one topic "
                    "for all tenants: give that type a route with per_outbox = true"
                )
            if self.tenant is None and route.per_outbox and topic is None:
                raise SettingsError(
                    f"consumer {self.name!r} would receive no {name}, because route {route.name!r} "
                    "has a topic per outbox: use a TenantConsumer, or remove per_outbox"
                )

    @property
    def topics(self) -> tuple[str, ...]:
        """The topics that it subscribes to."""
        return subscribed_topics(self.handlers, self.routes or Routes(), self.source)

    @overload
    def on[A](
        self, *types: type | str, into: type[A], **options: Unpack[HandlerOptions]
    ) -> HandlerDecorator[A]: ...

    @overload
    def on(
        self, name: str, /, *names: str, into: None = None, **options: Unpack[HandlerOptions]
    ) -> HandlerDecorator[Message]: ...

    @overload
    def on[A](
        self, first: type[A], /, *, into: None = None, **options: Unpack[HandlerOptions]
    ) -> HandlerDecorator[A]: ...

    @overload
    def on[A, B](
        self,
        first: type[A],
        second: type[B],
        /,
        *,
        into: None = None,
        **options: Unpack[HandlerOptions],
    ) -> HandlerDecorator[A | B]: ...

    @overload
    def on[A, B, C](
        self,
        first: type[A],
        second: type[B],
        third: type[C],
        /,
        *,
        into: None = None,
        **options: Unpack[HandlerOptions],
    ) -> HandlerDecorator[A | B | C]: ...

    @overload
    def on(
        self, *types: type | str, into: type | None = None, **options: Unpack[HandlerOptions]
    ) -> HandlerDecorator[Any]: ...

    def on(
        self,
        *types: type | str,
        into: type | None = None,
        topic: str | None = None,
        timeout: Duration | None = None,
        time_limit: Duration | None = None,
        transaction: bool = True,
        inbox: bool = True,
    ) -> Callable[..., Any]:
        """Register a handler for `@message` classes or for type names.

        The handler takes the event and, optionally, a `Context` (an `AsyncContext` if it is a
        coroutine function). For a name, the event is the raw `Message`, unless `into` is a class to
        decode it to. `topic` is the topic to subscribe to; it defaults to the class's topic, then
        the route's, then the type name. `timeout` and `time_limit` override the consumer's.

        A name may be a pattern, in which `*` is one word between dots and `#` any number of words.
        A type can have several handlers if each has another `topic`.

        With `transaction=False` it holds no connection, takes a `CallContext` or an
        `AsyncCallContext`, and is called at least once. With `inbox=False` no inbox row is written,
        so it also runs for duplicates.

        Type checkers compare the handler's event with `into`, with `Message` for names, or with up
        to three classes; stack the decorator to check more.

        With `inbox=False`, a type that arrives both locally and from the broker still gets inbox
        rows, because each message would otherwise run twice. Without an inbox row, `postroom show`
        can tell that a message was handled only while the consumer has a stored copy, or a worker
        lists the message among its recent attempts.
        """
        require_types(types)

        def register[H: Callable[[Any, Any], Any] | Callable[[Any], Any]](handler: H) -> H:
            for kind in types:
                self.handlers.add(
                    kind,
                    handler,
                    into=into,
                    topic=topic,
                    timeout=timeout,
                    time_limit=time_limit,
                    transaction=transaction,
                    inbox=inbox,
                    exact=self.errors.get(Undecodable) == "ignore",
                )
            self._check_stored_only()
            return handler

        return register

    @overload
    def on_batch[A](
        self, *types: type | str, into: type[A], **options: Unpack[BatchOptions]
    ) -> BatchDecorator[A]: ...

    @overload
    def on_batch(
        self, name: str, /, *names: str, into: None = None, **options: Unpack[BatchOptions]
    ) -> BatchDecorator[Message]: ...

    @overload
    def on_batch[A](
        self, first: type[A], /, *, into: None = None, **options: Unpack[BatchOptions]
    ) -> BatchDecorator[A]: ...

    @overload
    def on_batch[A, B](
        self,
        first: type[A],
        second: type[B],
        /,
        *,
        into: None = None,
        **options: Unpack[BatchOptions],
    ) -> BatchDecorator[A | B]: ...

    @overload
    def on_batch[A, B, C](
        self,
        first: type[A],
        second: type[B],
        third: type[C],
        /,
        *,
        into: None = None,
        **options: Unpack[BatchOptions],
    ) -> BatchDecorator[A | B | C]: ...

    @overload
    def on_batch(
        self, *types: type | str, into: type | None = None, **options: Unpack[BatchOptions]
    ) -> BatchDecorator[Any]: ...

    def on_batch(
        self,
        *types: type | str,
        into: type | None = None,
        topic: str | None = None,
        timeout: Duration | None = None,
        time_limit: Duration | None = None,
        inbox: bool = True,
    ) -> Callable[..., Any]:
        """Register a handler that takes a batch of events, those of each key in arrival order.

        The handler takes a list of events and a `BatchContext` (an `AsyncBatchContext` if it is a
        coroutine function). The size of a batch depends on `batch` and on how many messages have
        arrived. A message that was attempted before is passed alone. Annotate events of a base
        class as `Sequence[Base]`, because pyright refuses `list[Base]`.
        """
        register_one = self.on(
            *types, into=into, topic=topic, timeout=timeout, time_limit=time_limit, inbox=inbox
        )

        def register[H: Callable[[Any, Any], Any] | Callable[[Any], Any]](handler: H) -> H:
            register_one(BatchHandler(handler))
            return handler

        return register

    def middleware[M: Middleware](self, function: M) -> M:
        """Run a generator function around each handler call, in its thread and transaction.

        It takes the handler's context, and the handler runs at its `yield`. A function that returns
        a context manager works too. Async ones need async handlers. The first is the outermost.

        Middleware can replace a handler's exception, but cannot suppress it; use `errors` to ignore
        an exception. It counts towards the handler's timeout, and does not run for a duplicate.
        Around a batch handler it runs once, with the batch's context.
        """
        self.handlers.require_incomplete()
        self.handlers.middleware.append(as_middleware(function))
        return function

    def within(
        self,
        routes: Routes | None = None,
        observers: Sequence[Observer] = (),
        limits: Limits | None = None,
    ) -> Self:
        """Return the consumer with these observers added, as a copy if that changes it.

        `routes` and `limits` apply only if the consumer has none of its own.
        """
        others = [observer for observer in observers if observer not in self.observers]
        routes, limits = self.routes or routes, self.limits or limits
        if not others and routes is self.routes and limits is self.limits:
            return self
        return replace(self, routes=routes, limits=limits, observers=(*self.observers, *others))
