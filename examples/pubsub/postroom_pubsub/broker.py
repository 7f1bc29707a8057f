"""The class that Postroom calls. It implements `Broker`, and two of its optional parts."""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import timedelta

from grpc import StatusCode

from postroom import Message, Source
from postroom.broker import BrokerFeatures, Delivery, HasTopology, TopologyPart, UsesExisting
from postroom.diagnostics import Problem
from postroom.errors import BrokerError, BrokerUnavailable
from postroom_pubsub import mapping, names
from postroom_pubsub.client import Client, RequestFailed
from postroom_pubsub.options import Options
from postroom_pubsub.publisher import Publisher
from postroom_pubsub.subscription import Subscription
from postroom_pubsub.topology import Topology

_CLOSED = "the broker is closed"


class PubsubBroker(HasTopology, UsesExisting):
    """Google Cloud Pub/Sub."""

    name = "pubsub"
    features = BrokerFeatures(
        durable=True,
        refusal_stops_key=True,
        ordered_by_key=True,
        ordered_across_topics=False,
        spreads_keys=True,
        retry_holds_key=True,
        counts_attempts=False,
        delays_retry=True,
        dead_letters=True,
        reports_unroutable=True,
        max_message_bytes=mapping.MAX_PAYLOAD_BYTES,
        read_only_ping=True,
    )

    def __init__(self, options: Options) -> None:
        self.options = options
        self._topology = Topology(options)
        self._known_topics: dict[str, set[str]] = {}
        self._client: Client | None = None
        self._publisher: Publisher | None = None
        self._subscriptions: set[Subscription] = set()

    async def open(self) -> None:
        """Prepare for use; the first request connects."""
        if self._client is None:
            self._client = Client(self.options)
            self._publisher = Publisher(self._client)

    async def close(self) -> None:
        """Release all unacknowledged messages, and disconnect."""
        client = self._client
        self._client = self._publisher = None
        if client is not None:
            await asyncio.gather(*(subscription.close() for subscription in self._subscriptions))
            await client.close()

    async def ping(self) -> None:
        """Ask for a topic that need not exist; a refusal also shows that the service answers."""
        path = names.topic_path(self.options, "postroom-ping")
        try:
            await self._opened().find("get_topic", topic=path, timeout=5, tries=1)
        except RequestFailed as error:
            # The roles may be granted on single topics only.
            if error.code is not StatusCode.PERMISSION_DENIED:
                raise

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Return None for each confirmed message, and an error for each other one."""
        if self._publisher is None:
            return [BrokerUnavailable(_CLOSED) for _ in messages]
        return await self._publisher.publish(messages, timeout.total_seconds())

    @asynccontextmanager
    async def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        """Pull from the group's subscriptions."""
        if prefetch < 1:
            raise ValueError(f"prefetch must be at least 1, not {prefetch}")
        client = self._opened()
        if self.options.declare:
            await self._topology.apply(client, group, topics)
        sources = await self._topology.require(client, group, topics)
        subscription = Subscription(client, sources, group=group, topics=topics, prefetch=prefetch)
        self._subscriptions.add(subscription)
        try:
            yield subscription
        finally:
            try:
                await subscription.close()
            finally:
                self._subscriptions.discard(subscription)

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """List the resources for `postroom topology`."""
        return self._topology.parts(groups)

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create the missing resources."""
        for group, topics in groups.items():
            await self._topology.apply(self._opened(), group, topics)

    async def inspect_topology(
        self,
        groups: Mapping[str, Sequence[str]],
        *,
        other_topics: Collection[str] = (),  # noqa: ARG002 - unused subscriptions are not listed
    ) -> Sequence[TopologyPart]:
        """Tell `topology` and `doctor` which resources are missing."""
        return await self._topology.inspect(self._opened(), groups)

    async def check_subscription(
        self,
        group: str,
        topics: Sequence[str],
        *,
        repair: bool,  # noqa: ARG002 - `subscribe` creates or reports a missing subscription
    ) -> Sequence[Problem]:
        """Report risky settings to `doctor` and to a starting consumer."""
        return await self._topology.problems(self._opened(), group, topics)

    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:  # noqa: ARG002
        """Let a group read an existing subscription, or existing topics."""
        source.require_only("Pub/Sub", "group")
        self._topology.sources[group] = source

    def know_topics(self, topics: Iterable[str], *, group: str | None) -> None:
        """Remember the groups for `kept_for`."""
        if group is not None:
            self._known_topics.setdefault(group, set()).update(topics)

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Let `doctor` compare the retention with that of the inbox."""
        durations = [
            await self._topology.retention(self._opened(), group, shared)
            for group, known in self._known_topics.items()
            if (shared := sorted(known.intersection(topics)))
        ]
        return max(durations, default=None) or None

    def _opened(self) -> Client:
        if self._client is None:
            raise BrokerUnavailable(_CLOSED)
        return self._client
