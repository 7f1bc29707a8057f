"""Implement the broker contract and queue administration for RabbitMQ."""

from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import cache, partial

from postroom._internal.clock import check_span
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
    Source,
    TopologyPart,
    UsesExisting,
)
from postroom.brokers.client import (
    CLOSED,
    ForkDetector,
    check_connect_timeout,
    check_positive,
    oldest_first,
    opened,
    publish_deadline,
    respond_by,
    respond_within,
)
from postroom.brokers.partitions import check_partitions
from postroom.brokers.rabbitmq import admin, frames, sampling
from postroom.brokers.rabbitmq.bindings import Bindings
from postroom.brokers.rabbitmq.client import (
    ASK_OWNER,
    Client,
    Options,
    PublishingClient,
    apply,
    call_all,
    exchange_exists,
    foreign_missing,
    require_exchange,
)
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.foreign_queue import ForeignSubscription
from postroom.brokers.rabbitmq.inspection import Inspector
from postroom.brokers.rabbitmq.layouts import Layouts
from postroom.brokers.rabbitmq.management import Management
from postroom.brokers.rabbitmq.mapping import Copy
from postroom.brokers.rabbitmq.membership import Unseen
from postroom.brokers.rabbitmq.partitioned import PartitionedSubscription
from postroom.brokers.rabbitmq.publisher import Encoder, Outgoing, encode_copy
from postroom.brokers.rabbitmq.redeliveries import PrefetchRecord
from postroom.brokers.rabbitmq.subscription import OversizedError, Subscription
from postroom.brokers.rabbitmq.topology import (
    DEFAULT_EXCHANGE,
    MIN_VERSION,
    Names,
    QueueType,
    declarations,
    discard_route,
    lookup,
)
from postroom.brokers.rabbitmq.url import parse
from postroom.brokers.tls import Tls
from postroom.diagnostics import Problem
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    RefusedForGood,
    SettingsError,
    TopologyMissing,
)
from postroom.message import Message


class RabbitmqBroker(HasTopology, HasDeadLetters, UsesExisting):
    """RabbitMQ broker: topics are routing keys of one exchange, and groups are queues bound to it.

    Topology is created only on request: by `postroom topology --apply`, `apply_topology` or the
    option `declare`. Publishing and consuming use separate connections.

    Example:
        broker = RabbitmqBroker("amqp://user:password@host/vhost")
    """

    name = "amqp"

    def __init__(  # noqa: PLR0913 - one parameter per URL option
        self,
        url: str = "amqp://guest:guest@localhost/",
        *,
        exchange: str = "postroom",
        queue_type: QueueType = "quorum",
        single_active_consumer: bool = True,
        partitions: int | None = None,
        declare: bool = False,
        groups: Sequence[str] = (),
        max_message_bytes: int = 16_777_216,
        max_in_flight: int = 500,
        heartbeat: timedelta = timedelta(seconds=10),
        connect_timeout: timedelta = timedelta(seconds=5),
        cacertfile: str | None = None,
        certfile: str | None = None,
        keyfile: str | None = None,
        verify: bool = True,
        external: bool = False,
        server_name_indication: str | None = None,
        management: str | None = None,
    ) -> None:
        """Configure the broker; connections are opened on first use.

        `partitions` gives each group that many queues, which its processes divide among themselves.
        `groups` names the groups whose queues and dead letters are listed, in addition to those
        that subscribe through this object. Certificate and key files are PEM and need an `amqps://`
        URL. `verify=False` accepts any server certificate. `external` authenticates with the client
        certificate. `management` is the URL or port of the management API, used to verify bindings.

        Raises ValueError for an invalid URL or option.
        """
        parsed = parse(url)
        if heartbeat != timedelta(0):
            check_span("heartbeat", heartbeat, least=timedelta(seconds=1), most=timedelta(hours=1))
        check_connect_timeout(connect_timeout)
        if queue_type not in {"classic", "quorum"}:
            raise ValueError(f"queue_type must be classic or quorum, not {queue_type!r}")
        check_positive(max_in_flight=max_in_flight, max_message_bytes=max_message_bytes)
        check_partitions(partitions)
        if partitions is not None and not single_active_consumer:
            raise ValueError("partitions need single_active_consumer=true; remove one of them")
        if not exchange:
            raise ValueError("exchange needs a name; the default exchange cannot route by topic")
        tls = Tls(cacertfile=cacertfile, certfile=certfile, keyfile=keyfile, verify=verify)
        if not parsed.secure and (tls != Tls() or external or server_name_indication):
            raise ValueError("certificates need an amqps:// URL")
        self.place = parsed.place
        self.namespace = f"{parsed.vhost.strip('/')}/{exchange}".lstrip("/")
        self._names = Names(
            exchange=exchange,
            queue_type=queue_type,
            single_active=single_active_consumer,
            partitions=partitions,
        )
        self._options = Options(
            url=parsed,
            tls=tls if parsed.secure else None,
            heartbeat=heartbeat,
            connect_timeout=connect_timeout,
            external=external,
            server_name=server_name_indication or None,
            min_version=MIN_VERSION[queue_type],
        )
        self._declare = declare
        self._forks = ForkDetector()
        self._groups = set(groups)
        self._limit = max_message_bytes
        self._window = max_in_flight
        self._publishing_client: PublishingClient | None = None
        self._consuming_client: Client | None = None
        self._subscriptions: set[Subscription | PartitionedSubscription] = set()
        self._unseen: dict[str, Unseen] = {}
        self._prefetch_record = cache(partial(PrefetchRecord, self._names))
        self._encoder = Encoder(exchange, max_message_bytes)
        self._layouts = Layouts(self._names, self._connect)
        self._admin = admin.Admin(
            self._names,
            self._layouts,
            connect=self._connect,
            copy=self._copy,
            publishing=self._publishing,
        )
        api = Management(str(management), self._options) if management else None
        self._management = api
        self._bindings = Bindings(self._names, self._connect, api)
        self._inspector = Inspector(self._names, self._connect, api, self._bindings)
        self._has_published = False
        self._has_destinations = False
        self._prepared: Connection | None = None

    def __repr__(self) -> str:
        """Return the hosts and the exchange, without credentials."""
        return f"{type(self).__name__}({self.place!r}, exchange={self._names.exchange!r})"

    @property
    def features(self) -> BrokerFeatures:
        """The capabilities of this broker."""
        return BrokerFeatures(
            durable=True,
            refusal_stops_key=False,
            ordered_by_key=self._names.single_active,
            spreads_keys=(self._names.partitions or 1) > 1,
            retry_holds_key=False,
            counts_attempts=True,
            counts_in_flight=False,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=True,
            max_message_bytes=self._limit,
            topic_patterns=True,
            unbinding_keeps_messages=True,
        )

    async def open(self) -> None:
        """Prepare for use; connections are opened on demand."""
        if self._forks.forked(self):
            self._consuming_client, self._subscriptions = None, set()
        if self._consuming_client is None:
            self._consuming_client = Client(self._options, "postroom consumer")
            self._publishing_client = PublishingClient(
                self._options,
                "postroom publisher",
                exchange=self._names.exchange,
                window=self._window,
            )

    async def close(self) -> None:
        """Disconnect; RabbitMQ requeues unacknowledged deliveries."""
        incoming, self._consuming_client = self._consuming_client, None
        outgoing, self._publishing_client = self._publishing_client, None
        for subscription in list(self._subscriptions):
            subscription.flush()
            subscription.fail(CLOSED)
        for client in (incoming, outgoing):
            if client is not None:
                await client.close()

    async def ping(self) -> None:
        """Check that the exchange, if it is needed, accepts messages. Raises BrokerUnavailable."""
        if self._has_destinations:
            # All routes pause if this fails, so it must not depend on any one exchange.
            async with respond_within(self.place, self._options.failover_seconds * 2):
                await call_all(await self._publishing().unblocked())
            return
        if not self._needs_exchange:
            await self.ping_passively()
            return
        client = self._publishing()
        async with respond_within(self.place, self._options.failover_seconds * 2):
            await self._prepare(client)
            await client.probe()

    async def ping_passively(self) -> None:
        """Check the login, and that the exchange exists unless `declare` would create it."""
        async with respond_within(self.place, self._options.failover_seconds * 2):
            connection = await self._connect()
            if not self._needs_exchange:
                await call_all(connection)  # an open connection alone proves no answer
            elif not self._declare:
                await require_exchange(connection, self._names.exchange)

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish the messages, wait for their confirms and return one result for each."""
        self._has_published |= bool(messages)
        destination = Destination() if self._has_destinations else None
        return await self._publish(messages, timeout, destination)

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood, naming a broker field that RabbitMQ cannot carry."""
        self._encoder.check(message, destination or None)

    def add_destination(self, destination: Destination) -> None:
        """Note that a route publishes to an existing exchange or queue. Raises SettingsError."""
        destination.require_only("RabbitMQ", "exchange", "queue")
        try:
            frames.short(destination.name_for("", ""))
        except ValueError as error:
            raise SettingsError(f"its exchange or queue has an unusable name: {error}") from error
        self._has_destinations = True

    async def publish_to(
        self,
        destination: Destination,
        messages: Sequence[Message],
        *,
        timeout: timedelta,
        pipelined: bool,
    ) -> Sequence[BrokerError | None]:
        """Like `publish`, to an existing exchange or queue."""
        del pipelined  # a refusal never stops a key here
        return await self._publish(messages, timeout, destination)

    async def inspect_route(
        self, destination: Destination, topics: Mapping[str, str]
    ) -> Sequence[TopologyPart]:
        """Return the existing exchanges or queues to which a route publishes, with their state."""
        if not destination:
            return []
        connection = await self._publishing().unblocked()
        return await self._inspector.route_parts(connection, destination, topics)

    async def _publish(
        self, messages: Sequence[Message], timeout: timedelta, destination: Destination | None
    ) -> Sequence[BrokerError | None]:
        """With a destination, even Postroom's own, a missing exchange is no outage."""
        if not messages:
            return []
        until = publish_deadline(timeout)
        try:
            client = self._publishing()
            async with respond_by(self.place, until), client.turns[destination]:
                if not destination:
                    await self._prepare(client)
                channel = await client.confirms(copies=False, destination=destination)
                packed: Sequence[Outgoing | BrokerError] = self._encoder.pack(
                    messages,
                    channel=channel.number,
                    frame_max=channel.connection.frame_max,
                    destination=destination,
                )
                targets = {
                    each.target
                    for each in packed
                    if isinstance(each, Outgoing)
                    and (destination is not None or each.user_id is not None)
                }
                refusals = await client.refusals(channel, targets)
        except BrokerError as error:
            return [error] * len(messages)
        if refusals:
            packed = [
                refusals.get(each.target, each) if isinstance(each, Outgoing) else each
                for each in packed
            ]
        outgoing = [each for each in packed if isinstance(each, Outgoing)]
        answers = iter(await channel.publish(outgoing, until=until) if outgoing else ())
        return [each if isinstance(each, BrokerError) else next(answers) for each in packed]

    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:
        """Let a group read an existing queue or existing exchanges. Raises SettingsError."""
        source.require_only("RabbitMQ", "queue", "exchanges")
        if source.queue is None and DEFAULT_EXCHANGE.intersection(source.exchanges):
            raise SettingsError("the default exchange cannot be bound; use Source(queue=...)")
        try:
            lookup("queue", source.queue or "")
            for exchange in source.exchanges:
                lookup("exchange", exchange)
        except ValueError as error:
            raise SettingsError(f"the Source of {group} has an unusable name: {error}") from error
        if source.queue is not None:
            if self._names.partitions is not None:
                raise SettingsError(
                    f"the existing queue {source.queue!r} cannot be partitioned: give {group} a "
                    "broker whose URL has no `partitions`"
                )
            for other, theirs in self._names.sources.items():
                if other != group and theirs.queue == source.queue:
                    raise SettingsError(
                        f"{other} and {group} both read the queue {source.queue!r}, so each would "
                        "miss messages: give one of them Source(exchanges=...) instead"
                    )
        self._names.sources[group] = source
        self._names.broker_retries[group] = broker_retries

    def set_ordered(self, group: str, *, ordered: bool) -> None:
        """Apply to an existing queue; Postroom's own gets its single consumer at its creation."""
        self._names.ordered[group] = ordered

    def sampling_risk(self, group: str) -> str | None:
        """Return how `sample` could disturb a running consumer."""
        return (
            f"RabbitMQ cannot browse {self._names.destination(group)!r}, so messages are taken and "
            "requeued: a consumer may get them out of order, they are marked as redelivered, and "
            "a quorum queue counts that against its delivery limit"
        )

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Take the first ready messages of the group's queue, and requeue them."""
        del topics
        return await sampling.sample(await self._connect(), self._names, group, limit)

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Consume from the group's queue, or from a share of its partitions.

        The queue's bindings determine which topics arrive, not `topics`. `check_subscription` and
        the option `declare` add missing bindings.
        """
        check_positive(prefetch=prefetch)
        return self._subscribe(tuple(topics), group, prefetch)

    async def check_subscription(
        self, group: str, topics: Sequence[str], *, repair: bool
    ) -> Sequence[Problem]:
        """Return why the group may miss some topics. With `repair`, bind them if permitted."""
        if (mismatch := await self._layouts.mismatch(group)) is not None:
            return [mismatch]
        if repair and self._names.has_retry_queues(group):
            await self._restore_discard_route()
        # Before binding, so that an exchange which appears meanwhile is not left unbound.
        missing = await self._inspector.missing_exchanges(group)
        problems = await self._bindings.check(group, topics, repair=repair)
        if missing and repair:
            raise foreign_missing("exchange", missing[0])
        if missing:
            return [
                Problem(problem=f"the exchange {name!r} does not exist", fix=ASK_OWNER)
                for name in missing
            ]
        return [*problems, *await self._inspector.weaknesses(group, topics)]

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return the exchanges, queues and bindings that these groups and their topics need."""
        return [each.part for each in declarations(self._names, groups) if not each.temporary]

    async def inspect_topology(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> Sequence[TopologyPart]:
        """Return the parts of `topology` with their state, and the unused bindings."""
        return await self._inspector.parts(groups, other_topics)

    async def remove_unused(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> None:
        """Remove the bindings that `inspect_topology` reports as unused."""
        for group, topics in groups.items():
            unused = await self._bindings.unused(group, topics, other_topics)
            await self._bindings.remove(group, unused)

    async def moves(self, groups: Mapping[str, Sequence[str]]) -> Sequence[Move]:
        """Return the existing groups that `apply_topology` would move to our `partitions`."""
        return [
            Move(group, old[0].partitions, self._names.partitions)
            for group in groups
            if (old := await self._layouts.others(group))
        ]

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create the missing exchanges, queues and bindings.

        A group that has another number of partitions is moved. Raises SettingsError if that group
        has unfinished messages or running consumers, or if a part exists with different settings.
        """
        await self._apply(groups, move=True)

    def know(self, groups: Iterable[str]) -> None:
        """Include these groups in listings if they have queues, since AMQP cannot list queues."""
        self._groups.update(filter(self._names.allows, groups))

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the queue status of each known group, with all its topics counted together.

        `out` counts only this object's deliveries, because AMQP does not report those of other
        processes. The delay queues are shared by all groups, so `delayed` is 0 if they are empty
        and None otherwise.
        """
        found = []
        retrying = set(filter(self._names.has_retry_queues, self._groups))
        only_foreign = bool(self._groups) and not retrying
        has_delayed = not only_foreign and await self._admin.has_delayed()
        for group in sorted(self._groups):
            if (status := await self._admin.status(group)) is not None:
                # Count last, so that messages delivered during the query are included.
                out = sum(one.unacknowledged for one in self._subscriptions if one.group == group)
                delayed = None if has_delayed and group in retrying else 0
                found.append(replace(status, out=out, delayed=delayed))
        return found

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Return the dead letters of one group, or of all known groups, oldest first."""
        groups = [group] if group is not None else sorted(self._groups)
        found = [
            letter for each in groups for letter in await self._admin.dead_letters(each, limit)
        ]
        return oldest_first(found, limit)

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Append dead letters to their group's queue with attempts reset; return how many."""
        return await self._admin.replay(group, positions, limit)

    def replay_order_risk(self, group: str) -> str | None:
        """Return why the group's last replay may have reordered messages, if it may have."""
        return self._admin.order_risks.get(group)

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters permanently; return how many."""
        return await self._admin.discard(group, positions, limit)

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Delete a group's queues, or only the bindings and dead letters of these topics.

        Returns the number of deleted messages. Messages that wait for a retry are lost with the
        queue and are not counted. With `topics`, queued messages remain, because AMQP cannot pick
        messages out of a queue that has a single active consumer. A queue that the group's source
        names is left as it is.
        """
        if topics is None:
            self._groups.discard(group)
            await self._restore_discard_route()
        await self._bindings.unmark(group, topics)
        return await self._admin.drop(group, topics)

    async def prepare_group(self, topics: Sequence[str], *, group: str) -> None:
        """Declare the group's queue and bindings, if the option `declare` is set.

        Unlike a short subscription, this requeues nothing.
        """
        if self._declare:
            await self._apply({group: topics}, move=False)

    async def _restore_discard_route(self) -> None:
        """Declare the route, if permitted: an older topology or a restarted server lacks it."""
        connection = await self._connect()
        wanted = list(discard_route(self._names, connection.version))
        if wanted and await exchange_exists(connection, self._names.delayed):
            with suppress(BrokerUnavailable, SettingsError):
                await apply(connection, wanted)

    async def _apply(self, groups: Mapping[str, Sequence[str]], *, move: bool) -> None:
        connection = await self._connect()
        wanted = declarations(self._names, groups, version=connection.version)
        moves = {group: old for group in groups if (old := await self._layouts.others(group))}
        for group, old in moves.items():
            if not move:
                raise _mismatch(self._layouts.problem(group, old[0]))
            await self._layouts.require_finished(group, old)
        for group in moves:
            await self._layouts.begin_move(group)
        async with self._bindings.repairs_suspended(groups if move else ()):
            await apply(connection, [each for each in wanted if not each.last])
        for group, old in moves.items():
            await self._layouts.finish_move(group, old, groups[group])
        await apply(connection, [each for each in wanted if each.last])
        for group, topics in groups.items():
            await self._bindings.mark(group, topics)

    @asynccontextmanager
    async def _subscribe(
        self, topics: Sequence[str], group: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        connection = await self._connect()
        await self.prepare_group(topics, group=group)
        if (stream := await self._inspector.stream_problem(group)) is not None:
            raise _mismatch(stream)
        kind = ForeignSubscription if self._names.has_foreign_queue(group) else Subscription
        subscription = (
            kind(self._names, group, self._copy, self._prefetch_record(group, 0))
            if self._names.partitions is None
            else PartitionedSubscription(
                self._names,
                group,
                self._copy,
                self._publishing(),
                self._unseen.setdefault(group, {}),
                prefetch_record=partial(self._prefetch_record, group),
            )
        )
        limit = subscription.limit = await self._inspector.queue_limit(group)
        may_be_quorum = await self._inspector.may_be_quorum(group)
        subscription.is_counted = limit.is_counted if limit else may_be_quorum
        self._groups.add(group)
        self._subscriptions.add(subscription)
        try:
            try:
                await subscription.start(connection, prefetch)
            except TopologyMissing as error:
                if (mismatch := await self._layouts.mismatch(group)) is not None:
                    raise _mismatch(mismatch) from error
                raise
            yield subscription
        finally:
            self._subscriptions.discard(subscription)
            await subscription.leave()

    async def _copy(self, exchange: str, key: str, copy: Copy) -> None:
        """Publish a copy and wait for its confirm. Raises BrokerUnavailable."""
        async with respond_within(self.place, self._options.failover_seconds) as until:
            channel = await self._publishing().confirms(copies=True)
        frame_max = channel.connection.frame_max
        packed = encode_copy(
            copy, exchange=exchange, routing_key=key, channel=channel.number, frame_max=frame_max
        )
        if packed is None:
            raise OversizedError(
                f"its headers do not fit into a frame of {frame_max} bytes (frame_max)"
            )
        [refusal] = await channel.publish([packed], until=until)
        if isinstance(refusal, RefusedForGood):
            raise OversizedError(refusal.reason) from refusal
        if refusal is not None:
            raise BrokerUnavailable(
                f"the copy could not be stored in {exchange or key}: {refusal.reason}"
            ) from refusal

    async def _prepare(self, client: PublishingClient) -> None:
        """Declare the exchange once per connection, if the option `declare` is set."""
        if self._declare and (connection := await client.connection()) is not self._prepared:
            await apply(connection, declarations(self._names, {}))
            self._prepared = connection

    def _publishing(self) -> PublishingClient:
        return opened(self._publishing_client)

    async def _connect(self) -> Connection:
        return await opened(self._consuming_client).connection()

    @property
    def _needs_exchange(self) -> bool:
        """False for a service that may only use the queues and exchanges of others."""
        if self._has_destinations:
            return False
        return self._has_published or self._names.needs_exchange(self._names.sources)


def _mismatch(found: Problem) -> TopologyMissing:
    return TopologyMissing(f"{found.problem}; {found.fix}")
