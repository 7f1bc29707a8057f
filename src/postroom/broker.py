# ruff: noqa: ARG002 - a default ignores its arguments
"""The broker contract: what a driver implements to publish and receive messages.

`Broker` is required. A driver that offers more derives from `BaseBroker`, or from any of its four
parts: `HasTopology`, `HasBacklog`, `HasDeadLetters` and `UsesExisting`.
"""

import inspect
from abc import ABC, abstractmethod
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, fields
from datetime import datetime, timedelta
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    NamedTuple,
    Protocol,
    cast,
    get_protocol_members,
    runtime_checkable,
)

from postroom._internal.arguments import check_fields
from postroom.diagnostics import Problem
from postroom.errors import BrokerError, SettingsError
from postroom.message import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerFeatures:
    """A broker's capabilities, used by the code, the tests and the documentation."""

    durable: bool
    """A confirmed message survives the end of the broker's process."""
    refusal_stops_key: bool
    """After a refusal, later messages of the same key in the same call are not sent."""
    # A released message keeps its place in that order.
    ordered_by_key: bool
    """A group receives each key's messages in order, in one consumer at a time."""
    spreads_keys: bool
    """Several consumers of a group can work at once, while each key stays in order."""
    retry_holds_key: bool
    """While a message waits for a retry, the later messages of its key wait too."""
    counts_attempts: bool
    """The broker counts a message's attempts, in `Delivery.attempt`."""
    delays_retry: bool
    """`Delivery.retry` waits for its delay before the message comes again."""
    dead_letters: bool
    """`Delivery.reject` keeps the message, with the reason."""
    reports_unroutable: bool
    """The broker refuses a message that no group would receive, and the relay retries it."""
    max_message_bytes: int | None
    """The driver refuses larger messages permanently; None means no limit."""
    ordered_across_topics: bool = True
    """A key keeps its order even if its messages go to different topics."""
    read_only_ping: bool = False
    """`ping` changes nothing."""
    browses_dead_letters: bool = False
    """Listing dead letters changes nothing, and reads only as many as were asked for."""
    connects_per_queue: bool = False
    """Listing dead letters connects to each queue, which is too slow for a monitor."""
    retention_is_ttl: bool = False
    """`kept_for` is a time to live: handled messages are deleted, duplicates are not."""
    external_routes: bool = False
    """It can be the broker of a route that Debezium publishes."""
    counts_in_flight: bool = True
    """`QueueStatus.out` includes the deliveries to other processes."""
    topic_patterns: bool = False
    """A subscribed topic may be a pattern, or `check_subscription` reports that it may not."""
    unbinding_keeps_messages: bool = False
    """`drop_group` with topics stops new messages, and leaves the queued ones to be received."""
    count_lag: timedelta = timedelta(0)
    """How long counts and new bindings may take to be current; if so, a move deletes no group."""


class Publisher(Protocol):
    """The part of a broker that the relay uses."""

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Send the messages in order, after any of an earlier call that are still in flight.

        Returns one result per message: None only if the broker confirmed it. Never raises for a
        broker or network failure, and returns within the timeout (a hang is `OutcomeUnknown`).
        """
        ...

    async def ping(self) -> None:
        """Return if a publish could succeed now, reconnecting if needed.

        Raises BrokerUnavailable otherwise.
        """
        ...


class Delivery(Protocol):
    """One message delivered to a consumer. Exactly one of the four methods completes it.

    Each raises `DeliveryLost` if the broker has since reassigned the message to another consumer,
    and `BrokerUnavailable` if the broker could not be reached. It may also have the attributes of
    `DeliveryFacts`.
    """

    @property
    def message(self) -> Message:
        """The received message."""
        ...

    @property
    def attempt(self) -> int | None:
        """1 at first, plus 1 for each earlier `retry`; None if attempts are not counted."""
        ...

    @property
    def redelivered(self) -> bool:
        """Whether the broker delivered it before, so that it may already have been handled.

        True if the broker cannot tell.
        """
        ...

    @property
    def native_id(self) -> str | None:
        """The broker's own id for the message, which is the same on every redelivery.

        A duplicate that is published again gets a different id. An id is never reused for another
        message, even after the broker has lost or deleted all its data. None if the broker has no
        message ids.
        """
        ...

    async def ack(self) -> None:
        """Acknowledge the message."""
        ...

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Request redelivery after the delay, and count a failed attempt."""
        ...

    async def release(self) -> None:
        """Requeue it now without counting an attempt, on shutdown or in a database outage."""
        ...

    async def reject(self, reason: str) -> None:
        """Move it to its group's dead letters, with the reason."""
        ...


class _Facts:
    def __init__(self, subject: object) -> None:
        self.subject = subject


class _Default[T]:
    """The subject's current attribute of the same name, or a default if it has none."""

    def __init__(self, default: T) -> None:
        self._default = default

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, facts: _Facts | None, owner: type) -> T:
        return getattr(facts and facts.subject, self._name, self._default)


class DeliveryFacts(_Facts):
    """The optional attributes of a `Delivery`, with their defaults.

    A driver gives its deliveries the ones that apply. `DeliveryFacts(delivery)` reads them.
    """

    broker_position = _Default("")
    """For operators, in the broker's terms: `topic orders, partition 3, offset 17`."""
    published_at = _Default[datetime | None](None)
    """When the broker got the message. Needed if a new group gets the messages of the past:
    `postroom move` skips those that are older than the inbox of their former consumer."""
    is_partitioned = _Default(default=False)
    """Whether other messages of its topic may be in another partition, session or group."""
    partition_index = _Default(0)
    """Its partition's index in `QueueStatus.ready_by_partition`."""
    is_revoked = _Default(default=False)
    """Whether its partition has gone to another process, so that no handler may start for it.
    The later deliveries of that partition must then be revoked too."""
    delivery_count = _Default[int | None](None)
    """1 at first, plus 1 each time that the broker got it back; None without a delivery limit.
    Waiting uses at most half of its deliveries, or the first two if the limit is unknown."""
    delivery_limit = _Default[int | None](None)
    """The count of the last delivery that the broker makes; None if it is unknown."""
    assumes_limit = _Default(default=False)
    """Whether the driver could not read `delivery_limit`, and reports the broker's default."""
    acks_locally = _Default(default=False)
    """Whether `ack` never waits for the broker."""
    with_timestamp = _Default[Callable[[Message], Message] | None](None)
    """Adds the time of a Kafka record to a message's broker fields."""
    as_foreign = _Default[Message | None](None)
    """A Kafka record without Postroom's headers, if those were written for another value."""


class SubscriptionFacts(_Facts):
    """The optional attributes of a subscription's iterator, with their defaults."""

    is_counted = _Default(default=False)
    """Whether it receives ahead of the iteration, and those deliveries count towards a limit."""
    is_standing_by = _Default(default=False)
    """Whether it waits for another consumer to leave the queue."""
    takeover_seconds = _Default(0.0)
    """How long it must stay unsubscribed for a standby to take over."""
    resize = _Default[Callable[[int], Awaitable[bool]] | None](None)
    """Changes the prefetch without requeuing; returns False if that needs a new subscription."""


class Subscriber(Protocol):
    """The part of a broker that consumers use."""

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Receive the messages of these topics, shared among the consumers of the group.

        At most `prefetch` deliveries are unacknowledged at a time. On exit, unacknowledged
        deliveries are requeued without counting an attempt. Iterating raises `BrokerUnavailable`
        when the connection to the broker is lost. The iterator may have the attributes of
        `SubscriptionFacts`.
        """
        ...


@runtime_checkable
class Broker(Publisher, Subscriber, Protocol):
    """A broker driver."""

    @property
    def name(self) -> str:
        """The driver's name, as in a URL scheme."""
        ...

    @property
    def features(self) -> BrokerFeatures:
        """What this broker can do."""
        ...

    async def open(self) -> None:
        """Prepare for use; idempotent. Succeeds while the broker is down; `ping` reports that."""
        ...

    async def close(self) -> None:
        """Disconnect; idempotent."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """What a consumer reads in a broker that others own; those parts are used as they are."""

    queue: str | None = None
    """An existing queue of RabbitMQ, SQS or Service Bus."""
    group: str | None = None
    """The exact name of a Kafka or Redis group, a NATS consumer or a Service Bus subscription."""
    stream: str | None = None
    """An existing stream of Redis or NATS."""
    topics: Sequence[str] = ()
    """The topics, routing keys or subjects to receive, in place of the handlers' type names."""
    exchanges: Sequence[str] | Mapping[str, Sequence[str] | Mapping[str, str | int]] = ()
    """Existing RabbitMQ exchanges, each bound with all topics. A dict gives each one its own
    routing keys, or the binding arguments of a headers exchange."""
    payload_field: str | None = None
    """The field of a Redis stream entry that holds the payload."""
    start: Literal["earliest", "latest"] | datetime = "earliest"
    """Where a group without a position begins, on Kafka, Redis and NATS."""

    def __post_init__(self) -> None:
        """Reject wrong types, empty names and a time without a zone."""
        check_fields(self, SettingsError)
        if "" in (self.queue, self.group, self.stream, self.payload_field):
            raise SettingsError("a name in Source is empty; set it, or leave it out")
        if isinstance(self.start, datetime) and self.start.utcoffset() is None:
            raise SettingsError("Source.start needs a time zone, such as tzinfo=UTC")

    def other_than(self, *supported: str) -> list[str]:
        """Return the names of the fields that are set, except for these and `topics`."""
        return [
            option.name
            for option in fields(self)
            if option.name not in {"topics", *supported}
            and getattr(self, option.name) not in (option.default, [], {})
        ]

    def require_only(self, broker: str, *supported: str) -> None:
        """Raise SettingsError if a field is set that this broker has no use for."""
        if others := self.other_than(*supported):
            raise SettingsError(
                f"Source({others[0]}=...) does not apply to {broker}, which takes "
                f"{', '.join(supported)} and topics"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class Destination:
    """Where a route publishes in a broker that others own; `Route` describes the fields."""

    exchange: str | None = None
    queue: str | None = None
    stream: str | None = None
    payload_field: str | None = None

    def __bool__(self) -> bool:
        """Return False for Postroom's own layout."""
        return (self.exchange, self.queue, self.stream) != (None, None, None)

    def name_for(self, message_type: str, topic: str) -> str:
        """Return the exchange, queue or stream of a message."""
        name = self.exchange or self.queue or self.stream or ""
        return topic.join(part.replace("{type}", message_type) for part in name.split("{topic}"))

    def require_only(self, broker: str, *supported: str) -> None:
        """Raise SettingsError if a field is set that this broker has no use for."""
        for option in fields(self):
            if option.name not in supported and getattr(self, option.name) is not None:
                raise SettingsError(
                    f"`{option.name}` does not apply to {broker}, which takes "
                    f"{', '.join((*supported, 'topic'))}"
                )


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A message that was read without being consumed; the fields are those of its delivery."""

    message: Message
    native_id: str | None = None
    is_partitioned: bool = False


ALL_TOPICS = "*"
"""Used in place of a topic if a broker counts all topics of a group together."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """Messages that the broker deleted before a group had read them.

    Gaps of one `group` and `log` that overlap are the same loss.
    """

    group: str
    topic: str
    log: str
    """Names the sequence that `start` and `end` count in, such as a partition. A topic that is
    created again needs a new name."""
    start: int
    end: int
    """The first deleted position, and the one after the last."""
    is_certain: bool = True
    """False if the positions may have held no message that the group receives."""

    @property
    def count(self) -> int:
        """The number of positions."""
        return self.end - self.start


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueStatus:
    """The backlog of one group on one topic."""

    group: str
    """Empty for messages of a topic that has no group yet, which are kept for a future one."""
    topic: str
    """`ALL_TOPICS` if the broker counts all topics of a group together."""
    ready: int
    """Messages that can be delivered, or that wait only for an earlier message of their key."""
    out: int
    """Unacknowledged deliveries; only this client's if the broker does not report them."""
    delayed: int | None
    """Messages that wait for a retry delay, unless they count as `out`; None if there may be some
    but the broker cannot count them."""
    dead: int
    oldest_at: datetime | None
    """The publish time of the oldest message that is ready, out or delayed."""
    consumers: int | None = None
    """The group's live consumers; None if the broker does not report them."""
    was_read: bool = field(default=False, compare=False)
    """Whether the group is known to have received a message, so that it is some consumer's."""
    owners: Mapping[str, Sequence[int]] | None = field(default=None, hash=False)
    """The partitions of each live consumer; None without partitions, or if it is not reported."""
    stranded: str | None = None
    """Describes messages that stopped consumers keep from other programs, and how to free them."""
    gaps: Sequence[Gap] = field(default=(), hash=False, repr=False)
    """The losses that the broker shows now."""
    ready_by_partition: Sequence[int] = field(default=(), compare=False, repr=False)
    """Set if no count includes what subscribers have prefetched. Each delivery then has its index
    in `DeliveryFacts.partition_index`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetter:
    """A message that one group gave up on."""

    group: str
    position: int
    """Identifies the dead letter within its group."""
    message: Message
    reason: str
    attempts: int
    """Failed attempts, the last included."""
    died_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class TopologyPart:
    """A resource that must exist in a broker before messages can flow."""

    kind: str
    """Its type in the broker's terms: `exchange`, `queue`, `binding`, `stream`."""
    name: str
    detail: str
    """The settings that it is created with."""
    common: bool = False
    """Whether all groups share it."""
    foreign: bool = False
    """Whether others own it, so that it is never created, changed or deleted."""
    state: Literal["unknown", "found", "missing", "unused"] = "unknown"
    """Set by `inspect_topology`; `unused` is a binding of Postroom's that no handler needs."""
    warning: str = ""
    """Set by `inspect_route`: what publishing there would change or risk, and the fix."""


APPLY = "`postroom topology MODULE:CONSUMER --apply` creates what is missing"
"""The hint that ends a driver's error about missing topology."""


class Move(NamedTuple):
    """A change of an existing group's number of partitions."""

    group: str
    found: int | None
    wanted: int | None

    def __str__(self) -> str:
        """Describe it for a message."""
        found, wanted = (f"partitions={n}" if n else "no partitions" for n in self[1:])
        return f"the group {self.group!r} from {found} to {wanted}"


def overrides(broker: BaseBroker, *methods: str) -> bool:
    """Return whether the driver replaces the default of any of these methods."""
    return any(
        getattr(broker, name, overrides).__module__ != overrides.__module__ for name in methods
    )


class _Overrides:
    """A fact that follows from a driver's methods, so that it cannot contradict them."""

    def __init__(self, *methods: str) -> None:
        self._methods = methods

    def __get__(self, broker: BaseBroker | None, owner: type) -> bool:
        return broker is not None and overrides(broker, *self._methods)


if TYPE_CHECKING:
    _Required = Broker
else:  # the protocol's properties would keep a driver from assigning `name` and `features`
    _Required = ABC


class BaseBroker(_Required):
    """The defaults of a `Broker`; a driver overrides those that are wrong for its broker.

    A method that is not async does no I/O. The others raise BrokerUnavailable.
    """

    place: str = ""
    """The broker's servers or file, without credentials."""
    namespace: str = ""
    """What separates this client's groups from others on those servers, such as a virtual host."""
    process_identity: str | None = None
    """The name of a set option whose value no two consuming processes may share."""
    unchecked_gaps: Mapping[tuple[str, str], str] = {}
    """By group and topic, why the last listing of the backlog could not look for gaps."""

    pipelines_keys = _Overrides("publish_pipelined")
    has_passive_ping = _Overrides("ping_passively")
    checks_fields = _Overrides("check_fields")
    needs_group_names = _Overrides("know")
    retains_messages = _Overrides("kept_for", "kept_forever")
    forgets_positions = _Overrides("skipped_at_start")
    keeps_unused_bindings = _Overrides("remove_unused")
    looks_up_dead_letters = _Overrides("dead_letters_with")
    can_sample = _Overrides("sample")

    def __init_subclass__(cls, **options: Any) -> None:
        """Raise SettingsError for a class with the methods of a part that it lacks."""
        super().__init_subclass__(**options)
        if cls.__module__ != __name__:
            _require_bases(cls, cls)

    async def publish_pipelined(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Like `publish`; override it if that waits for the previous message of the same key.

        Used for routes that accept losing a key's order when one of its messages is refused, and
        for at-most-once routes.
        """
        return await self.publish(messages, timeout=timeout)

    async def ping_passively(self) -> None:
        """Check as much of `ping` as reading allows, if `features.read_only_ping` is False."""

    def expire_metadata(self) -> None:
        """Forget what is cached about topics; a relay calls it when a route resumes."""

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood, naming one of `Message.broker_fields` that cannot be sent as given.

        With a destination, that includes the payload and the text headers. It may be called from
        any thread, also before `open`. If it is overridden, `publish` must refuse the same.
        """
        message.broker_fields.require_only(getattr(self, "name", "this broker"))

    def know(self, groups: Iterable[str]) -> None:
        """Include these groups in listings from now on, if the broker cannot list its groups."""

    def know_topics(self, topics: Iterable[str], *, group: str | None) -> None:
        """Include these topics in listings and checks; `group` consumes them, unless it is None."""

    def set_ordered(self, group: str, *, ordered: bool) -> None:
        """Let all of the group's later subscriptions read at once, unless `ordered`."""

    def report_gaps(self, group: str, record: Callable[[Gap], Awaitable[None]]) -> None:
        """Let the group's later subscriptions call `record` for each gap that they read past.

        A gap must stay in `QueueStatus.gaps` until `record` has returned, which takes as long as
        an outage of the database. It may be reported more than once.
        """

    async def prepare_group(self, topics: Sequence[str], *, group: str) -> None:
        """Create what `subscribe` would; override it if a short subscription takes messages."""
        async with self.subscribe(topics, group=group, prefetch=1):
            pass

    async def check_subscription(
        self, group: str, topics: Sequence[str], *, repair: bool
    ) -> Sequence[Problem]:
        """Return why the group may not receive all of these topics; empty if it does.

        With `repair`, first add the missing topics if permitted; a consumer does that whenever
        it subscribes. Without, change nothing. A group that does not exist is left to `subscribe`.
        """
        return ()

    async def diagnose(self) -> Sequence[Problem]:
        """Return the problems of the server's configuration, and change nothing."""
        return ()

    async def message_limit(self) -> int | None:
        """Return the server's limit in bytes for payload and headers together, if it is known."""
        return None

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Return the maximum age of a handled message that a new or rewound group receives again.

        None if it is unknown, or if messages are never deleted.
        """
        return None

    async def kept_forever(self, topics: Sequence[str]) -> Sequence[str]:
        """Return the topics or streams that retain these topics' messages without an age limit."""
        return ()

    async def trim(self, age: timedelta) -> None:
        """Delete older messages that every group has finished, if the broker never would."""

    async def compacted(self, topics: Sequence[str]) -> Sequence[str]:
        """Return those of these topics that keep only the newest message of each key."""
        return ()

    async def skipped_at_start(self, topics: Sequence[str], *, group: str) -> int:
        """Return how many messages `Source.start` would skip; 0 if the group has any position.

        Override it if the broker forgets the position of a stopped group. Changes nothing.
        """
        return 0


class HasTopology(BaseBroker):
    """The part for a broker whose resources must be created beforehand.

    In each method, `groups` maps a group to its topics.
    """

    @abstractmethod
    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return what must exist for these groups."""

    @abstractmethod
    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create the missing parts of the topology, and leave existing ones unchanged.

        Raises SettingsError if a part exists with different settings.
        """

    @abstractmethod
    async def inspect_topology(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> Sequence[TopologyPart]:
        """Return the parts of `topology` with their state, and the unused ones. Changes nothing.

        A broker that cannot list bindings tests those of `other_topics`.
        """

    async def remove_unused(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> None:
        """Remove the parts that `inspect_topology` reports as unused, and no queued message.

        Override it if a group keeps receiving a topic that it has left.
        """

    async def moves(self, groups: Mapping[str, Sequence[str]]) -> Sequence[Move]:
        """Return the groups that `apply_topology` would move to the option `partitions`."""
        return ()


class HasBacklog(BaseBroker):
    """The part for a broker that can describe and delete the queues of given groups."""

    @abstractmethod
    async def backlog(self, groups: Mapping[str, Sequence[str]]) -> Sequence[QueueStatus]:
        """Return the queues of these groups, each mapped to its topics, or to none if unknown.

        A group that does not exist, or cannot be inspected, is left out.
        """

    @abstractmethod
    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Remove a group's subscription to these topics, or to all topics.

        Deletes the group's unfinished messages and dead letters of these topics, and returns their
        count. Raises InvalidOperation if others own the group.
        """

    async def unfinished(
        self, topics: Sequence[str], *, group: str
    ) -> tuple[int, datetime | None] | None:
        """Return the number of ready and unacknowledged messages, and the time of the oldest.

        None if the group cannot be inspected. A running consumer calls it.
        """
        listed = await self.backlog({group: topics})
        queues = [queue for queue in listed if queue.topic in (ALL_TOPICS, *topics)]
        oldest_at = min((queue.oldest_at for queue in queues if queue.oldest_at), default=None)
        return (sum(queue.ready + queue.out for queue in queues), oldest_at) if queues else None

    def group_name(self, group: str) -> str:
        """Return the broker's name for the group, by which another `Source` could name it."""
        return group


class HasDeadLetters(HasBacklog):
    """The part for a broker that lists all its queues, and lets operators manage dead letters."""

    @abstractmethod
    async def queues(self) -> Sequence[QueueStatus]:
        """Return the status of each group and topic, with topics that have no group first.

        Raises ListingUnavailable if this client may send or receive, but not list.
        """

    @abstractmethod
    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Return dead letters, oldest first."""

    @abstractmethod
    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Move dead letters to the end of their group's queue, with attempts reset to 0.

        Without `positions`, takes the oldest. Returns the count. The id is unchanged, so an inbox
        that already has it drops the duplicate.
        """

    @abstractmethod
    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters permanently; return how many."""

    async def backlog(self, groups: Mapping[str, Sequence[str]]) -> Sequence[QueueStatus]:
        """Return these groups' entries of `queues`, for all their topics."""
        return [queue for queue in await self.queues() if queue.group in groups]

    async def dead_letters_with(self, group: str, ids: Collection[str]) -> Sequence[DeadLetter]:
        """Return the group's dead letters with these message ids, oldest first.

        Override it if the broker finds them without reading or changing the others.
        """
        letters = await self.dead_letters(group, limit=1_000_000_000)
        return [letter for letter in letters if letter.message.id in ids]

    def replay_order_risk(self, group: str) -> str | None:
        """Return why the group's last replay may have reordered messages, if it may have."""
        return None


class UsesExisting(BaseBroker):
    """The part for a broker that can use queues, topics or streams that others own."""

    @abstractmethod
    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:
        """Apply the source to all later calls about this group. Idempotent.

        Arguments and results keep the name `group`. `broker_retries` tells whether its consumer
        leaves retries and dead letters to the broker. Raises SettingsError.
        """

    def add_destination(self, destination: Destination) -> None:
        """Note that a route publishes there. Idempotent. Raises SettingsError, as by default."""
        destination.require_only(self.name)

    async def publish_to(
        self,
        destination: Destination,
        messages: Sequence[Message],
        *,
        timeout: timedelta,
        pipelined: bool,
    ) -> Sequence[BrokerError | None]:
        """Like `publish` or `publish_pipelined`; it creates, changes and trims nothing there.

        Called only for a destination that `add_destination` has accepted.
        """
        raise NotImplementedError

    async def inspect_route(
        self, destination: Destination, topics: Mapping[str, str]
    ) -> Sequence[TopologyPart]:
        """Return the parts that others own, with their state and warning. Changes nothing.

        `topics` has the topic of each known message type.
        """
        return ()

    def sampling_risk(self, group: str) -> str | None:
        """Return how `sample` could disturb a running consumer; None if it cannot."""
        return None

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Return the first messages of the group's queue, or the newest of a topic or stream.

        Creates nothing, and moves no group's position.
        """
        return ()


_TELLING_METHODS: Mapping[type, Sequence[str]] = {
    HasTopology: ("apply_topology", "inspect_topology", "remove_unused"),
    HasDeadLetters: ("replay_dead",),
    HasBacklog: ("backlog", "lag"),
    UsesExisting: ("set_source", "publish_to", "inspect_route", "sampling_risk"),
    BaseBroker: [name for name, one in vars(BaseBroker).items() if inspect.isfunction(one)],
}


def _require_bases(driver: object, cls: type) -> None:
    """Refuse a driver whose methods would be ignored, because checks depend on them."""
    for base, methods in _TELLING_METHODS.items():
        # Not `issubclass`, which is unreliable while an abstract class is being created.
        for name in () if base in cls.__mro__ else methods:
            if name[0] != "_" and callable(inspect.getattr_static(driver, name, None)):
                raise SettingsError(
                    f"the broker driver {cls.__name__} has the method `{name}`, which would not "
                    f"be used: derive the class from postroom.broker.{base.__name__}"
                )


class _Plain(BaseBroker):
    """A driver without a base class, and the defaults."""

    def __init__(self, broker: object) -> None:
        _require_bases(broker, type(broker))
        self._broker = broker

    def __getattr__(self, name: str) -> Any:
        if name not in get_protocol_members(Broker):
            raise AttributeError(name)
        return getattr(self._broker, name)


def with_defaults(broker: object) -> BaseBroker:
    """Return the driver as a `BaseBroker`.

    Raises SettingsError if it has optional methods without their base class.
    """
    if isinstance(broker, BaseBroker):
        return broker
    return cast("Callable[[object], BaseBroker]", _Plain)(broker)
