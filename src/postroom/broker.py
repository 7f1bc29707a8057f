"""The broker contract: what a driver implements to publish and receive messages."""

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
from typing import Literal, Protocol, runtime_checkable

from postroom._internal.arguments import check_fields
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
    """`Rewindable.kept_for` is a time to live: handled messages are deleted, duplicates are not."""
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
    and `BrokerUnavailable` if the broker could not be reached.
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


@runtime_checkable
class Positioned(Protocol):
    """A delivery that reports its message's position in the broker (optional)."""

    @property
    def broker_position(self) -> str:
        """For operators, in the broker's terms: `topic orders, partition 3, offset 17`."""
        ...


class Dated(Protocol):
    """A delivery from a broker that gives a new group the messages of the past (optional).

    `postroom move` skips those that are older than the inbox of their former consumer.
    """

    @property
    def published_at(self) -> datetime | None:
        """When the broker got the message."""
        ...


class Assigned(Protocol):
    """A delivery from a part of a topic that the broker assigns to one process (optional).

    A driver may implement either property alone; a missing one counts as False.
    """

    @property
    def is_partitioned(self) -> bool:
        """Whether other messages of its topic may be in another partition, session or group."""
        ...

    @property
    def is_revoked(self) -> bool:
        """Whether its part has gone to another process, so that no handler may start for it.

        The later deliveries of that part must then be revoked too.
        """
        ...


class Counted(Protocol):
    """A delivery from a queue that may have a delivery limit (optional).

    Waiting uses at most half of its deliveries, or the first two if the limit is unknown. If its
    subscription receives ahead of the iteration, give the iterator `is_counted = True`.
    """

    @property
    def delivery_count(self) -> int | None:
        """1 at first, plus 1 each time that the broker got it back; None if there is no limit."""
        ...

    @property
    def delivery_limit(self) -> int | None:
        """The count of the last delivery that the broker makes; None if it is unknown."""
        ...


class Resizable(Protocol):
    """A subscription's iterator whose prefetch can change without requeuing (optional)."""

    async def resize(self, prefetch: int) -> bool:
        """Return False if this change needs a new subscription."""
        ...


class Subscriber(Protocol):
    """The part of a broker that consumers use."""

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Receive the messages of these topics, shared among the consumers of the group.

        At most `prefetch` deliveries are unacknowledged at a time. On exit, unacknowledged
        deliveries are requeued without counting an attempt. Iterating raises `BrokerUnavailable`
        when the connection to the broker is lost.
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


@runtime_checkable
class SourceReader(Protocol):
    """For a broker that can consume from queues, topics or streams that others own (optional)."""

    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:
        """Apply the source to all later calls about this group. Idempotent, and does no I/O.

        Arguments and results keep the name `group`. `broker_retries` tells whether its consumer
        leaves retries and dead letters to the broker. Raises SettingsError.
        """
        ...


@runtime_checkable
class OrderOptional(Protocol):
    """For a broker that keeps keys in order by letting only one process read (optional)."""

    def set_ordered(self, group: str, *, ordered: bool) -> None:
        """Let all of the group's later subscriptions read at once, unless `ordered`. No I/O."""
        ...


@runtime_checkable
class FieldCarrier(Protocol):
    """For a broker that can send some of `Message.broker_fields` (optional)."""

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood, naming a field that it cannot send as given.

        With a destination, that includes the payload and the text headers.
        Does no I/O, and may be called from any thread, also before `open`.
        """
        ...


def check_broker_fields(
    broker: object, message: Message, destination: Destination | None = None
) -> None:
    """Raise RefusedForGood unless the broker can send the message's `broker_fields`."""
    if isinstance(broker, FieldCarrier):
        broker.check_fields(message, destination)
    else:
        message.broker_fields.require_only(getattr(broker, "name", "this broker"))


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


@runtime_checkable
class DestinationWriter(Protocol):
    """For a broker that can publish to exchanges, queues or streams that others own (optional)."""

    def add_destination(self, destination: Destination) -> None:
        """Note that a route publishes there. Idempotent, and does no I/O. Raises SettingsError."""
        ...

    async def publish_to(
        self,
        destination: Destination,
        messages: Sequence[Message],
        *,
        timeout: timedelta,
        pipelined: bool,
    ) -> Sequence[BrokerError | None]:
        """Like `publish` or `publish_pipelined`; it creates, changes and trims nothing there."""
        ...


@runtime_checkable
class RouteInspector(Protocol):
    """For a broker that can check where a route publishes (optional)."""

    async def inspect_route(
        self, destination: Destination, topics: Mapping[str, str]
    ) -> Sequence[TopologyPart]:
        """Return the parts that others own, with their state and warning. Changes nothing.

        `topics` has the topic of each known message type. Raises BrokerUnavailable.
        """
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A message that was read without being consumed; the fields are those of its delivery."""

    message: Message
    native_id: str | None = None
    is_partitioned: bool = False


@runtime_checkable
class Sampler(Protocol):
    """For a broker whose messages can be read without consuming them (optional)."""

    def sampling_risk(self, group: str) -> str | None:
        """Return how `sample` could disturb a running consumer; None if it cannot."""
        ...

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Return the first messages of the group's queue, or the newest of a topic or stream.

        Creates nothing, and moves no group's position. Raises BrokerUnavailable.
        """
        ...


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


@runtime_checkable
class GapReporter(Protocol):
    """For a broker that shows a gap only until the group reads past it (optional)."""

    def report_gaps(self, group: str, record: Callable[[Gap], Awaitable[None]]) -> None:
        """Let the group's later subscriptions call `record` for each gap. Does no I/O.

        A gap must stay in `QueueStatus.gaps` until `record` has returned, which takes as long as
        an outage of the database. It may be reported more than once.
        """
        ...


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
    owners: Mapping[str, Sequence[int]] | None = field(default=None, hash=False)
    """The partitions of each live consumer; None without partitions, or if it is not reported."""
    stranded: str | None = None
    """Describes messages that stopped consumers keep from other programs, and how to free them."""
    gaps: Sequence[Gap] = field(default=(), hash=False, repr=False)
    """The losses that the broker shows now."""
    ready_by_partition: Sequence[int] = field(default=(), compare=False, repr=False)
    """Set if no count includes what subscribers have prefetched. Each delivery then has its index
    in the attribute `partition_index`."""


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


@runtime_checkable
class Pipelining(Protocol):
    """For a broker whose `publish` has only one message per key in flight (optional)."""

    async def publish_pipelined(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Like `publish`, but without waiting for the previous message of the same key.

        Used for routes that accept losing a key's order when one of its messages is refused, and
        for at-most-once routes.
        """
        ...


@runtime_checkable
class Keeper(Protocol):
    """For a broker that lets operators inspect and manage queues and dead letters (optional)."""

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the status of each group and topic, with topics that have no group first.

        Raises ListingUnavailable if this client may send or receive, but not list.
        """
        ...

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Return dead letters, oldest first."""
        ...

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Move dead letters to the end of their group's queue, with attempts reset to 0.

        Without `positions`, takes the oldest. Returns the count. The id is unchanged, so an inbox
        that already has it drops the duplicate.
        """
        ...

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters permanently; return how many."""
        ...

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Remove a group's subscription to these topics, or to all topics.

        Deletes the group's unfinished messages and dead letters of these topics, and returns their
        count.
        """
        ...


@runtime_checkable
class DeadLetterLookup(Protocol):
    """For a `Keeper` that finds dead letters by id without returning all of them (optional)."""

    async def dead_letters_with(self, group: str, ids: Collection[str]) -> Sequence[DeadLetter]:
        """Return the group's dead letters with these message ids, oldest first."""
        ...


@runtime_checkable
class PassivePing(Protocol):
    """For a broker that can test its connection without declaring or publishing (optional)."""

    async def ping_passively(self) -> None:
        """Check as much of `ping` as reading allows. Raises BrokerUnavailable."""
        ...


@runtime_checkable
class Introduced(Protocol):
    """For a `Keeper` that cannot list its groups and must be given their names (optional)."""

    def know(self, groups: Iterable[str]) -> None:
        """Include these groups in listings from now on, if they exist."""
        ...


@runtime_checkable
class TopicsIntroduced(Protocol):
    """For a broker that must be told which of its topics concern Postroom (optional)."""

    def know_topics(self, topics: Iterable[str], *, group: str | None) -> None:
        """Include these topics in listings and checks; `group` consumes them, unless it is None."""
        ...


@runtime_checkable
class SizeLimited(Protocol):
    """For a broker whose server limits the size of payload and headers together (optional)."""

    async def message_limit(self) -> int | None:
        """Return the limit in bytes; None if it is unknown. Raises BrokerUnavailable."""
        ...


@runtime_checkable
class LagReader(Protocol):
    """For a broker that is no `Keeper`, but can tell how far a group is behind (optional)."""

    async def lag(self, groups: Mapping[str, Sequence[str]]) -> Mapping[str, int]:
        """Return the unacknowledged messages of these groups, each mapped to its topics.

        A group that cannot be inspected is left out. Raises BrokerUnavailable.
        """
        ...


@runtime_checkable
class BacklogReader(Protocol):
    """For a broker that is no `Keeper`, but can describe the queues of given groups (optional)."""

    async def backlog(self, groups: Mapping[str, Sequence[str]]) -> Sequence[QueueStatus]:
        """Return the queues of these groups, each mapped to its topics, or to none if unknown.

        A group that cannot be inspected is left out. Raises BrokerUnavailable.
        """
        ...


@runtime_checkable
class Rewindable(Protocol):
    """For a broker that retains messages after they are handled (optional).

    A new group, or one that an operator rewinds, receives them again.
    """

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Return the maximum age of a message that can be redelivered from these topics.

        None if it is unknown, or if messages are never deleted. Raises BrokerUnavailable.
        """
        ...


@runtime_checkable
class UnlimitedRetention(Protocol):
    """For a broker that may retain handled messages without an age limit (optional)."""

    async def kept_forever(self, topics: Sequence[str]) -> Sequence[str]:
        """Return the topics or streams that do so, for these topics. Raises BrokerUnavailable."""
        ...


@runtime_checkable
class Compacting(Protocol):
    """For a broker that may keep only the newest message of each key (optional)."""

    async def compacted(self, topics: Sequence[str]) -> Sequence[str]:
        """Return those of these topics that are compacted. Raises BrokerUnavailable."""
        ...


@runtime_checkable
class ExpiringPositions(Protocol):
    """For a broker that forgets the position of a group that has been stopped (optional)."""

    async def skipped_at_start(self, topics: Sequence[str], *, group: str) -> int:
        """Return how many messages `Source.start` would skip; 0 if the group has any position.

        Changes nothing. Raises BrokerUnavailable.
        """
        ...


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
"""The hint that ends a `Builder`'s error about missing topology."""


@runtime_checkable
class GroupPreparer(Protocol):
    """For a broker on which even a subscription that is left at once takes messages (optional)."""

    async def prepare_group(self, topics: Sequence[str], *, group: str) -> None:
        """Create what `subscribe` would create, and receive nothing."""
        ...


@runtime_checkable
class Builder(Protocol):
    """For a broker whose topology must be created beforehand (optional)."""

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return what must exist for these groups, each mapped to its topics. Does no I/O."""
        ...

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create the missing parts of the topology, and leave existing ones unchanged.

        Raises SettingsError if a part exists with different settings, and BrokerUnavailable.
        """
        ...


@runtime_checkable
class TopologyInspector(Protocol):
    """For a `Builder` that can compare a topology with what exists (optional)."""

    async def inspect_topology(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> Sequence[TopologyPart]:
        """Return the parts of `topology` with their state, and the unused ones. Changes nothing.

        A broker that cannot list bindings tests those of `other_topics`. Raises BrokerUnavailable.
        """
        ...


@runtime_checkable
class TopologyPruner(Protocol):
    """For a `TopologyInspector` whose groups keep receiving a topic that they left (optional)."""

    async def remove_unused(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> None:
        """Remove the parts that `inspect_topology` reports as unused, and no queued message."""
        ...
