"""Implement the broker contract and queue administration for NATS JetStream."""

import asyncio
import os
import sys
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from datetime import timedelta
from functools import lru_cache
from itertools import count, starmap
from typing import Any
from uuid import uuid4

from postroom.broker import (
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
    ForkDetector,
    check_positive,
    opened,
    publish_deadline,
    respond_by,
    respond_within,
)
from postroom.brokers.destinations import example_name, topics_by_name
from postroom.brokers.mapping import invalid_unicode, too_large
from postroom.brokers.membership import MemberStore, NoMemberStore
from postroom.brokers.nats import admin, diagnostics, layout, sampling, topology, trimming
from postroom.brokers.nats.client import Client, PublishingClient
from postroom.brokers.nats.connection import NotPermitted, Options
from postroom.brokers.nats.destinations import NamedStream
from postroom.brokers.nats.duplicates import Duplicates
from postroom.brokers.nats.foreign import ForeignGroup, check_source
from postroom.brokers.nats.gaps import GapWatch, current_gaps
from postroom.brokers.nats.jetstream import JetStream, any_covers
from postroom.brokers.nats.mapping import EncodedMessage, encode, repeated_lines
from postroom.brokers.nats.partition import ActivityMonitor, Members, Partition
from postroom.brokers.nats.publisher import Outgoing, Unrouted
from postroom.brokers.nats.subscription import NatsDelivery, Subscription, required_consumer
from postroom.brokers.nats.topology import Groups, Names, TopologyOptions, check_stream_name
from postroom.brokers.nats.url import parse
from postroom.brokers.partitioned import PartitionedSubscription
from postroom.brokers.partitions import LAYOUT_MAX_AGE, check_partitions
from postroom.brokers.sources import StreamSources
from postroom.brokers.tls import Tls
from postroom.diagnostics import Problem
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    InvalidOperation,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
    SettingsError,
)
from postroom.message import Message
from postroom.store.gap_log import UncheckedGaps
from postroom.store.lane import lane_of

_REASON_BYTES = 8192
"""Bytes of `max_payload` reserved for a dead letter's reason."""
_SECOND = 1_000_000_000
_SHORTEST_LEASE = 1.0
_AnySubscription = Subscription | PartitionedSubscription[NatsDelivery]


class NatsBroker(HasTopology, HasDeadLetters, UsesExisting):
    """NATS broker: topics are subjects of one stream, and groups are its durable pull consumers.

    Streams and consumers are created only on request: by `postroom topology --apply`,
    `apply_topology` or the option `declare`. Publishing and consuming use separate connections.

    Example:
        broker = NatsBroker("nats://user:password@host")
    """

    name = "nats"

    def __init__(  # noqa: PLR0913 - one parameter per URL option
        self,
        url: str = "nats://localhost",
        *,
        stream: str = "postroom",
        subjects: Sequence[str] = (),
        declare: bool = False,
        replicas: int | None = None,
        max_age: timedelta | None = None,
        duplicate_window: timedelta | None = None,
        ack_wait: timedelta | None = None,
        max_message_bytes: int | None = None,
        max_in_flight: int = 1000,
        heartbeat: timedelta = timedelta(seconds=10),
        connect_timeout: timedelta = timedelta(seconds=5),
        inbox_prefix: str = "_INBOX",
        cacertfile: str | None = None,
        certfile: str | None = None,
        keyfile: str | None = None,
        verify: bool = True,
        tls_first: bool = False,
        creds: str | None = None,
        max_bytes: int | None = None,
        partitions: int | None = None,
    ) -> None:
        """Configure the broker; connections are opened on first use.

        `subjects`, `replicas`, `max_age`, `duplicate_window` and `ack_wait` apply to new streams
        and consumers, and default to the server's settings, but to 3 replicas in a cluster.
        `max_bytes` limits the size of a new stream. A payload over `max_message_bytes`, or a
        message that does not fit the server's `max_payload`, is refused permanently. Certificate
        and key files are PEM and need a `tls://` URL. `creds` is the path of a credentials or NKey
        seed file. One process of a group reads, and the others are standbys. With `partitions`, a
        group has that many JetStream consumers, which its processes divide among themselves.

        Raises ValueError for an invalid URL or option.
        """
        parsed = parse(url)
        check_stream_name(stream)
        check_partitions(partitions)
        check_positive(max_in_flight=max_in_flight, max_message_bytes=max_message_bytes)
        tls = Tls(cacertfile=cacertfile, certfile=certfile, keyfile=keyfile, verify=verify)
        if not parsed.secure and (tls != Tls() or tls_first):
            raise ValueError("certificates and tls_first need a tls:// URL")
        self.place = parsed.place
        self.namespace = stream
        self._names = Names(stream=stream)
        self._topology = TopologyOptions(
            replicas=replicas,
            max_age=max_age,
            max_bytes=max_bytes,
            duplicate_window=duplicate_window,
            ack_wait=ack_wait,
            subjects=tuple(subjects),
        )
        self._options = Options(
            url=parsed,
            tls=tls if parsed.secure else None,
            tls_first=tls_first,
            heartbeat=heartbeat,
            connect_timeout=connect_timeout,
            inbox_prefix=inbox_prefix,
            creds=creds,
        )
        self._declare = declare
        self._duplicates = Duplicates(stream)
        self._forks = ForkDetector()
        self._limit = max_message_bytes
        self._window = max_in_flight
        self._publishing_client: PublishingClient | None = None
        self._consuming_client: Client | None = None
        self._partitions = partitions
        self._token = ""
        self._subscriptions: dict[_AnySubscription, str] = {}
        """Each with its name. A new one reuses a name, and so the lease left after an outage."""
        self._updating = asyncio.Lock()
        """JetStream updates a stream as a whole, so concurrent updates would lose subjects."""
        self._sources = StreamSources()
        self._ordered: dict[str, bool] = {}
        self._gap_recorders: dict[str, Callable[[Gap], Awaitable[None]]] = {}
        self.unchecked_gaps: UncheckedGaps = {}
        self._publishes = False
        self._has_destinations = False
        self._named_stream = lru_cache(maxsize=1024)(NamedStream)
        self._admin = admin.Admin(self._names, lambda: self._consuming().api())

    def __repr__(self) -> str:
        """Return the servers and the stream, without credentials."""
        return f"{type(self).__name__}({self.place!r}, stream={self._names.stream!r})"

    @property
    def features(self) -> BrokerFeatures:
        """The capabilities of this broker."""
        return BrokerFeatures(
            durable=True,
            refusal_stops_key=True,
            ordered_by_key=True,
            spreads_keys=(self._partitions or 1) > 1,
            retry_holds_key=False,
            counts_attempts=True,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=True,
            max_message_bytes=self._limit,
            browses_dead_letters=True,
            topic_patterns=True,
        )

    async def open(self) -> None:
        """Prepare for use; connections are opened on demand."""
        if self._forks.forked(self):
            self._consuming_client, self._subscriptions = None, {}
        if self._consuming_client is None:
            self._token = uuid4().hex
            self._updating = asyncio.Lock()  # the event loop may be a new one
            self._consuming_client = Client(self._options, "postroom consumer")
            self._publishing_client = PublishingClient(
                self._options,
                "postroom publisher",
                stream=self._names.stream,
                window=self._window,
                prepare=self._prepare,
            )

    async def close(self) -> None:
        """Return unacknowledged deliveries to the server, and disconnect."""
        incoming, self._consuming_client = self._consuming_client, None
        outgoing, self._publishing_client = self._publishing_client, None
        for subscription in tuple(self._subscriptions):
            subscription.fail(CLOSED)
            await subscription.leave()
        for client in (incoming, outgoing):
            if client is not None:
                await client.close()

    async def ping(self) -> None:
        """Check JetStream and, if no route names another, our stream. Raises BrokerUnavailable."""
        if not (self._uses_own_stream or self._has_destinations):
            await self.ping_passively()
            return
        client = self._publishing()
        async with respond_within(self.place, self._options.connect_timeout.total_seconds() * 2):
            if self._has_destinations:  # their routes must resume even without our own stream
                await _ping_jetstream(await client.api())
            else:
                await client.probe()

    async def ping_passively(self) -> None:
        """Check JetStream, and that the stream exists unless `declare` would create it."""
        async with respond_within(self.place, self._options.connect_timeout.total_seconds() * 2):
            api = await self._consuming().api()
            if self._has_destinations and not self._uses_own_stream:
                await _ping_jetstream(api)
            elif not self._uses_own_stream:
                await self._foreign_groups()[0].consumer(api)
            elif self._declare:
                await api.stream(self._names.stream)
            else:
                await self._publishing().subjects(api)

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish the messages, wait for their PubAcks and return one result for each.

        A key's next message is written only after the previous one is confirmed.
        """
        return await self._publish(messages, [each.key for each in messages], timeout)

    async def publish_pipelined(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish like `publish`, in order, but without waiting between messages of a key."""
        return await self._publish(messages, [None] * len(messages), timeout)

    async def _publish(
        self, messages: Sequence[Message], keys: Sequence[str | None], timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish the messages, one at a time for each of the given keys."""
        if not messages:
            return []
        self._publishes = True
        until = publish_deadline(timeout, 0.95)
        try:
            client = self._publishing()
            async with respond_by(self.place, until), client.turns[None]:
                publisher = await client.publisher()
                laned = await self._laned(client, {each.topic for each in messages})
        except BrokerError as error:
            return [error] * len(messages)
        limit = publisher.connection.max_payload
        outgoing: list[Outgoing] = [
            (self._encode(each, limit, laned=each.topic in laned), key)
            for each, key in zip(messages, keys, strict=True)
        ]

        async def on_duplicate(position: int, sequence: int) -> EncodedMessage | BrokerError | None:
            message = messages[position]
            scoped = self._encode(message, limit, laned=message.topic in laned, scoped=True)
            return await _resolve_duplicate(client, self._duplicates, message, sequence, scoped)

        results = await publisher.publish(outgoing, until=until, on_duplicate=on_duplicate)
        if any(isinstance(each, Unrouted) for each in results):
            return await self._classify(results, client, until)
        return results

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood for any broker field but repeated headers."""
        repeated_lines(message)
        if destination:
            encode(message, stream=b"", limit=sys.maxsize, scoped=False, exact=True)

    def add_destination(self, destination: Destination) -> None:
        """Note that a route publishes to an existing stream. Raises SettingsError."""
        destination.require_only("NATS", "stream")
        if not NamedStream(example_name(destination)).is_valid:
            raise SettingsError(
                f"{destination.stream!r} cannot name a NATS stream; the subject goes in `topic`"
            )
        self._has_destinations = True

    async def publish_to(
        self,
        destination: Destination,
        messages: Sequence[Message],
        *,
        timeout: timedelta,
        pipelined: bool,
    ) -> Sequence[BrokerError | None]:
        """Publish to an existing stream, with each topic as the exact subject."""
        until = publish_deadline(timeout, 0.95)
        names = (destination.name_for(message.type, message.topic) for message in messages)
        streams = list(map(self._named_stream, names))
        try:
            client = self._publishing()
            async with respond_by(self.place, until), client.turns[destination]:
                publisher = await client.unchecked_publisher()
                for stream in set(streams):
                    await stream.refresh(await client.api())
        except BrokerError as error:
            return [error] * len(messages)
        limit = publisher.connection.max_payload

        async def on_duplicate(position: int, sequence: int) -> EncodedMessage | BrokerError | None:
            message, stream = messages[position], streams[position]
            scoped = self._encode_for(stream, message, limit, scoped=True)
            return await _resolve_duplicate(client, stream.duplicates, message, sequence, scoped)

        outgoing = [
            (self._encode_for(stream, message, limit), None if pipelined else message.key)
            for stream, message in zip(streams, messages, strict=True)
        ]
        parsers = [stream.parser for stream in streams]
        results = await publisher.publish(
            outgoing, until=until, on_duplicate=on_duplicate, parsers=parsers
        )
        return [
            stream.no_responders(result.subject) if isinstance(result, Unrouted) else result
            for stream, result in zip(streams, results, strict=True)
        ]

    async def inspect_route(
        self, destination: Destination, topics: Mapping[str, str]
    ) -> Sequence[TopologyPart]:
        """Return the named streams of a route, and warn of a subject that one lacks."""
        return [
            await NamedStream(name).inspect(await self._consuming().api(), subjects)
            for name, subjects in topics_by_name(destination, topics).items()
        ]

    async def _laned(self, client: PublishingClient, topics: set[str]) -> set[str]:
        """Return the topics that the stream takes by lane, whatever our own `partitions` is."""

        def known() -> set[str]:
            return {one for one in topics if self._names.lanes(one) in client.known_subjects}

        age = asyncio.get_running_loop().time() - client.subjects_read_at
        if age > LAYOUT_MAX_AGE or (self._partitions is not None and known() != topics):
            await client.subjects(await client.api())
        return known()

    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:
        """Let the group read an existing stream, or start elsewhere. Raises SettingsError."""
        source.require_only("NATS", "stream", "group", "start")
        if source.stream:
            check_source(source, broker_retries=broker_retries)
        self._sources.add(group, source)

    def set_ordered(self, group: str, *, ordered: bool) -> None:
        """Let all processes of a group without partitions read at once, unless `ordered`."""
        self._ordered[group] = ordered

    def know_topics(self, topics: Iterable[str], *, group: str | None) -> None:
        """Note that Postroom's own stream is needed, if these topics are published."""
        self._publishes |= group is None and any(topics)

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Return the newest messages of the subjects that the group receives."""
        api = await self._consuming().api()
        subjects = [*topics, *map(self._names.lanes, topics)]
        if foreign := self._foreign(group, topics):
            consumer = await foreign.require_foreign_parts(api)
            subjects = topology.filters(consumer["config"]) if consumer else foreign.subjects
        return await sampling.sample(api, self._names_of(group).consumed_stream, subjects, limit)

    def report_gaps(self, group: str, record: Callable[[Gap], Awaitable[None]]) -> None:
        """Let the group's checkpoint pass deleted messages only after `record` has returned."""
        self._gap_recorders[group] = record

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Consume from the group's JetStream consumer.

        That consumer's filter determines which topics arrive, not `topics`. `check_subscription`
        and the option `declare` add missing ones.
        """
        check_positive(prefetch=prefetch)
        return self._subscribe(tuple(topics), group, prefetch)

    async def check_subscription(
        self, group: str, topics: Sequence[str], *, repair: bool
    ) -> Sequence[Problem]:
        """Report topics that an existing group lacks; `repair` adds them and removes none."""
        api = await self._consuming().api()
        if foreign := self._foreign(group, topics):
            return await foreign.check(api, repair=repair)
        async with self._updating:
            return diagnostics.check_patterns(topics) + await diagnostics.check_subscription(
                api,
                self._names,
                group,
                topics,
                repair=repair,
                options=self._topology,
                partitions=self._partitions,
            )

    async def diagnose(self) -> Sequence[Problem]:
        """Report streams that are nearly full, and a missing one that `ping` may have accepted."""
        if not self._uses_own_stream:
            return []
        api, stream = await self._consuming().api(), self._names.stream
        is_optional = self._sources.all_foreign or self._has_destinations
        if is_optional and not self._declare and await api.stream(stream) is None:
            problem = f"the stream {stream!r} does not exist, so nothing can be published"
            return [
                Problem(problem=problem, fix="apply the topology of a consumer of those topics")
            ]
        return await diagnostics.check_space(api, self._names)

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return the streams and consumers that these groups and their topics need."""
        parts = []
        if self._needs_own_streams(groups):
            own = self._sources.own(groups)
            parts = topology.parts(
                self._names, self._topology, own, self._partitions, self._sources.of
            )
        for foreign in self._foreign_groups(groups):
            parts += foreign.parts()
        return list(dict.fromkeys(parts))

    async def inspect_topology(
        self,
        groups: Mapping[str, Sequence[str]],
        *,
        other_topics: Collection[str] = (),  # noqa: ARG002 - filters can be listed
    ) -> Sequence[TopologyPart]:
        """Return the parts of `topology` with their state, and missing and unused filters."""
        api = await self._consuming().api()
        parts = [await topology.inspect(api, part) for part in self.topology(groups)]
        for group, topics in groups.items():
            with suppress(NotPermitted):
                foreign = self._foreign(group, topics)
                missing, unused = await (
                    foreign.compare(api) if foreign else self._admin.compare(group, topics)
                )
                parts += [topology.filter_part(group, topic, "missing") for topic in missing]
                parts += [topology.filter_part(group, topic, "unused") for topic in unused]
        return parts

    async def remove_unused(
        self,
        groups: Mapping[str, Sequence[str]],
        *,
        other_topics: Collection[str] = (),  # noqa: ARG002 - filters can be listed
    ) -> None:
        """Remove unused filter subjects; their messages and dead letters stay in the streams."""
        for foreign in self._foreign_groups(groups):
            await foreign.remove_unused(await self._consuming().api())
        for group, topics in self._sources.own(groups).items():
            await self._admin.remove_unused(group, topics)

    async def moves(self, groups: Mapping[str, Sequence[str]]) -> Sequence[Move]:
        """Return the existing groups that `apply_topology` would move to our `partitions`."""
        api, names, wanted = await self._consuming().api(), self._names, self._partitions
        groups = self._sources.own(groups)
        if not groups or await api.stream(names.stream) is None:
            return []
        return [
            Move(group, await layout.partitions_of(api, names, group), wanted)
            for group in groups
            if await layout.disagreement(api, names, group, wanted)
        ]

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create the missing streams and consumers; add missing subjects, and remove none.

        Moves a group that has other `partitions`. Raises SettingsError if messages are unfinished,
        or if a stream or consumer exists with different settings, which is left unchanged.
        """
        await self._create(await self._consuming().api(), groups)

    async def _create(self, api: JetStream, groups: Mapping[str, Sequence[str]]) -> None:
        async with self._updating:
            if self._needs_own_streams(groups):
                own = layout.Layout(
                    api, self._names, self._topology, self._partitions, self._sources
                )
                await own.apply(self._sources.own(groups))
            for foreign in self._foreign_groups(groups):
                await foreign.apply(api)

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:  # noqa: ARG002 - set per stream
        """Return the longest `max_age` of the consumed streams, or None if they have none."""
        nanos = max((config.get("max_age", 0) for config in await self._consumed()), default=0)
        return timedelta(microseconds=nanos // 1000) if nanos else None

    async def kept_forever(self, topics: Sequence[str]) -> Sequence[str]:  # noqa: ARG002 - set per stream
        """Return the consumed streams that keep acknowledged messages, and have no `max_age`."""
        retaining = [config for config in await self._consumed() if config["retention"] == "limits"]
        return sorted({config["name"] for config in retaining if not config.get("max_age")})

    async def trim(self, age: timedelta) -> None:
        """Delete the older messages of Postroom's stream that all its consumers have finished."""
        if self._uses_own_stream:
            await trimming.trim(await self._consuming().api(), self._names.stream, age)

    async def _consumed(self) -> list[Mapping[str, Any]]:
        """Return the configurations of the streams that the known groups read."""
        api = await self._consuming().api()
        reads_own = self._uses_own_stream and not self._sources.all_foreign
        streams = [await api.stream(self._names.stream)] if reads_own else []
        for group in self._sources.foreign:
            with suppress(NotPermitted):
                streams.append(await api.stream(self._names_of(group).consumed_stream))
        return [info["config"] for info in streams if info]

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the queue status of each group, with all its topics counted together.

        JetStream counts messages that wait for a retry as in flight (`out`).
        """
        unchecked: UncheckedGaps = {}
        own = await self._if_permitted(self._admin.queues(unchecked))
        queues = [queue for queue in own if not self._sources.of(queue.group).stream]
        api = await self._consuming().api()
        for foreign in self._foreign_groups():
            consumer = await foreign.consumer(api)
            if consumer is not None:
                queue = await self._admin.status(api, foreign.group, consumer)
                gaps = await current_gaps(
                    api, [foreign.names], foreign.group, [consumer], unchecked
                )
                queues.append(replace(queue, gaps=gaps))
        self.unchecked_gaps = unchecked
        return queues

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Return the dead letters of one group, or of all groups, oldest first."""
        return await self._if_permitted(self._admin.dead_letters(group, limit))

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Republish dead letters to their group with attempts reset; return how many."""
        if self._sources.of(group).stream and await self.dead_letters(group, limit=1):
            raise InvalidOperation(
                f"{group!r} no longer reads the stream to which these dead letters would return",
                fix="replay and consume them without Source(stream=...)",
            )
        return await self._admin.replay(group, positions, limit)

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters permanently; return how many."""
        return await self._admin.discard(group, positions, limit)

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Delete a group's consumer and dead letters, or only these topics' filters and letters.

        Returns the number of deleted dead letters, plus the group's unfinished messages if `topics`
        is None. The messages themselves stay in the stream.
        """
        if foreign := self._foreign(group, ()):
            return await foreign.drop(await self._consuming().api(), topics)
        return await self._admin.drop(group, topics)

    @asynccontextmanager
    async def _subscribe(
        self, topics: Sequence[str], group: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        client, group_names = self._consuming(), self._names_of(group)
        api = await client.api()
        if foreign := self._foreign(group, topics):
            await foreign.require_foreign_parts(api)
            # Only the consumer knows the keys, so one process must read the whole stream.
            parts = [group_names]
        else:
            await layout.check(api, self._names, group, self._partitions)
            parts = self._names.split(self._partitions)
        if self._declare:
            await self.apply_topology({group: topics})
        members: MemberStore = Members(client.api, group_names, group, len(parts))
        if foreign and not await foreign.can_store_leases(api):
            members = NoMemberStore()
        # Also those that others read, so that every process reports a missing partition.
        consumers = [await required_consumer(api, part, group) for part in parts]
        # The process id is read here, because a fork may follow `open`.
        names = (f"{self._token}-{os.getpid()}-{number}" for number in count(1))
        name = next(each for each in names if each not in self._subscriptions.values())
        returned: set[int] = set()
        subscription: _AnySubscription
        if parts[0].partition is None and not self._ordered.get(group, True):
            subscription = Subscription(
                client, parts[0], group, prefetch=prefetch, returned=returned
            )
        else:
            lease = max(consumers[0]["config"]["ack_wait"] / _SECOND, _SHORTEST_LEASE)
            subscription = PartitionedSubscription(
                members,
                lambda number: Partition(
                    client, parts[number], group, prefetch=prefetch, returned=returned
                ),
                name=name,
                partitions=len(parts),
                prefetch=prefetch,
                lease=lease,
                is_abandoned=ActivityMonitor(client.api, parts, group, lease).is_abandoned,
            )
        self._subscriptions[subscription] = name
        try:
            async with self._watching_gaps(parts, group, returned):
                try:
                    await subscription.join()
                    yield subscription
                finally:
                    returned.clear()  # a peer has those of the partitions that have moved
                    await subscription.leave()
        finally:
            del self._subscriptions[subscription]

    def _watching_gaps(
        self, parts: Sequence[Names], group: str, returned: set[int]
    ) -> AbstractAsyncContextManager[None]:
        if (record := self._gap_recorders.get(group)) is None:
            return nullcontext()
        return GapWatch(self._consuming().api, parts, group, record).watching(returned)

    def _names_of(self, group: str) -> Names:
        return replace(self._names, source=self._sources.of(group))

    def _foreign(self, group: str, topics: Sequence[str]) -> ForeignGroup | None:
        names = self._names_of(group)
        if not names.source.stream:
            return None
        return ForeignGroup(names, self._topology, group, topics if names.source.topics else ())

    def _foreign_groups(self, groups: Groups | None = None) -> list[ForeignGroup]:
        """Return those of these groups, or of all known ones, that read a named stream."""
        groups = dict.fromkeys(self._sources.foreign, ()) if groups is None else groups
        return list(filter(None, starmap(self._foreign, groups.items())))

    def _needs_own_streams(self, groups: Groups) -> bool:
        return not groups or bool(self._sources.own(groups) or self._topology.subjects)

    @property
    def _uses_own_stream(self) -> bool:
        if self._publishes or self._sources.any_own:
            return True
        return not (self._sources.all_foreign or self._has_destinations)

    async def _if_permitted[T](self, listing: Awaitable[list[T]]) -> list[T]:
        """List Postroom's own streams, to which a reader of named streams needs no access."""
        try:
            return await listing
        except NotPermitted:
            if self._uses_own_stream:
                raise
            return []

    def _encode(
        self, message: Message, limit: int, *, laned: bool, scoped: bool = False
    ) -> EncodedMessage | RefusedForGood:
        size = len(message.payload)
        if self._limit is not None and size > self._limit:
            return too_large(size, self._limit)
        limit -= min(_REASON_BYTES, limit // 8)
        try:
            subject = (
                self._names.lane(lane_of(message.key, message.id), message.topic) if laned else ""
            )
            stream = self._names.stream.encode()
            return encode(message, stream=stream, limit=limit, subject=subject, scoped=scoped)
        except UnicodeEncodeError:
            return invalid_unicode()
        except RefusedForGood as error:
            return error

    def _encode_for(
        self, stream: NamedStream, message: Message, limit: int, *, scoped: bool = False
    ) -> EncodedMessage | BrokerError:
        if self._limit is not None and len(message.payload) > self._limit:
            return too_large(len(message.payload), self._limit)
        name = stream.name.encode()
        try:
            encoded = encode(message, stream=name, limit=limit, scoped=scoped, exact=True)
        except RefusedForGood as error:
            return error
        return stream.refusal(message.topic) or encoded

    async def _classify(
        self, results: Sequence[BrokerError | None], client: PublishingClient, until: float
    ) -> Sequence[BrokerError | None]:
        """Classify *no responders* results: an unavailable stream is not the message's fault."""
        outage: BrokerUnavailable | None = None
        subjects: list[str] = []
        try:
            async with respond_by(self.place, until, "in time whether its stream exists"):
                subjects = await client.subjects(await client.api())
        except BrokerUnavailable as error:
            outage = error
        return [
            _classify_unrouted(each, outage, subjects, self._names)
            if isinstance(each, Unrouted)
            else each
            for each in results
        ]

    async def _prepare(self, api: JetStream) -> None:
        """Create the streams if the option `declare` is set; called once per connection."""
        if self._declare:
            await self._create(api, {})

    def _publishing(self) -> PublishingClient:
        return opened(self._publishing_client)

    def _consuming(self) -> Client:
        return opened(self._consuming_client)


async def _ping_jetstream(api: JetStream) -> None:
    with suppress(NotPermitted):  # a denial also shows that the server answers
        await api.request("INFO")


async def _resolve_duplicate(
    client: Client,
    duplicates: Duplicates,
    message: Message,
    sequence: int,
    replacement: EncodedMessage | BrokerError,
) -> EncodedMessage | BrokerError | None:
    """Return None if the stream has the message, or the replacement if another one has its id."""
    try:
        is_resend = await duplicates.is_resend(await client.api(), message, sequence)
    except BrokerError as error:
        return OutcomeUnknown(f"the stream has its id, but cannot be read: {error.reason}")
    return None if is_resend else replacement


def _classify_unrouted(
    unrouted: Unrouted, outage: BrokerUnavailable | None, subjects: Sequence[str], names: Names
) -> BrokerError:
    if outage is not None:
        return outage
    if any_covers(subjects, unrouted.subject):
        return BrokerUnavailable(
            f"no responders for {unrouted.subject!r}: its stream has no leader now"
        )
    if (topic := names.topic_of_lane(unrouted.subject)) and any_covers(subjects, topic):
        return BrokerUnavailable(f"the topic {topic!r} has just stopped being partitioned")
    return RefusedForNow(unrouted.reason, no_subscribers=True)
