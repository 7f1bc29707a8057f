"""The Redis driver's API: publish, subscribe, and manage groups and dead letters."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from itertools import count
from secrets import token_hex
from typing import Literal

from postroom._internal.clock import check_span
from postroom.broker import (
    APPLY,
    BrokerFeatures,
    DeadLetter,
    Delivery,
    Destination,
    Gap,
    HasDeadLetters,
    HasTopology,
    Move,
    QueueStatus,
    Sample,
    Source,
    TopologyPart,
    UsesExisting,
)
from postroom.brokers.client import (
    CLOSED,
    NOT_OPEN,
    ForkDetector,
    check_connect_timeout,
    check_positive,
    oldest_first,
    opened,
    publish_deadline,
)
from postroom.brokers.destinations import topics_by_name
from postroom.brokers.partitioned import PartitionedSubscription
from postroom.brokers.partitions import MOVE, check_partitions, mismatch
from postroom.brokers.redis import foreign, handover, sending, topology
from postroom.brokers.redis.admin import Admin
from postroom.brokers.redis.client import Client, Options
from postroom.brokers.redis.consumer import Consumer, GroupMissing, KnownGroups
from postroom.brokers.redis.layout import Layout, Layouts
from postroom.brokers.redis.partition import Members, Partition
from postroom.brokers.redis.publisher import Publisher, PublishOptions
from postroom.brokers.redis.subscription import RedisDelivery, Subscription
from postroom.brokers.redis.topology import OWN_CONSUMERS, Names
from postroom.brokers.redis.url import parse
from postroom.brokers.sources import StreamSources, missing_stream, with_state
from postroom.brokers.tls import Tls
from postroom.diagnostics import Problem
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    InvalidOperation,
    SettingsError,
    TopologyMissing,
)
from postroom.message import Message
from postroom.store.gap_log import UncheckedGaps

_AnySubscription = Subscription | PartitionedSubscription[RedisDelivery]


class RedisBroker(HasTopology, HasDeadLetters, UsesExisting):
    """A broker on Redis or Valkey: topics are streams, and groups are consumer groups.

    Streams and groups are created on request: by `postroom topology --apply`, `apply_topology`, or
    the option `declare`. Publishing, acknowledging and each subscription use separate connections.

    Example:
        broker = RedisBroker("redis://user:password@host/0")
    """

    name = "redis"

    def __init__(  # noqa: PLR0913 - one argument per URL option
        self,
        url: str = "redis://localhost:6379/0",
        *,
        prefix: str = "postroom",
        declare: bool = False,
        missing_stream: Literal["refuse", "create"] = "refuse",
        max_message_bytes: int = 16_777_216,
        max_in_flight: int = 1000,
        maxlen: int | None = None,
        replicas: int = 0,
        fsync: bool = False,
        delete_acked: bool = False,
        single_active_consumer: bool = True,
        lease: timedelta = timedelta(seconds=30),
        connect_timeout: timedelta = timedelta(seconds=5),
        cacertfile: str | None = None,
        certfile: str | None = None,
        keyfile: str | None = None,
        verify: bool = True,
        partitions: int | None = None,
        accept_losses: bool = False,
    ) -> None:
        """Use the server at `url`; connections are opened on demand.

        - A message counts as sent once `replicas` replicas have it and, with `fsync`, it is on
          disk.
        - Without `accept_losses`, nothing is published to a server that reports an `allkeys-*`
          eviction policy, or no append-only file while `replicas` is not set.
        - `maxlen` trims streams to about that many entries, whether or not they were read.
        - `delete_acked` deletes a finished entry if its stream has only one group.
        - One consumer per group receives at a time, which keeps keys in order, unless
          `single_active_consumer` is off.
        - With `partitions`, a topic has that many streams, which a group's consumers divide among
          themselves. Keys stay in order.
        - A consumer that sends no heartbeat for `lease` counts as dead.

        Raises ValueError for an invalid URL or option.
        """
        parsed = parse(url)
        connect_timeout = parsed.connect_timeout or connect_timeout
        check_span("lease", lease, least=timedelta(seconds=1), most=timedelta(days=1))
        check_connect_timeout(connect_timeout)
        check_partitions(partitions)
        if missing_stream not in {"refuse", "create"}:
            raise ValueError(f"missing_stream must be refuse or create, not {missing_stream!r}")
        if not prefix:
            raise ValueError("prefix must not be empty: it separates Postroom's keys from others")
        tls = Tls(cacertfile=cacertfile, certfile=certfile, keyfile=keyfile, verify=verify)
        tls = replace(tls, **parsed.tls_options)
        if not parsed.secure and (parsed.tls_options or tls != Tls()):
            raise ValueError("certificates need a rediss:// URL, or rediss+sentinel://")
        tls.check_files()
        self.place = parsed.place
        self.namespace = prefix
        self._names = Names(prefix)
        self._options = Options(
            url=parsed, tls=tls if parsed.secure else None, connect_timeout=connect_timeout
        )
        self._publish_options = PublishOptions(
            window=max_in_flight,
            limit=max_message_bytes,
            create=missing_stream == "create",
            maxlen=maxlen,
            replicas=replicas,
            fsync=fsync,
            partitions=partitions,
            accept_losses=accept_losses,
        )
        self._publish_options.check()
        self._declare = declare
        self._forks = ForkDetector()
        self._delete = delete_acked
        self._single = single_active_consumer
        self._partitions = partitions
        self._lease = lease.total_seconds()
        self._token = ""
        self._publishing_client: Client | None = None
        self._consuming_client: Client | None = None
        self._publisher: Publisher | None = None
        self._subscriptions: dict[_AnySubscription, str] = {}
        self._joined: set[tuple[str, str]] = set()
        """The (group, topic) pairs subscribed so far; if one is missing later, it was deleted."""
        self._known_groups = KnownGroups()
        self._sources = StreamSources()
        self._ordered: dict[str, bool] = {}
        self._gap_recorders: dict[str, Callable[[Gap], Awaitable[None]]] = {}
        self.unchecked_gaps: UncheckedGaps = {}

    def __repr__(self) -> str:
        """Return the server and key prefix, without credentials."""
        return f"{type(self).__name__}({self.place!r}, prefix={self._names.prefix!r})"

    @property
    def features(self) -> BrokerFeatures:
        """What this broker can do."""
        return BrokerFeatures(
            durable=True,
            refusal_stops_key=True,
            ordered_by_key=self._single or bool(self._partitions) or self._sources.all_foreign,
            spreads_keys=(self._partitions or 1) > 1,
            retry_holds_key=False,
            counts_attempts=True,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=not self._publish_options.create,
            max_message_bytes=self._publish_options.limit,
            ordered_across_topics=False,
            read_only_ping=True,
            browses_dead_letters=True,
        )

    async def open(self) -> None:
        """Open the broker; connections are opened on demand."""
        if self._forks.forked(self):
            self._consuming_client, self._subscriptions = None, {}
        if self._consuming_client is None:
            self._token = token_hex(4)
            self._options = self._options.with_sentinels()
            self._consuming_client = Client(self._options, "postroom-consumer")
            self._publishing_client = Client(
                self._options, "postroom-publisher", fsync=self._publish_options.fsync
            )
            self._publisher = Publisher(self._publishing_client, self._names, self._publish_options)

    async def close(self) -> None:
        """Requeue the deliveries in flight, and disconnect."""
        for subscription in list(self._subscriptions):
            subscription.fail(CLOSED)
            await subscription.leave()
        try:
            await self._hand_over()
        finally:
            await self._disconnect()

    async def _hand_over(self) -> None:
        # Not after each subscription: a consumer that resubscribes must recognize redeliveries.
        for group in {group for group, _ in self._joined}.intersection(self._sources.foreign):
            with suppress(BrokerUnavailable, TimeoutError):  # `status` reports what is left
                async with asyncio.timeout(self._options.timeout):
                    names = self._names_of(group)
                    await handover.hand_over(self._consuming(), names, group, self._lease)

    async def _disconnect(self) -> None:
        clients = (self._consuming_client, self._publishing_client)
        self._consuming_client = self._publishing_client = self._publisher = None
        for client in clients:
            if client is not None:
                await client.close()
        if self._options.sentinels is not None:
            await self._options.sentinels.close()

    async def ping(self) -> None:
        """Raise BrokerUnavailable unless the server would accept a message now."""
        await opened(self._publisher).probe()

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish the messages in order, and return the result of each.

        After a refusal, the later messages of the same key are not sent.
        """
        return await self._publish(messages, timeout)

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood for any broker field but binary headers and `maxlen`."""
        sending.check_fields(message)
        if destination:
            sending.encode_named(message, destination.payload_field, None)

    def add_destination(self, destination: Destination) -> None:
        """Raise SettingsError unless the destination is a stream."""
        destination.require_only("Redis", "stream", "payload_field")

    async def publish_to(
        self,
        destination: Destination,
        messages: Sequence[Message],
        *,
        timeout: timedelta,
        pipelined: bool,  # noqa: ARG002 - a transaction never waits between messages
    ) -> Sequence[BrokerError | None]:
        """Publish to a named stream, to which `prefix`, `partitions` and `maxlen` do not apply."""
        return await self._publish(messages, timeout, destination)

    async def inspect_route(
        self, destination: Destination, topics: Mapping[str, str]
    ) -> Sequence[TopologyPart]:
        """Return the named streams of a route, with their state."""
        may_create = self._publish_options.create
        return [
            await foreign.inspect_stream(self._consuming(), name, may_create=may_create)
            for name in topics_by_name(destination, topics)
        ]

    async def _publish(
        self,
        messages: Sequence[Message],
        timeout: timedelta,
        destination: Destination | None = None,
    ) -> Sequence[BrokerError | None]:
        if not messages:
            return []
        if self._publisher is None:
            return [BrokerUnavailable(NOT_OPEN)] * len(messages)
        until = publish_deadline(timeout)
        return await self._publisher.publish(messages, until, destination)

    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:  # noqa: ARG002 - all modes work
        """Let the group read an existing stream, or start elsewhere. Raises SettingsError."""
        source.require_only("Redis", "stream", "group", "payload_field", "start")
        if source.stream and source.topics:
            raise SettingsError("a Redis stream has no topics; leave out Source(topics=...)")
        self._sources.add(group, source)

    def set_ordered(self, group: str, *, ordered: bool) -> None:
        """Let all processes of a group without partitions read at once, unless `ordered`."""
        self._ordered[group] = ordered

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Return the newest entries of the group's streams."""
        source = self._sources.of(group)
        if source.stream and not await self._consumer(group).stream_exists(source.stream):
            raise missing_stream(source)
        return await self._admin().sample(self._streams(group, topics), limit)

    def report_gaps(self, group: str, record: Callable[[Gap], Awaitable[None]]) -> None:
        """Keep the group's gaps noted in Redis until `record` has returned."""
        self._gap_recorders[group] = record

    async def kept_forever(self, topics: Sequence[str]) -> Sequence[str]:
        """Return the consumed streams that neither this client nor another program trims."""
        streams = {self._sources.of(group).stream or "" for group in self._sources.foreign}
        if not (self._delete or self._publish_options.maxlen):
            streams.update(self._names.stream(topic).decode() for topic in topics)
        admin = self._admin()
        return [name for name in sorted(streams) if await admin.is_untrimmed(name.encode())]

    async def trim(self, age: timedelta) -> None:
        """Delete the older entries of Postroom's streams that all their groups have finished."""
        await self._admin().trim(age)

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Receive the messages of these topics, or of the stream that the source names."""
        check_positive(prefetch=prefetch)
        return self._subscribe(tuple(topics), group, prefetch)

    async def check_subscription(
        self, group: str, topics: Sequence[str], *, repair: bool
    ) -> Sequence[Problem]:
        """Report topics missing from a group that has some of the others; `repair` adds them."""
        consumer = self._consumer(group)
        if consumer.source.stream:
            return await foreign.check_readers(self._consuming(), consumer, self._lease)
        missing = []
        layouts = await self._layouts().read(topics)
        for topic, layout in layouts.items():
            exists = await self._exists(group, topic, self._names)
            if layout.partitions != self._partitions and (exists or layout.partitions):
                problem = mismatch(f"the topic {topic!r}", layout.partitions, self._partitions)
                return [Problem(problem=problem, fix=MOVE)]
            if not exists:
                missing.append(topic)
        if self._declare or len(missing) == len(layouts):
            return []
        problems = []
        for topic in missing:
            problem = f"the group {group!r} does not receive {topic}"
            if repair:
                if (group, topic) in self._joined:
                    continue  # lost, not new: `subscribe` restores all groups of the stream
                try:
                    # As a new stream's only group, `delete_acked` would delete what others need.
                    await self._create(group, topic, layouts[topic], stream=not self._delete)
                    await consumer.register(topic)
                    continue
                except BrokerUnavailable as error:
                    problem += f", and the subscription could not be extended: {error.reason}"
            problems.append(Problem(problem=problem, fix=APPLY))
        return problems

    async def diagnose(self) -> Sequence[Problem]:
        """Report server settings with which publishing is refused."""
        client = Client(self._options, "postroom-doctor")
        try:
            await client.ready(asyncio.get_running_loop().time() + self._options.timeout)
        finally:
            await client.close()
        risk = self._publish_options.loss_risk(client.info)
        return [] if risk is None else [risk]

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return the streams and consumer groups needed for these groups and their topics."""
        parts = []
        for group, topics in groups.items():
            for names, topic in self._streams(group, topics):
                parts.append(topology.stream_part(names, topic))
                parts.append(topology.group_part(names, group, topic))
        return list(dict.fromkeys(parts))

    async def inspect_topology(
        self,
        groups: Mapping[str, Sequence[str]],
        *,
        other_topics: Collection[str] = (),  # noqa: ARG002 - a topic without a handler is not read
    ) -> Sequence[TopologyPart]:
        """Return the parts of `topology`, each as found or missing."""
        exists: dict[TopologyPart, bool] = {}
        for group, topics in groups.items():
            for names, topic in self._streams(group, topics):
                consumer = self._consumer(group, names=names)
                exists[topology.stream_part(names, topic)] = await consumer.stream_exists(topic)
                exists[topology.group_part(names, group, topic)] = await consumer.group_exists(
                    topic
                )
        return [with_state(part, exists=exists[part]) for part in exists]

    async def moves(self, groups: Mapping[str, Sequence[str]]) -> Sequence[Move]:
        """Return the existing groups that `apply_topology` would move to our `partitions`."""
        groups = self._sources.own(groups)
        found = await self._layouts().read(topic for topics in groups.values() for topic in topics)
        old = {topic: one for topic, one in found.items() if one.partitions != self._partitions}
        existing = await self._admin().groups() if old else {}
        moves = {
            group: Move(group, old[topic].partitions, self._partitions)
            for group in groups
            for topic in existing.get(group, ())
            if topic in old
        }
        return list(moves.values())

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create the missing streams and consumer groups, and move groups to our `partitions`.

        Raises SettingsError if a topic that must move has unfinished messages or another group.
        """
        for group in self._sources.foreign:
            if group in groups:
                await foreign.require_group(self._consumer(group), create=True)
        groups = self._sources.own(groups)
        layouts = self._layouts()
        wanted = [topic for topics in groups.values() for topic in topics]
        found = await layouts.read(wanted)
        if any(layout.partitions != self._partitions for layout in found.values()):
            # A group moves with all its topics, also those that are not named.
            existing = await self._admin().groups()
            found |= await layouts.read(one for group in groups for one in existing.get(group, ()))
            old = {topic: one for topic, one in found.items() if one.partitions != self._partitions}
            await layouts.move(old, groups)
            found = await layouts.read(wanted)
        for group, topics in groups.items():
            consumer = self._consumer(group)
            for topic in topics:
                try:
                    await self._create(group, topic, found[topic])
                except GroupMissing as error:
                    raise consumer.missing_error(topic) from error
                await consumer.register(topic)

    async def queues(self) -> Sequence[QueueStatus]:
        """Return each group's backlog per topic, and its dead letter count across all topics."""
        admin = self._admin()
        foreign_groups = self._sources.foreign
        queues = [queue for queue in await admin.queues() if queue.group not in foreign_groups]
        for group in foreign_groups:
            queues += await admin.foreign_queues(self._names_of(group), group)
        self.unchecked_gaps = admin.unchecked_gaps
        return queues

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Return the dead letters, oldest first."""
        admin = self._admin()
        groups = [group] if group is not None else {*await admin.groups(), *self._sources.foreign}
        found = [
            letter for each in sorted(groups) for letter in await admin.dead_letters(each, limit)
        ]
        return oldest_first(found, limit)

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Deliver dead letters again, to this group only; return how many."""
        return await self._admin().replay(group, positions, limit)

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters permanently; return how many."""
        return await self._admin().discard(group, positions, limit)

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Unsubscribe a group from all or these topics; stop its consumers first.

        Returns the number of its unfinished messages, including dead letters.
        """
        if stream := self._sources.of(group).stream:
            raise InvalidOperation(
                f"the stream {stream!r} and its groups belong to another application",
                fix="tell its owner that the group is no longer used",
            )
        for each in {pair for pair in self._joined if pair[0] == group}:
            if topics is None or each[1] in topics:
                self._joined.discard(each)
        done = await self._admin().drop(group, topics)
        self._known_groups.forget(group, topics)
        return done

    @asynccontextmanager
    async def _subscribe(
        self, topics: Sequence[str], group: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        used = set(self._subscriptions.values())
        # The process id is read here, because a fork may follow `open`.
        identity = f"{socket.gethostname()}-{os.getpid()}-{self._token}"
        if stream := self._sources.of(group).stream:
            identity = OWN_CONSUMERS + identity
            topics = [stream]
        name = next(each for each in (f"{identity}-{n}" for n in count(1)) if each not in used)
        subscription = self._subscription(topics, group, name, prefetch)
        self._subscriptions[subscription] = name
        try:
            try:
                if stream:
                    await self._ensure_foreign_group(group, stream)
                else:
                    for topic, layout in (await self._layouts().read(topics)).items():
                        await self._ensure_group(group, topic, layout)
                await subscription.join()
            except GroupMissing as error:
                raise BrokerUnavailable("a stream was deleted while subscribing") from error
            yield subscription
        finally:
            try:
                await subscription.leave()
            finally:
                self._subscriptions.pop(subscription, None)

    def _subscription(
        self, topics: Sequence[str], group: str, name: str, prefetch: int
    ) -> _AnySubscription:
        lease, timeout = self._lease, self._options.timeout
        names = self._names_of(group)
        # Only the consumer knows the keys of a named stream, so one process must read all of it.
        partitions = None if names.source.stream else self._partitions
        ordered = self._ordered.get(group, True) and (self._single or names.source.stream)
        if partitions is None and not ordered:
            return Subscription(
                self._consumer(group, name),
                Client(self._options, "postroom-reader"),
                topics,
                prefetch=prefetch,
                lease=lease,
                timeout=timeout,
                record_gap=self._gap_recorders.get(group),
            )
        parts = names.split(1 if names.source.stream else partitions)

        def partition(number: int) -> Partition:
            consumer = self._consumer(group, f"{name}-{token_hex(4)}", parts[number])
            reader = Client(self._options, "postroom-reader")
            return Partition(
                consumer,
                reader,
                topics,
                prefetch=prefetch,
                lease=lease,
                timeout=timeout,
                record_gap=self._gap_recorders.get(group),
            )

        return PartitionedSubscription(
            Members(self._consuming(), names.members(group, len(parts))),
            partition,
            name=name,
            partitions=len(parts),
            prefetch=prefetch,
            lease=lease,
        )

    async def _ensure_foreign_group(self, group: str, stream: str) -> None:
        # A lost group is not recreated: at the end of the stream, it would silently skip entries.
        create = self._declare and (group, stream) not in self._joined
        await foreign.require_group(self._consumer(group), create=create)
        self._joined.add((group, stream))

    async def _ensure_group(self, group: str, topic: str, layout: Layout) -> None:
        """Ensure that the group exists in all partitions. Raises BrokerUnavailable."""
        consumer, parts = self._consumer(group), self._names.split(self._partitions)
        exists = [await self._exists(group, topic, names) for names in parts]
        if layout.partitions != self._partitions and (exists[0] or layout.partitions):
            raise self._mismatch(topic, layout)
        if not all(exists):
            if (group, topic) in self._joined:
                await self._adopt(topic, layout, ())
                for names in parts:
                    await self._consumer(group, names=names).restore(topic)
                raise BrokerUnavailable(
                    f"the group {group!r} of topic {topic!r} no longer existed "
                    "(deleted, flushed, or lost in a failover); it was recreated, "
                    "and starts at the oldest entry; "
                    "check for lost messages with `postroom reconcile`"
                )
            if not self._declare:
                raise self._consumer(group, names=parts[exists.index(False)]).missing_error(topic)
            await self._create(group, topic, layout)
        self._joined.add((group, topic))
        await consumer.refresh_groups(topic)
        await consumer.register(topic)

    async def _exists(self, group: str, topic: str, names: Names) -> bool:
        return await self._consumer(group, names=names).group_exists(topic)

    async def _create(self, group: str, topic: str, layout: Layout, *, stream: bool = True) -> None:
        """Create the group in all partitions; 0 is last, so the group is complete if it has 0."""
        source = self._sources.of(group)
        if stream:
            layout = await self._adopt(topic, layout, [group] if source.start == "earliest" else [])
        elif layout.partitions != self._partitions:
            raise self._mismatch(topic, layout)
        for names in reversed(self._names.split(self._partitions)):
            after = topology.start_id(source, b"0" if names.partition else layout.since)
            await self._consumer(group, names=names).create(topic, stream=stream, after=after)

    async def _adopt(self, topic: str, layout: Layout, groups: Sequence[str]) -> Layout:
        """Give an unused topic our partitions. Raises TopologyMissing if it has others."""
        if self._partitions and not layout.partitions:
            layout = await self._layouts().adopt(topic, groups)
        if layout.partitions != self._partitions:
            raise self._mismatch(topic, layout)
        return layout

    def _mismatch(self, topic: str, layout: Layout) -> TopologyMissing:
        problem = mismatch(f"the topic {topic!r}", layout.partitions, self._partitions)
        return TopologyMissing(f"{problem}; {MOVE}")

    def _consumer(self, group: str, name: str = "", names: Names | None = None) -> Consumer:
        return Consumer(
            self._consuming(),
            names or self._names_of(group),
            self._known_groups,
            self._layouts(),
            group=group,
            name=name,
            lease=self._lease,
            delete=self._delete,
        )

    def _names_of(self, group: str) -> Names:
        return replace(self._names, source=self._sources.of(group))

    def _streams(self, group: str, topics: Sequence[str]) -> list[tuple[Names, str]]:
        """Return the partition and topic of each stream that the group reads."""
        names = self._names_of(group)
        if names.source.stream:
            return [(names, names.source.stream)]
        return [(part, topic) for topic in topics for part in names.split(self._partitions)]

    def _layouts(self) -> Layouts:
        return Layouts(self._consuming(), self._names, self._partitions)

    def _admin(self) -> Admin:
        return Admin(self._consuming(), self._names, self._layouts(), self._lease)

    def _consuming(self) -> Client:
        return opened(self._consuming_client)
