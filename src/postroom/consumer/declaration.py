"""What a user says of a consumer."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Literal, Self, TypeVar

from postroom._arguments import check_fields
from postroom._clock import Clock, SystemClock, check_span
from postroom.consumer.failing import BEGIN, Action, Failures
from postroom.consumer.handlers import SHORTEST_TIMEOUT, Handlers, require_types
from postroom.consumer.many import ForMany
from postroom.consumer.versions import IgnoreStale, ParkGaps
from postroom.errors import SettingsError
from postroom.events import Observer
from postroom.ids import Ids, own
from postroom.limits import Limits
from postroom.retry import Backoff, RetryPolicy
from postroom.route import DEFAULT_BROKER, Routes
from postroom.store import Writer

H = TypeVar("H", bound=Callable[[Any, Any], Any])
Mode = Literal["direct", "store-first", "broker"]
Begin = Callable[[], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class Declaration:
    """A consumer's name, its options and its handlers; nothing of it changes while it runs."""

    name: str = field(kw_only=False)
    """Part of the inbox key, and the broker's group: keep it for ever."""
    begin: Begin
    """Returns a context manager that gives a connection or session in an open transaction, commits
    at its end and rolls back on an error: `engine.begin`, `sessionmaker.begin`, their async forms,
    `sqlite3_transactions(path)`."""
    store: Writer
    """The same database, where the inbox is."""
    broker: str | None = DEFAULT_BROKER
    """Names the one in the settings that it consumes from; None for a consumer that gets its
    messages by routes that name it (`Route.consumers`), through the database alone."""
    mode: Mode = "direct"
    """With `direct` a message is handled when it arrives; one that fails is stored in the inbox,
    with the later ones of its key behind it, and tried from there. `store-first` stores everything
    at once and works it off in the order of arrival. `broker` leaves what failed to the broker,
    which delivers it again and keeps the dead letters."""
    routes: Routes | None = None
    """Say where its types arrive and which way goes what its handlers put; without them those of
    the `Postroom` that runs it."""
    limits: Limits | None = None
    """For what its handlers put and for decompressed payloads; by default those of the `Postroom`
    that runs it."""
    timeout: timedelta | None = None
    """A handler that runs longer is rolled back and fails with `HandlerTimeout`."""
    ids: Ids = own
    """By what a message is known, see `postroom.ids`: by default by its own id, and one without an
    id is given up."""
    retry: RetryPolicy = field(default_factory=RetryPolicy)
    """How often a failed message is tried."""
    errors: Mapping[type[BaseException], Action] = field(default_factory=dict)
    """What follows by the class of what the handler raised."""
    on_dead: Literal["continue", "park"] = "continue"
    """Whether the later messages of a key go on past one that was given up."""
    versions: IgnoreStale | ParkGaps | None = None
    """What follows from the version that a message has: nothing by default; with `IgnoreStale` it
    must be newer than the last one of its key, and with `ParkGaps` the very next."""
    concurrency: int = 8
    """At most so many handlers run at once."""
    batch: int = 1
    """Up to so many messages take effect in one transaction: those that have arrived, for it never
    waits for more."""
    prefetch: int | None = None
    """So many messages are taken ahead; by default eight for each handler, or two batches."""
    starts: int = 3
    """A message during which the process ended so often is given up without running again."""
    probe: Backoff = field(
        default_factory=lambda: Backoff(
            initial=timedelta(milliseconds=200), factor=1.5, maximum=timedelta(seconds=10)
        )
    )
    """How often a broker or a database is tried that cannot be reached."""
    keep_handled: bool = False
    """Keep what was stored and then handled until it is pruned, so that it can be handled again."""
    lease: timedelta = timedelta(seconds=15)
    """After so long without a sign of life others may work off what this process had stored."""
    poll: timedelta = timedelta(seconds=1)
    """The longest time between two looks at what is stored; wake-ups come in between."""
    observers: Sequence[Observer] = ()
    """Are told what happens."""
    clock: Clock = field(default_factory=SystemClock)
    handlers: Handlers = field(default_factory=Handlers)
    """Filled by `on` and `on_batch`; or those of another consumer, to handle the same."""

    def __post_init__(self) -> None:
        """Refuse what cannot work."""
        if not callable(self.begin):
            raise SettingsError(f"consumer {self.name!r} cannot begin a transaction: {BEGIN}")
        check_fields(self, SettingsError)
        if not self.name or "\0" in self.name:
            raise SettingsError("a consumer needs a name, without NUL")
        ahead = 1 if self.prefetch is None else self.prefetch
        if min(self.concurrency, self.batch, self.starts, ahead) < 1:
            raise SettingsError("concurrency, batch, starts and prefetch must be at least 1")
        if self.broker is None and self.mode == "broker":
            raise SettingsError("mode='broker' leaves failures to a broker, and there is none")
        if isinstance(self.versions, ParkGaps) and self.mode == "broker":
            raise SettingsError("versions=ParkGaps() stores what waits, and mode='broker' does not")
        if self.batch > 1 and (self.broker is None or self.mode == "store-first"):
            raise SettingsError(
                "batch is for what a broker delivers in the mode 'direct' or 'broker', and stored "
                "messages are handled one by one: leave it out"
            )
        check_span("lease", self.lease, least=timedelta(milliseconds=100))
        check_span("poll", self.poll, least=timedelta(milliseconds=1))
        if self.timeout is not None:
            check_span("timeout", self.timeout, least=SHORTEST_TIMEOUT)

    @property
    def stalled_after(self) -> float:
        """Seconds after which other work stops waiting for a handler."""
        return self.lease.total_seconds() / 5

    @property
    def max_payload_bytes(self) -> int:
        """How large a payload may be after decompression."""
        return (self.limits or Limits()).max_payload_bytes

    @property
    def topics(self) -> tuple[str, ...]:
        """The topics that it subscribes to."""
        return self.handlers.topics(self.routes or Routes())

    @property
    def failures(self) -> Failures:
        """The rules by which it takes failures."""
        return Failures(retry=self.retry, errors=self.errors, on_dead=self.on_dead)

    def on(
        self,
        *types: type | str,
        into: type | None = None,
        topic: str | None = None,
        timeout: timedelta | None = None,
    ) -> Callable[[H], H]:
        """Register a handler for classes that bear `@message`, or for names.

        It takes the event and a `Context` (an `AsyncContext` if it is a coroutine function).
        For a name the event is the `Message` itself, unless `into` says what to decode it to.
        `topic` is where such messages arrive, if that is not a topic named like the type.
        `timeout` overrides the consumer's for this handler.
        """
        require_types(types)

        def register(handler: H) -> H:
            for kind in types:
                self.handlers.add(kind, handler, into=into, topic=topic, timeout=timeout)
            return handler

        return register

    def on_batch(
        self,
        *types: type | str,
        into: type | None = None,
        topic: str | None = None,
        timeout: timedelta | None = None,
    ) -> Callable[[H], H]:
        """Register a handler that takes many events at once, in the order of their arrival.

        It takes a list of them and a `BatchContext` (an `AsyncBatchContext` if it is a coroutine
        function). How many there are depends on `batch` and on what has arrived; whatever was
        tried before comes alone.
        """
        register_one = self.on(*types, into=into, topic=topic, timeout=timeout)

        def register(handler: H) -> H:
            register_one(ForMany(handler))
            return handler

        return register

    def within(
        self,
        routes: Routes | None = None,
        observers: Sequence[Observer] = (),
        limits: Limits | None = None,
    ) -> Self:
        """Return the same consumer as a part of something that has routes and observers.

        It keeps its own routes and limits, if it has any, and tells these observers too.
        """
        others = (one for one in observers if one not in self.observers)
        return replace(
            self,
            routes=self.routes or routes,
            limits=self.limits or limits,
            observers=(*self.observers, *others),
        )
