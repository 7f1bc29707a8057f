"""Implement the broker contract for Kafka.

`drop_group` never deletes a topic with records other than dead letters, or a group that
`Source(group=...)` names. Without DescribeConfigs, it keeps an empty dead-letter topic. Kafka
refuses to delete a group with members, and a killed worker stays a member for `session_timeout`.

Only the command `doctor` and `checks(probe=True)` count a group's members, to find another
service's workers. The console does not, because librdkafka can abort the process if the broker
disconnects during that request.
"""

import asyncio
import time
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Literal
from urllib.parse import parse_qsl

from confluent_kafka import KafkaError, KafkaException

from postroom._internal.clock import check_span, span, to_micros
from postroom._internal.logs import get_logger
from postroom._internal.store_clock import store_now
from postroom.broker import (
    ALL_TOPICS,
    APPLY,
    BrokerFeatures,
    Delivery,
    Destination,
    Gap,
    HasBacklog,
    HasTopology,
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
    opened,
)
from postroom.brokers.kafka import topology
from postroom.brokers.kafka.config import Security, checked, client_config, merged
from postroom.brokers.kafka.dead_letters import DeadLetterWriter
from postroom.brokers.kafka.errors import describe, error_of
from postroom.brokers.kafka.lag import Deleted, read_backlog, read_lag
from postroom.brokers.kafka.mapping import Record, check_fields, dead_letter
from postroom.brokers.kafka.offsets import PartitionId, gap_of
from postroom.brokers.kafka.partition import (
    Partition,
    Received,
    has_only_messages,
    is_from_relay,
    is_stale_commit,
    parse_markers,
)
from postroom.brokers.kafka.partitioner_check import PartitionerCheck
from postroom.brokers.kafka.partitioners import not_compared
from postroom.brokers.kafka.publisher import Deadline, Publisher
from postroom.brokers.kafka.scan import count_dead_letters, is_truncated, read_samples, scan
from postroom.brokers.kafka.start import StartPlan, commit_before_joining, plan_start
from postroom.brokers.kafka.subscription import Subscription
from postroom.brokers.kafka.topics import Topic, TopicAdmin, is_missing
from postroom.brokers.kafka.url import parse
from postroom.brokers.security import check_security
from postroom.diagnostics import Problem
from postroom.errors import BrokerError, BrokerUnavailable, InvalidOperation, SettingsError
from postroom.message import Message
from postroom.store.external import Published
from postroom.store.gap_log import UncheckedGaps

_log = get_logger("postroom.kafka")
_CHECK_INTERVAL = 5.0
"""Seconds between checks whether a subscription's topics were created or deleted."""
_OFFSETS_REFUSED = "no permission to read its offsets; grant Read on the group and its topics"
_READER_GROUP = "postroom-verify"
"""The client needs a group name even to read without joining one."""


class KafkaBroker(HasTopology, HasBacklog, UsesExisting):
    """Kafka broker: groups are consumer groups, and a key's messages go to one partition.

    Topics are created only on request: by `postroom topology --apply`, `apply_topology` or the
    option `declare`. A consumer also creates its dead-letter topic when it first needs it.

    Example:
        broker = KafkaBroker("kafka://one:9092,two:9092")
    """

    name = "kafka"

    def __init__(  # noqa: PLR0913 - one parameter per URL option
        self,
        url: str = "kafka://localhost:9092",
        *,
        group_prefix: str = "",
        declare: bool = False,
        partitions: int | None = None,
        replication: int | None = None,
        max_message_bytes: int | None = None,
        session_timeout: timedelta = timedelta(seconds=45),
        connect_timeout: timedelta = timedelta(seconds=5),
        tls: bool = False,
        cacertfile: str | None = None,
        certfile: str | None = None,
        keyfile: str | None = None,
        verify: bool = True,
        sasl: str | None = None,
        compression: str | None = None,
        config: Mapping[str, Any] | None = None,
    ) -> None:
        """Configure the broker; connections are opened on first use.

        `group_prefix` is prepended to the names of groups and dead-letter topics. `partitions` and
        `replication` apply to new topics, and default to the broker's settings, but never to one
        replica in a cluster. A payload over `max_message_bytes`, or a record over the topic's
        `max.message.bytes`, is refused permanently. Certificate and key files are PEM and need
        `tls`. `config` holds librdkafka properties for all clients, and `oauth_cb`.

        Raises ValueError for an invalid URL or option, or one that would break a guarantee.
        """
        parsed = parse(url)
        check_security([("sasl", sasl), *parse_qsl(parsed.query), *(config or {}).items()])
        given = {**parsed.properties, **(config or {})}
        if compression is not None:
            given["compression.type"] = compression
        extra = checked(given, session_timeout)
        parsed = replace(
            parsed,
            username=extra.get("sasl.username", parsed.username),
            password=extra.get("sasl.password", parsed.password),
        )
        if extra.get("sasl.mechanism") == "OAUTHBEARER" or "oauth_cb" in extra:
            sasl = sasl or "OAUTHBEARER"
        security = Security(
            tls=tls or parsed.secure or extra.get("security.protocol", "").endswith("ssl"),
            cacertfile=cacertfile,
            certfile=certfile,
            keyfile=keyfile,
            verify=verify,
            sasl=sasl and sasl.upper(),
        )
        security.check(parsed)
        check_connect_timeout(connect_timeout)
        check_span(
            "session_timeout",
            session_timeout,
            least=timedelta(seconds=1),
            most=timedelta(minutes=30),
        )
        check_positive(
            partitions=partitions, replication=replication, max_message_bytes=max_message_bytes
        )
        self.place = parsed.place
        self.namespace = group_prefix
        self._config = merged(client_config(parsed, security), extra)
        self._names = topology.Names(group_prefix)
        self._declare = declare
        self._forks = ForkDetector()
        self._partitions = partitions
        self._replication = replication
        self._limit = max_message_bytes
        self._session_timeout = session_timeout.total_seconds()
        self._timeout = connect_timeout.total_seconds()
        self._topics: TopicAdmin | None = None
        self._publisher: Publisher | None = None
        self._partitioner_check: PartitionerCheck | None = None
        self._dead_letters: DeadLetterWriter | None = None
        self._subscriptions: set[Subscription] = set()
        self._gap_recorders: dict[str, Callable[[Gap], Awaitable[None]]] = {}
        self.unchecked_gaps: UncheckedGaps = {}
        self._declared: set[str] = set()
        """Topics that the option `declare` has created or found."""
        self._first_ids: dict[tuple[str, str], str | None] = {}
        """By group and topic: its id at the first subscription, or None if it was missing."""
        self.process_identity = (
            "group.instance.id" if self._config.get("group.instance.id") else None
        )

    def __repr__(self) -> str:
        """Return the servers, without credentials."""
        return f"{type(self).__name__}({self.place!r})"

    @property
    def features(self) -> BrokerFeatures:
        """The capabilities of this broker."""
        return BrokerFeatures(
            durable=True,
            refusal_stops_key=True,
            ordered_by_key=True,
            spreads_keys=self._partitions != 1,
            retry_holds_key=True,
            counts_attempts=False,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=False,
            max_message_bytes=self._limit,
            ordered_across_topics=False,
            read_only_ping=True,
            counts_in_flight=False,
            external_routes=True,
        )

    async def open(self) -> None:
        """Prepare for use; connections are opened on demand."""
        if self._forks.forked(self):
            self._topics, self._subscriptions = None, set()
        if self._topics is None:
            self._topics = TopicAdmin(self._config, self.place)
            reader_config = self._consumer_config(_READER_GROUP, prefetch=1)
            self._partitioner_check = PartitionerCheck(reader_config, self._timeout)
            self._publisher = Publisher(
                self._config,
                self._topics,
                limit=self._limit,
                partitioner_check=self._partitioner_check,
            )
            self._dead_letters = DeadLetterWriter(self._config, self._topics, self._publisher)

    async def close(self) -> None:
        """Disconnect; unacknowledged messages go to other consumers of the group."""
        topics, self._topics = self._topics, None
        publisher, self._publisher = self._publisher, None
        dead, self._dead_letters = self._dead_letters, None
        check, self._partitioner_check = self._partitioner_check, None
        for subscription in tuple(self._subscriptions):
            subscription.fail(CLOSED)
        for client in (dead, publisher, check, topics):
            if client is not None:
                await client.close()

    async def ping(self) -> None:
        """Check that a broker responds and accepts the login. Raises BrokerUnavailable."""
        await self._admin().ping(self._timeout)

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish the messages in order, and return one result for each.

        If a message is not stored, no later message of its key in this call is stored either.
        """
        if not messages:
            return []
        deadline = Deadline.after(timeout.total_seconds())
        publisher = self._publisher
        if publisher is None:
            return [BrokerUnavailable(NOT_OPEN)] * len(messages)
        if self._declare:
            # The publish below reports any failure for each message.
            with suppress(BrokerUnavailable, SettingsError, ValueError, TimeoutError):
                async with asyncio.timeout(deadline.sending - time.monotonic()):
                    await self._declare_topics({message.topic for message in messages})
        return await publisher.publish(messages, deadline)

    def expire_metadata(self) -> None:
        """Read the partition counts again before the next publish; a relay calls it at a resume."""
        if self._topics is not None:
            self._topics.invalidate_all()

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood, naming a broker field that a record cannot have."""
        del destination  # a Kafka route has only a topic
        check_fields(message.broker_fields)

    async def inspect_route(
        self,
        destination: Destination,  # noqa: ARG002 - Kafka has only topics
        topics: Mapping[str, str],
    ) -> Sequence[TopologyPart]:
        """Return these topics, with a warning unless their keys keep their partitions."""
        readable, errors = await self._describe(sorted(set(topics.values())))
        parts = []
        for name, topic in readable.items():
            comparison = await opened(self._partitioner_check).inspect(topic)
            detail = f"{topic.partitions} partitions"
            part = TopologyPart(kind="topic", name=name, detail=detail, foreign=True, state="found")
            if comparison.moves_keys or comparison.is_inconclusive:
                parts.append(replace(part, warning=comparison.text))
            else:
                parts.append(replace(part, detail=f"{detail}; {comparison.text}"))
        for name, error in errors.items():
            part = TopologyPart(kind="topic", name=name, detail="", foreign=True)
            if is_missing(error):
                parts.append(replace(part, state="missing"))
            else:
                parts.append(replace(part, warning=not_compared(f"there is {error.reason}").text))
        return parts

    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:
        """Use the source's topics, group and start position. Raises SettingsError."""
        self._names.set_source(group, source, broker_retries=broker_retries)

    def report_gaps(self, group: str, record: Callable[[Gap], Awaitable[None]]) -> None:
        """Let the group commit past deleted records only after `record` has returned."""
        self._gap_recorders[group] = record

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Consume those of the topics that can be read; `check_subscription` reports the others."""
        check_positive(prefetch=prefetch)
        return self._subscribe(tuple(topics), group, prefetch)

    async def check_subscription(
        self, group: str, topics: Sequence[str], *, repair: bool
    ) -> Sequence[Problem]:
        """Report topics that are missing or forbidden, and a takeover that may repeat history.

        There is nothing to repair, because `subscribe` names its topics.
        """
        readable, errors = await self._describe(topics)
        if repair and not readable and not self._declare:
            return []  # `subscribe` fails with the reason
        problems = [topology.unreadable(self._names, group, *item) for item in errors.items()]
        problems += await self._check_dead_letter_topic(group)
        problems += await self._check_takeover(group, readable)
        return [problem for problem in problems if not (self._declare and problem.fix == APPLY)]

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Return the newest records of these topics. Raises BrokerUnavailable."""
        check_positive(limit=limit)
        readable, errors = await self._describe(topics)
        if errors:
            raise BrokerUnavailable(self._explain(group, errors))
        config = self._consumer_config(group, prefetch=limit)
        has_source = self._names.sources.of(group) != Source()
        return await _in_thread(read_samples, config, readable, limit, self._timeout, has_source)

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return the topics that these groups need, including their dead-letter topics."""
        return topology.parts(
            self._names, groups, partitions=self._partitions, replication=self._replication
        )

    async def inspect_topology(
        self,
        groups: Mapping[str, Sequence[str]],
        *,
        other_topics: Collection[str] = (),  # noqa: ARG002 - Kafka has no bindings
    ) -> Sequence[TopologyPart]:
        """Return the topics with their state, which is unknown without read permission."""
        planned = self.topology(groups)
        readable, errors = await self._describe([part.name for part in planned])
        parts = []
        for part in planned:
            if topic := readable.get(part.name):
                parts.append(replace(part, state="found", detail=f"{topic.partitions} partitions"))
            else:
                parts.append(
                    replace(part, state="missing") if is_missing(errors[part.name]) else part
                )
        return parts

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create the missing topics, except those that a source names.

        Raises SettingsError if one of those is missing, or if the partition count of another
        differs from the option `partitions`. No topic is changed.
        """
        await self._create_topics(groups, ())
        foreign = topology.foreign_topics(self._names, groups)
        _, errors = await self._describe(foreign)
        for name, error in errors.items():
            if is_missing(error):
                raise SettingsError(self._explain(foreign[name], {name: error}))

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Return the longest retention of these topics, or None if unlimited or unknown."""
        retentions = await self._admin().setting("retention.ms", topics, self._timeout)
        times = [int(value) for value in retentions.values()]
        if not times or min(times) < 0:
            return None
        return timedelta(milliseconds=max(times))

    async def kept_forever(self, topics: Sequence[str]) -> Sequence[str]:
        """Return those of the topics from which no record is deleted for its age."""
        retentions = await self._admin().setting("retention.ms", topics, self._timeout)
        return sorted(name for name, value in retentions.items() if int(value) < 0)

    async def compacted(self, topics: Sequence[str]) -> Sequence[str]:
        """Return those of the topics whose `cleanup.policy` includes `compact`."""
        policies = await self._admin().setting("cleanup.policy", topics, self._timeout)
        return sorted(name for name, policy in policies.items() if "compact" in policy)

    async def backlog(self, groups: Mapping[str, Sequence[str]]) -> Sequence[QueueStatus]:
        """Return each group's lag and its age by topic, and the size of its dead-letter topic."""
        backlogs = await asyncio.gather(*(self._backlog(*group) for group in groups.items()))
        return [queue for queues in backlogs for queue in queues]

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Delete a stopped group and its dead-letter topic; return its lag and dead letters.

        With `topics` it does nothing, because the client cannot delete a part of a group's offsets.
        Raises InvalidOperation if the group is another team's, has members or may not be deleted.
        """
        if foreign := self._names.sources.of(group).group:
            raise InvalidOperation(
                f"the group {foreign!r} belongs to another application",
                fix="tell its owner that the group is no longer used",
            )
        if topics is not None:
            return 0
        # This also waits for the group's coordinator, without which the admin client can crash.
        lag = sum(queue.ready for queue in await self._backlog(group, ()))
        letters = await self._count_dead_letters(group)
        await self._delete("group", self._names.group(group))
        if letters is not None:
            await self._delete("topic", self._names.dead(group))
        return lag + (letters or 0)

    def group_name(self, group: str) -> str:
        """Return the name by which another consumer's `Source` could name the group."""
        return self._names.group(group)

    async def _count_dead_letters(self, group: str) -> int | None:
        """Return None if the group has no dead-letter topic; another topic may have that name."""
        name = self._names.dead(group)
        if self._names.sources.is_foreign(name):
            return None
        readable, errors = await self._describe([name])
        if errors:
            if is_missing(errors[name]) or not self._names.writes_dead_letters.get(group, True):
                return None
            raise InvalidOperation(errors[name].reason, fix="grant Read and Delete on that topic")
        config = self._consumer_config(group, prefetch=1)
        count = await _in_thread(count_dead_letters, config, readable[name], group, self._timeout)
        # Only its unlimited retention identifies an empty one.
        return None if count == 0 and not await self.kept_forever([name]) else count

    async def _delete(self, kind: Literal["group", "topic"], name: str) -> None:
        # A static member does not leave its group when it stops, so wait until it has expired.
        patience = self._session_timeout + self._timeout if self.process_identity else 0
        deadline = time.monotonic() + patience
        while (error := await self._admin().delete(kind, name)) is not None:
            if error.code() != KafkaError.NON_EMPTY_GROUP or time.monotonic() >= deadline:
                break
            await asyncio.sleep(1)
        if error is None:
            return
        if error.code() == KafkaError.NON_EMPTY_GROUP:
            raise InvalidOperation(
                f"the group {name!r} still has members",
                fix="stop its workers; one that was killed stays a member for its "
                f"session_timeout ({span(timedelta(seconds=self._session_timeout))})",
            )
        problem = f"the {kind} {name!r} was not deleted: {describe(error)}"
        if "AUTHORIZATION" in error.name():
            raise InvalidOperation(problem, fix=f"grant Delete on that {kind}")
        raise BrokerUnavailable(problem)

    async def scan(self, topic: str, *, since: datetime) -> AsyncGenerator[Sequence[Published]]:
        """Yield the topic's records from that time to its current end. Raises BrokerError."""
        async with aclosing(scan(*await self._scan_arguments(topic, since))) as batches:
            async for batch in batches:
                yield batch

    async def cause_of_deletion(self, topic: str, *, written_at: datetime) -> str | None:
        """Name the setting that may have deleted a record of that time. Raises BrokerError."""
        if (settings := await self._admin().configuration(topic, self._timeout)) is None:
            return "a retention that cannot be read without DescribeConfigs"
        if "compact" in settings.get("cleanup.policy", ""):
            return "the topic's compaction"
        retention_ms = int(settings.get("retention.ms", -1))
        if 0 <= retention_ms < (store_now() - written_at).total_seconds() * 1000:
            return f"the topic's retention of {span(timedelta(milliseconds=retention_ms))}"
        if int(settings.get("retention.bytes", -1)) >= 0 and await _in_thread(
            is_truncated, *await self._scan_arguments(topic, written_at)
        ):
            return "the topic's retention.bytes"
        return None

    async def _scan_arguments(
        self, topic: str, since: datetime
    ) -> tuple[Mapping[str, Any], Topic, int, float]:
        topics = await self._admin().describe_topics([topic], self._timeout, to_read=True)
        if isinstance(metadata := topics[topic], BrokerError):
            raise metadata
        config = self._consumer_config(_READER_GROUP, prefetch=10_000)
        return config, metadata, max(to_micros(since) // 1000, 0), self._timeout

    async def unfinished(self, topics: Sequence[str], *, group: str) -> tuple[int, None] | None:
        """Count the records after the group's committed offsets, without reading any."""
        if not (partitions := await self._readable(topics)):
            return None
        config = self._consumer_config(group, prefetch=1)
        starts = await self._expected_start(group, topics)
        lag = await asyncio.to_thread(read_lag, config, partitions, starts, self._timeout)
        return None if lag is None else (lag, None)

    async def _backlog(self, group: str, topics: Sequence[str]) -> Sequence[QueueStatus]:
        config, dead = self._consumer_config(group, prefetch=1), self._names.dead(group)
        readable, errors = await self._describe([*topics, dead] if topics else ())
        partitions = {name: readable[name].partitions for name in readable} if topics else None
        starts = await self._expected_start(group, topics)
        backlog = await asyncio.to_thread(
            read_backlog, config, group, partitions, dead, starts=starts, timeout=self._timeout
        )
        for key in [key for key in self.unchecked_gaps if key[0] == group]:
            del self.unchecked_gaps[key]
        for topic in topics or ["its topics"]:
            if topic in errors and not is_missing(errors[topic]):
                self.unchecked_gaps[group, topic] = errors[topic].reason
            elif backlog is None:
                self.unchecked_gaps[group, topic] = _OFFSETS_REFUSED
        queues, deleted = backlog or ([], [])
        # A group keeps its offsets in a topic whose handler was removed.
        is_subscribed = bool(topics) or sum(queue.topic != ALL_TOPICS for queue in queues) == 1
        gaps = await self._gaps(group, deleted, is_subscribed=is_subscribed) if deleted else ()
        return [
            replace(queue, gaps=tuple(gap for gap in gaps if gap.topic == queue.topic))
            for queue in queues
        ]

    async def _gaps(
        self, group: str, deleted: Sequence[Deleted], *, is_subscribed: bool
    ) -> list[Gap]:
        """Return the gaps, except those behind a commit for an earlier topic of the same name."""
        topics, errors = await self._describe({key[0] for key, _, _ in deleted})
        has_source = self._names.sources.of(group) != Source()
        gaps = []
        for key, offsets, metadata in deleted:
            topic = topics.get(key[0])
            if topic is None:
                self.unchecked_gaps[group, key[0]] = errors[key[0]].reason
            elif not is_stale_commit(metadata, topic.id):
                is_certain = is_subscribed and has_only_messages(
                    has_markers=parse_markers(metadata),
                    is_from_relay=is_from_relay(metadata, offsets.start, has_source=has_source),
                )
                gaps.append(gap_of(group, key, topic.id, offsets, is_certain=is_certain))
        return gaps

    async def _record_gap(
        self, group: str, partition: Partition, topic_id: str, offsets: range
    ) -> None:
        if (record := self._gap_recorders.get(group)) is not None:
            key = partition.topic, partition.number
            is_certain = has_only_messages(
                has_markers=partition.has_markers, is_from_relay=partition.is_from_relay
            )
            await record(gap_of(group, key, topic_id, offsets, is_certain=is_certain))

    async def _readable(self, names: Sequence[str]) -> dict[str, int]:
        """Return the number of partitions of each topic that exists and may be read."""
        readable, _ = await self._describe(names)
        return {name: topic.partitions for name, topic in readable.items()}

    async def _describe(
        self, names: Iterable[str]
    ) -> tuple[dict[str, Topic], dict[str, BrokerError]]:
        """Return the topics that can be read, and the errors of the others."""
        answers = await self._admin().describe_topics(names, self._timeout, to_read=True)
        readable = {name: topic for name, topic in answers.items() if isinstance(topic, Topic)}
        errors = {name: error for name, error in answers.items() if isinstance(error, BrokerError)}
        return readable, errors

    def _explain(self, group: str, errors: Mapping[str, BrokerError]) -> str:
        problem = topology.unreadable(self._names, group, *next(iter(errors.items())))
        return f"{problem.problem}; {problem.fix}"

    async def _check_dead_letter_topic(self, group: str) -> list[Problem]:
        if not self._names.writes_dead_letters.get(group):
            return []
        name = self._names.dead(group)
        answer = (await self._admin().describe_topics([name], self._timeout))[name]
        if isinstance(answer, Topic):
            return []
        reason = answer.reason.partition(f"; {APPLY}")[0]
        problem = f"{reason}, so a dead letter of the group {group!r} would block its partition"
        fix = 'grant write access, or use mode="direct"'
        if is_missing(answer):
            problem, fix = f"{problem} unless the consumer may create that topic", APPLY
        return [Problem(problem=problem, fix=fix, advisory=True)]

    async def _check_takeover(self, group: str, topics: Mapping[str, Topic]) -> list[Problem]:
        source = self._names.sources.of(group)
        if source == Source() or source.start != "earliest":
            return []
        plan = await self._plan_start(group, topics)
        if not plan.unread or not (plan.is_takeover or source.group):
            return []
        problem = (
            f"the group {self._names.group(group)!r} has no offset for {len(plan.offsets)} of its "
            f"partitions, so it would handle all of their records ({plan.unread})"
        )
        fix = 'check that name; if its old consumer skipped them, set Source(start="latest")'
        return [Problem(problem=problem, fix=fix, advisory=True)]

    async def _plan_start(self, group: str, topics: Mapping[str, Topic]) -> StartPlan:
        starts = dict.fromkeys(topics.values(), self._names.sources.of(group).start)
        for name, topic in topics.items():
            if self._first_ids.get((group, name), topic.id) != topic.id:
                starts[topic] = "earliest"  # it was created after the start
        config = self._consumer_config(group, prefetch=1)
        return await _in_thread(plan_start, config, starts, self._timeout)

    async def skipped_at_start(self, topics: Sequence[str], *, group: str) -> int:
        """Return how many records the source's `start` would skip; 0 if the group has an offset."""
        readable, _ = await self._describe(topics)
        plan = await self._plan_start(group, readable)
        is_unknown = len(plan.offsets) == sum(topic.partitions for topic in readable.values())
        return plan.skipped if is_unknown else 0

    async def _expected_start(self, group: str, topics: Sequence[str]) -> Mapping[PartitionId, int]:
        """Return where a new group will start, because the history that it skips is no backlog."""
        if self._names.sources.of(group).start == "earliest":
            return {}
        readable, _ = await self._describe(topics)
        try:
            return (await self._plan_start(group, readable)).offsets
        except BrokerUnavailable as error:
            if "AUTHORIZATION" not in error.reason:
                raise
            return {}

    async def _apply_start(
        self, group: str, topics: Mapping[str, Topic]
    ) -> Mapping[PartitionId, int]:
        """Commit the start position of new topics; return it if only a member can commit it."""
        if (start := self._names.sources.of(group).start) == "earliest":
            return {}
        plan = await self._plan_start(group, topics)
        if not plan.offsets:
            return {}
        if plan.skipped:
            _log.warning(
                "the group %r has no offsets for partitions of %s, so start=%s skips %d records",
                self._names.group(group),
                ", ".join(sorted({topic for topic, _ in plan.offsets})),
                start,
                plan.skipped,
            )
        config = self._consumer_config(group, prefetch=1)
        ids = {name: topic.id for name, topic in topics.items()}
        committed = await _in_thread(
            commit_before_joining, config, plan.offsets, ids, self._timeout
        )
        return {} if committed else plan.offsets

    async def _declare_topics(self, topics: set[str]) -> None:
        if missing := topics - self._declared:
            await self._create_topics(
                {}, (name for name in missing if not self._names.sources.is_foreign(name))
            )
            self._declared |= missing

    async def _create_topics(
        self, groups: Mapping[str, Sequence[str]], topics: Iterable[str]
    ) -> None:
        await topology.create(
            self._admin(),
            topology.required_topics(self._names, groups, topics),
            foreign=topology.foreign_topics(self._names, groups),
            partitions=self._partitions,
            replication=self._replication,
            timeout=self._timeout,
        )

    @asynccontextmanager
    async def _subscribe(
        self, topics: Sequence[str], group: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        if self._declare:
            await self._create_topics({group: topics}, ())
        readable, errors = await self._describe(topics)
        for name in topics:
            if name in readable:
                self._first_ids.setdefault((group, name), readable[name].id)
            elif is_missing(errors[name]):
                self._first_ids.setdefault((group, name), None)
        if errors and not readable:
            raise BrokerUnavailable(self._explain(group, errors))
        starts = await self._apply_start(group, readable)
        self._admin()  # raises if the broker was closed meanwhile
        subscription = Subscription(
            self._consumer_config(group, prefetch),
            readable,
            source=self._names.sources.of(group),
            starts=starts,
            prefetch=prefetch,
            session_timeout=self._session_timeout,
            write_dead_letter=partial(self._write_dead_letter, group, topics),
            record_gap=partial(self._record_gap, group),
            probe=self.ping,
        )
        self._subscriptions.add(subscription)
        watching = asyncio.create_task(self._watch(subscription, topics))
        try:
            await subscription.join()
            yield subscription
        finally:
            watching.cancel()
            self._subscriptions.discard(subscription)
            await subscription.leave()
            await asyncio.wait((watching,))

    async def _watch(self, subscription: Subscription, names: Sequence[str]) -> None:
        """End the subscription when its topics change, so that the consumer subscribes again.

        In a recreated topic that has enough records, the client would continue at the old offset.
        """
        while True:
            await asyncio.sleep(_CHECK_INTERVAL)
            try:
                readable, _ = await self._describe(names)
            except BrokerUnavailable:
                continue  # the subscription detects outages itself
            except Exception as error:  # noqa: BLE001 - it would be lost with this task
                subscription.fail(f"checking the subscription's topics failed: {error!r}")
                return
            for name in names:
                if change := _change(subscription.topics.get(name), readable.get(name)):
                    subscription.fail(f"the topic {name} {change}")
                    return

    def _consumer_config(self, group: str, prefetch: int) -> dict[str, Any]:
        session = int(self._session_timeout * 1000)
        return {
            "heartbeat.interval.ms": min(max(session // 10, 100), 500),
            "fetch.wait.max.ms": 500,
            # By default, the client stops fetching for a second whenever its queue was full.
            "fetch.queue.backoff.ms": 50,
            "queued.min.messages": max(2 * prefetch, 1000),
            "queued.max.messages.kbytes": 16_384,
            "topic.metadata.refresh.interval.ms": 10_000,
            **self._config,
            "group.id": self._names.group(group),
            "partition.assignment.strategy": "cooperative-sticky",
            "enable.auto.commit": False,
            "enable.auto.offset.store": False,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            "session.timeout.ms": session,
            # The thread polls independently of handlers, so a missed poll means a frozen process.
            "max.poll.interval.ms": session,
        }

    async def _write_dead_letter(
        self, group: str, topics: Sequence[str], partition: Partition, record: Received, reason: str
    ) -> None:
        """Write a dead letter. Raises BrokerUnavailable if it was not confirmed."""
        writer = opened(self._dead_letters)
        if group in self._names.writes_dead_letters:
            await self._create_dead_letter_topic(group, topics)
        copy = dead_letter(
            Record(partition.topic, record.key, record.value, record.headers),
            topic=self._names.dead(group),
            group=group,
            partition=partition.number,
            offset=record.offset,
            reason=reason,
            at=store_now(),
        )
        result = await writer.write(copy)
        if result is not None:
            raise BrokerUnavailable(f"the dead letter was not stored: {result.reason}")

    async def _create_dead_letter_topic(self, group: str, topics: Sequence[str]) -> None:
        """Create it late: the topology of a consumer has it only while its mode is `broker`."""
        name = self._names.dead(group)
        if is_missing((await self._admin().describe_topics([name], self._timeout))[name]):
            await topology.create(
                self._admin(),
                {**{topic: {} for topic in topics}, name: topology.DEAD_LETTER_SETTINGS},
                foreign=topics,  # they only set the size limit
                partitions=None,
                replication=self._replication,
                timeout=self._timeout,
            )

    def _admin(self) -> TopicAdmin:
        return opened(self._topics)


def _change(before: Topic | None, after: Topic | None) -> str | None:
    if before is None:
        return None if after is None else "has become available"
    if after is None:
        return "was deleted, or may no longer be read"
    return None if after.id in {before.id, ""} else "was deleted and recreated"


async def _in_thread[*Arguments, T](
    function: Callable[[*Arguments], T], *arguments: *Arguments
) -> T:
    try:
        return await asyncio.to_thread(function, *arguments)
    except KafkaException as error:
        raise BrokerUnavailable(describe(error_of(error))) from error
