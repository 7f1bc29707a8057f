"""Implement the broker contract for Azure Service Bus."""

from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from itertools import chain, islice, zip_longest

from azure.servicebus import ServiceBusMessage

from postroom._internal.tasks import for_each
from postroom.broker import (
    BrokerFeatures,
    DeadLetter,
    Delivery,
    Destination,
    HasDeadLetters,
    HasTopology,
    Move,
    QueueStatus,
    Sample,
    TopologyPart,
    UsesExisting,
)
from postroom.broker import Source as ConsumerSource
from postroom.brokers.client import (
    CLOSED,
    NOT_OPEN,
    ForkDetector,
    check_connect_timeout,
    check_positive,
    opened,
    publish_deadline,
)
from postroom.brokers.destinations import example_name, missing_destination, topics_by_name
from postroom.brokers.mapping import too_large
from postroom.brokers.servicebus import dead_letters
from postroom.brokers.servicebus.catalog import Catalog, Known
from postroom.brokers.servicebus.client import Namespace, Options
from postroom.brokers.servicebus.credentials import as_secret
from postroom.brokers.servicebus.diagnostics import (
    Diagnostics,
    inspect_destination,
    without_sessions,
)
from postroom.brokers.servicebus.layouts import Layouts
from postroom.brokers.servicebus.management import Management
from postroom.brokers.servicebus.mapping import encode
from postroom.brokers.servicebus.names import Names, Source, check_entity
from postroom.brokers.servicebus.publisher import Outgoing, Publisher
from postroom.brokers.servicebus.redelivery import RedeliveryDetector
from postroom.brokers.servicebus.sampling import SESSION_RISK, read_samples
from postroom.brokers.servicebus.subscription import Subscription
from postroom.brokers.servicebus.topology import (
    Builder,
    EntityOptions,
    Planned,
    inspect,
    parts,
    plan,
)
from postroom.brokers.servicebus.url import parse
from postroom.brokers.tls import Tls
from postroom.diagnostics import Problem
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    ListingUnavailable,
    RefusedForGood,
    RefusedForNow,
    SettingsError,
)
from postroom.message import Message

_SHORTEST_WINDOW = timedelta(seconds=20)


class ServiceBusBroker(HasTopology, HasDeadLetters, UsesExisting):
    """Azure Service Bus broker: topics are topics or queues, groups are subscriptions.

    Entities are created only on request: by `postroom topology --apply`, `apply_topology` or the
    option `declare`.

    Example:
        broker = ServiceBusBroker("servicebus://shop", credential=ManagedIdentityCredential())
    """

    name = "servicebus"

    def __init__(  # noqa: PLR0913 - one parameter per URL option
        self,
        url: str,
        *,
        credential: object = None,
        queues: Sequence[str] = (),
        sessions: bool = True,
        max_sessions: int = 32,
        partitions: int | None = None,
        declare: bool = False,
        lock_duration: timedelta | None = None,
        duplicate_window: timedelta | None = None,
        time_to_live: timedelta | None = None,
        max_message_bytes: int | None = None,
        connect_timeout: timedelta = timedelta(seconds=15),
        cacertfile: str | None = None,
        emulator: bool = False,
        management: int | None = None,
        send_only: bool = False,
    ) -> None:
        """Configure the broker from a URL or connection string; it connects on first use.

        Without a key, tokens come from `credential`, which may be sync or async, or else from
        Azure's default credential chain. `queues` are the topics that are queues. `sessions` must
        match the entities, and `max_sessions` limits the open ones of each. `lock_duration`,
        `duplicate_window` and `time_to_live` apply to new entities. `management` is an emulator's
        HTTP port. `partitions` hashes the keys of each entity onto that many sessions. With
        `send_only`, publishing reads neither the partitions nor the subscriptions of an entity.

        Raises ValueError for an invalid URL or option.
        """
        address = parse(url, emulator=emulator)
        check_positive(max_sessions=max_sessions, max_message_bytes=max_message_bytes)
        check_connect_timeout(connect_timeout)
        Tls(cacertfile=cacertfile).check_files()
        if isinstance(queues, str):
            raise ValueError("queues must be a list of names")  # noqa: TRY004 - as for any option
        if credential is not None:
            if address.secret:
                raise ValueError("pass either a key or a credential, not both")
            address = replace(address, secret=as_secret(credential))
            if not (address.secret or hasattr(credential, "get_token")):
                raise ValueError("credential must be an Azure credential object")
        elif address.emulator and not address.secret:
            raise ValueError("an emulator needs the name and key of a policy")
        if cacertfile is not None and address.emulator:
            raise ValueError("an emulator is reached without TLS: remove cacertfile or emulator")
        if management is not None and not address.emulator:
            raise ValueError("the option management is only for an emulator")
        if send_only and partitions is not None:
            raise ValueError("partitions need the management API; remove send_only")
        too_short = duplicate_window is not None and duplicate_window < _SHORTEST_WINDOW
        if too_short and not address.emulator:
            raise ValueError("duplicate_window must be at least 20s, which is Azure's minimum")
        self.place = address.host
        self._names = Names(queues)
        self._options = Options(
            address=address,
            names=self._names,
            credential=credential,
            timeout=connect_timeout.total_seconds(),
            cacertfile=cacertfile,
            management_port=management,
        )
        self._entities = EntityOptions(
            sessions=sessions,
            partitions=partitions,
            lock_duration=lock_duration,
            duplicate_window=duplicate_window,
            time_to_live=time_to_live,
            emulator_limits=address.is_microsofts_emulator,
        )
        self._known = Known(self._names)
        self._max_sessions = max_sessions if sessions else 0
        self._declare = declare
        self._send_only = send_only
        self._forks = ForkDetector()
        self._limit = max_message_bytes
        self._namespace: Namespace | None = None
        self._publisher: Publisher | None = None
        self._management: Management | None = None
        self._catalog: Catalog | None = None
        self._subscriptions: set[Subscription] = set()
        self._redeliveries = RedeliveryDetector()
        self._refused = False

    def __repr__(self) -> str:
        """Return the namespace, without credentials."""
        return f"{type(self).__name__}({self.place!r})"

    @property
    def features(self) -> BrokerFeatures:
        """The capabilities of this broker."""
        sessions = self._max_sessions > 0
        return BrokerFeatures(
            durable=True,
            refusal_stops_key=True,
            ordered_by_key=sessions,
            spreads_keys=sessions,
            retry_holds_key=sessions,
            counts_attempts=False,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=not self._send_only,
            max_message_bytes=self._limit,
            ordered_across_topics=False,
            read_only_ping=True,
            counts_in_flight=False,
            browses_dead_letters=True,
            connects_per_queue=True,
            retention_is_ttl=True,
        )

    async def open(self) -> None:
        """Prepare for use; connections are opened on demand."""
        if self._forks.forked(self):
            self._namespace, self._subscriptions = None, set()
        if self._namespace is None:
            self._namespace = Namespace(self._options)
            self._management = Management(self._namespace)
            required = self._entities.partitions is not None
            layouts = Layouts(
                self._management, self._names, required=required, send_only=self._send_only
            )
            self._publisher = Publisher(self._namespace, layouts)
            self._catalog = Catalog(self._management, self._known)

    async def close(self) -> None:
        """Give back unsettled messages, and disconnect."""
        namespace, self._namespace, self._publisher = self._namespace, None, None
        management, self._management, self._catalog = self._management, None, None
        try:
            for subscription in tuple(self._subscriptions):
                subscription.fail(CLOSED)
                await subscription.leave()
        finally:
            if management is not None:
                await management.close()
            if namespace is not None:
                await namespace.close()

    async def ping(self) -> None:
        """Check that the namespace accepts a sender. Raises BrokerUnavailable."""
        await opened(self._publisher).ping()

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Send the messages in batches, and return one result for each."""
        until = publish_deadline(timeout, 0.95)
        outgoing = [
            Outgoing(message.topic, message.key, self._encode(message, message.topic))
            for message in messages
        ]
        return await self._publish(outgoing, until)

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood for a broker field that Service Bus cannot carry."""
        encode(message, exact=bool(destination))

    def add_destination(self, destination: Destination) -> None:
        """Note that a route publishes to an existing queue or topic. Raises SettingsError."""
        destination.require_only("Service Bus", "queue")
        try:
            check_entity(example_name(destination))
        except ValueError as error:
            raise SettingsError(str(error)) from error
        self._known.has_destinations = True

    async def publish_to(
        self,
        destination: Destination,
        messages: Sequence[Message],
        *,
        timeout: timedelta,
        pipelined: bool,  # noqa: ARG002 - a batch already holds many messages of a key
    ) -> Sequence[BrokerError | None]:
        """Send to a named queue or topic, to which `partitions` does not apply."""
        until = publish_deadline(timeout, 0.95)
        outgoing = []
        for message in messages:
            name = destination.name_for(message.type, message.topic)
            encoded = self._encode(message, name, exact=True)
            outgoing.append(Outgoing(name, message.key, encoded, keeps_session=True, is_named=True))
        results = await self._publish(outgoing, until)
        return [
            missing_destination(f"there is no queue or topic {sent.topic}")
            if isinstance(result, RefusedForNow) and result.no_subscribers
            else result
            for sent, result in zip(outgoing, results, strict=True)
        ]

    async def inspect_route(
        self, destination: Destination, topics: Mapping[str, str]
    ) -> Sequence[TopologyPart]:
        """Return the named entities of a route; their state is unknown without the right Manage."""
        names = list(topics_by_name(destination, topics))
        return await for_each(
            names, lambda name: inspect_destination(opened(self._management), name)
        )

    async def _publish(
        self, outgoing: Sequence[Outgoing], until: float
    ) -> Sequence[BrokerError | None]:
        if self._publisher is None:
            return [BrokerUnavailable(NOT_OPEN)] * len(outgoing)
        return await self._publisher.publish(outgoing, until)

    def set_source(self, group: str, source: ConsumerSource, *, broker_retries: bool) -> None:
        """Use the source's queue, or its topics and subscription. Raises SettingsError."""
        del broker_retries  # every queue and subscription has a dead-letter queue
        self._names.set_source(group, source)

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Consume with peek-lock from the group's subscriptions and queues."""
        check_positive(prefetch=prefetch)
        sources = self._sources(topics, group)
        self._known.add(topics, group)
        return self._subscribe(sources, prefetch)

    def sampling_risk(self, group: str) -> str | None:  # noqa: ARG002 - the same for all
        """Return how a sample disturbs a consumer, which it does only with sessions."""
        return SESSION_RISK if self._max_sessions else None

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Peek at the group's queues and subscriptions, and take from each in turn."""
        check_positive(limit=limit)
        namespace = opened(self._namespace)
        by_source = await for_each(
            self._sources(topics, group),
            lambda source: read_samples(namespace, source, limit, self._max_sessions),
        )
        in_turn = chain.from_iterable(zip_longest(*by_source))
        return list(islice(filter(None, in_turn), limit))

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return the groups' entities, and those of the option `queues`. Raises ValueError."""
        return list(parts(plan(self._names, groups, self._names.queues), self._entities))

    async def inspect_topology(
        self,
        groups: Mapping[str, Sequence[str]],
        *,
        other_topics: Collection[str] = (),  # noqa: ARG002 - a dropped topic is no longer read
    ) -> Sequence[TopologyPart]:
        """Return the entities with their state, which is unknown without the right Manage."""
        management = opened(self._management)
        with suppress(ListingUnavailable):
            by_entity = await for_each(
                self._plan(groups), lambda target: inspect(management, target, self._entities)
            )
            return list(chain.from_iterable(by_entity))
        return self.topology(groups)

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create missing entities, and move existing ones to the option `partitions`.

        Raises SettingsError if one contradicts another option, or cannot be moved.
        """
        planned = self._plan(groups)
        try:
            await Builder(opened(self._management), self._entities, strict=True).apply(planned)
        except ListingUnavailable:
            if not all(part.foreign for part in parts(planned, self._entities)):
                raise
            # Nothing has to be created, and the right Listen is enough to find what is missing.
            for source in chain.from_iterable(target.sources for target in planned):
                async with opened(self._namespace).dead_letter_queue(source):
                    pass
        self._known.add_groups(groups)
        self._known.add((one.name for one in planned), None)
        for target in planned:
            opened(self._publisher).layouts.forget(target.name)

    async def moves(self, groups: Mapping[str, Sequence[str]]) -> Sequence[Move]:
        """Return the moves that applying these groups would make."""
        builder = Builder(opened(self._management), self._entities, strict=True)
        return await builder.moves(self._plan(groups))

    def know(self, groups: Iterable[str]) -> None:
        """List subscriptions of these names, even if Postroom did not create them."""
        self._known.add_groups(groups)

    def know_topics(self, topics: Iterable[str], *, group: str | None) -> None:
        """List and check these queues and topics, even if Postroom did not create them."""
        self._known.add(topics, group)

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the counts; locked messages count as ready. Raises ListingUnavailable."""
        return [one.status for one in await opened(self._catalog).backlogs()]

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Peek at the dead-letter queues."""
        sources = await opened(self._catalog).sources(group)
        return await dead_letters.read(opened(self._namespace), sources, limit)

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Send copies that only this group handles, then delete the dead letters."""
        sources = await opened(self._catalog).sources(group)
        await for_each(sources, self._diagnostics().require_delivery)
        namespace, publisher = opened(self._namespace), opened(self._publisher)
        for source in sources:
            publisher.layouts.forget(source.topic)
        return await dead_letters.remove(namespace, sources, positions, limit, publisher)

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters."""
        sources = await opened(self._catalog).sources(group)
        return await dead_letters.remove(opened(self._namespace), sources, positions, limit, None)

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Delete the group's subscriptions, but no queue or topic.

        Raises InvalidOperation if no topics are named and a subscription may be someone else's.
        """
        return await opened(self._catalog).drop(group, topics)

    async def check_subscription(
        self, group: str, topics: Sequence[str], *, repair: bool
    ) -> Sequence[Problem]:
        """Check the group's queues and subscriptions; their settings need the right Manage."""
        try:
            sources = self._names.sources(topics, group)
        except ValueError as error:
            return [] if repair else [Problem(problem=str(error), fix="rename it")]
        self._known.add(topics, group)
        problems = [
            without_sessions(source)
            for source in sources
            if source.has_foreign_topic and not self._max_sessions
        ]
        if repair:
            return problems + await self._diagnostics().before_subscribing(group, sources)
        with suppress(ListingUnavailable):
            problems += await self._diagnostics().check_group(sources)
        return problems

    async def diagnose(self) -> Sequence[Problem]:
        """Check the tier and Postroom's entities; without the right Manage, find nothing."""
        with suppress(ListingUnavailable):
            return await self._diagnostics().diagnose()
        return []

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Return the longest limited time to live, for which a duplicate can wait."""
        with suppress(ListingUnavailable, ValueError):
            return await self._diagnostics().kept_for([check_entity(one) for one in topics])
        return None

    async def message_limit(self) -> int | None:
        """Return the size limit of the tier, or the lowest of Postroom's entities."""
        with suppress(ListingUnavailable):
            return await self._diagnostics().message_limit()
        return None

    def _sources(self, topics: Sequence[str], group: str) -> list[Source]:
        try:
            return self._names.sources(topics, group)
        except ValueError as error:
            raise SettingsError(str(error)) from error

    def _plan(self, groups: Mapping[str, Sequence[str]]) -> list[Planned]:
        try:
            return plan(self._names, groups, self._names.queues)
        except ValueError as error:
            raise SettingsError(str(error)) from error

    def _diagnostics(self) -> Diagnostics:
        management, catalog = opened(self._management), opened(self._catalog)
        return Diagnostics(management, catalog, self._known, self._entities)

    @asynccontextmanager
    async def _subscribe(
        self, sources: Sequence[Source], prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        own = [source.topic for source in sources if not source.is_foreign]
        if self._declare and own:
            planned = plan(self._names, {sources[0].group: own})
            await Builder(opened(self._management), self._entities, strict=False).apply(planned)
        subscription = Subscription(
            opened(self._namespace),
            sources,
            prefetch=prefetch,
            max_sessions=self._max_sessions,
            partitions=self._entities.partitions,
            redeliveries=self._redeliveries,
            delivery_limits=self._known.delivery_limits,
        )
        self._subscriptions.add(subscription)
        try:
            await subscription.join(after_refusal=self._refused)
            yield subscription
        finally:
            self._refused = subscription.refused
            self._subscriptions.discard(subscription)
            await subscription.leave()

    def _encode(
        self, message: Message, entity: str, *, exact: bool = False
    ) -> ServiceBusMessage | RefusedForGood:
        size = len(message.payload)
        if self._limit is not None and size > self._limit:
            return too_large(size, self._limit)
        try:
            check_entity(entity)
            return encode(message, exact=exact)
        except ValueError as error:
            return RefusedForGood(f"its {'queue' if exact else 'topic'} {error}")
        except RefusedForGood as error:
            return error
