"""Implement the broker contract for Amazon SQS and SNS."""

import asyncio
import re
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from datetime import timedelta
from functools import partial

from postroom._internal.logs import get_logger
from postroom._internal.tasks import for_each
from postroom.broker import (
    ALL_TOPICS,
    BrokerFeatures,
    DeadLetter,
    Delivery,
    Destination,
    HasDeadLetters,
    HasTopology,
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
from postroom.brokers.destinations import destination_part, example_name, topics_by_name
from postroom.brokers.mapping import too_large
from postroom.brokers.sources import with_state
from postroom.brokers.sqs import dead_letters, fields, mapping
from postroom.brokers.sqs.catalog import Catalog, Known
from postroom.brokers.sqs.client import SOURCE_FIX, Client, Options
from postroom.brokers.sqs.diagnostics import (
    PERMISSION_FIX,
    TOPOLOGY_FIX,
    Diagnostics,
    missing_queue,
)
from postroom.brokers.sqs.filters import SentAttributes
from postroom.brokers.sqs.names import FIFO, Names, Source
from postroom.brokers.sqs.publisher import Publisher
from postroom.brokers.sqs.subscription import Subscription, sample
from postroom.brokers.sqs.topology import Builder, Layout
from postroom.brokers.sqs.url import check_queue, is_queue_address, parse
from postroom.brokers.tls import Tls
from postroom.diagnostics import Problem
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    InvalidOperation,
    ListingUnavailable,
    RefusedForGood,
    SettingsError,
)
from postroom.message import Message

_COUNT_LAG = timedelta(minutes=1)
"""AWS takes up to this long to update a count, and to apply a new SNS subscription."""
_RECHECK_AFTER = 300.0
_log = get_logger(__name__)


class SqsBroker(HasTopology, HasDeadLetters, UsesExisting):
    """Amazon SQS and SNS broker: topics are SNS topics or queues, and groups are queues.

    Resources are created only on request: by `postroom topology --apply`, `apply_topology` or the
    option `declare`.

    Example:
        broker = SqsBroker("sqs://eu-west-1", session=boto3.Session(profile_name="shop"))
    """

    name = "sqs"

    def __init__(  # noqa: PLR0913 - one parameter per URL option
        self,
        url: str,
        *,
        session: object = None,
        profile: str | None = None,
        endpoint: str | None = None,
        account: str | None = None,
        prefix: str = "",
        queues: Sequence[str] = (),
        fifo: bool = True,
        declare: bool = False,
        raw_delivery: bool = False,
        attributes: Sequence[str] = (),
        filters: Mapping[str, Mapping[str, object]] | None = None,
        visibility_timeout: timedelta = timedelta(seconds=30),
        wait_time: timedelta = timedelta(seconds=2),
        max_requests: int = 8,
        max_message_bytes: int | None = None,
        connect_timeout: timedelta = timedelta(seconds=10),
        cacertfile: str | None = None,
    ) -> None:
        """Configure the broker; it connects on first use.

        Credentials come from the URL, a boto3 `session`, a `profile`, or else the SDK's default
        chain. `queues` are the topics that are queues, or `["*"]` for all. `attributes` are headers
        that are also sent as message attributes. `raw_delivery` and `filters`, a filter policy for
        each group, apply to new subscriptions.

        Raises ValueError for an invalid URL or option.
        """
        address = parse(url, endpoint)
        check_positive(max_requests=max_requests, max_message_bytes=max_message_bytes)
        check_connect_timeout(connect_timeout)
        mapping.check_attributes(attributes)
        Tls(cacertfile=cacertfile).check_files()
        if sum(given is not None for given in (address.access_key, session, profile)) > 1:
            raise ValueError("give only one of: keys in the URL, session, profile")
        if session is not None and (
            not hasattr(session, "client") or type(session).__module__.startswith("aioboto")
        ):
            raise ValueError("session must be a boto3.Session")
        if account is not None and not re.fullmatch(r"[0-9]{12}", str(account)):
            raise ValueError("account must be an AWS account id of 12 digits")
        if cacertfile is not None and (endpoint or "").startswith("http://"):
            raise ValueError("the endpoint is reached without TLS: use https, or remove cacertfile")
        self.place = address.place
        self.namespace = f"{account or ''}/{prefix}".lstrip("/")
        self._options = Options(
            address=address,
            session=session,
            profile=profile,
            account=account,
            cacertfile=cacertfile,
            timeout=connect_timeout.total_seconds(),
            # On AWS, a poll that does not wait can miss messages.
            wait_time=_seconds("wait_time", wait_time, 0 if endpoint else 1, 20),
            visibility_timeout=_seconds("visibility_timeout", visibility_timeout, 1, 3600),
        )
        self._names = Names(prefix=prefix, queues=queues, fifo=fifo)
        self._layout = Layout(names=self._names, raw_delivery=raw_delivery, filters=filters or {})
        self._known = Known(self._names)
        self._attributes = SentAttributes(attributes, self._layout.filters.values())
        self._declare = declare
        self._max_requests = max_requests
        self._limit = max_message_bytes
        self._forks = ForkDetector()
        self._client: Client | None = None
        self._publisher: Publisher | None = None
        self._catalog: Catalog | None = None
        self._subscriptions: set[Subscription] = set()
        self._is_ordered: dict[str, bool] = {}
        """Whether each loaded consumer's group reads FIFO queues."""
        self._reported: dict[Source, list[Problem]] = {}

    def __repr__(self) -> str:
        """Return the region or endpoint, without credentials."""
        return f"{type(self).__name__}({self.place!r})"

    @property
    def features(self) -> BrokerFeatures:
        """The capabilities of this broker."""
        fifo = all(self._is_ordered.values()) if self._is_ordered else self._names.fifo
        return BrokerFeatures(
            durable=True,
            refusal_stops_key=True,
            ordered_by_key=fifo,
            spreads_keys=fifo,
            retry_holds_key=fifo,
            counts_attempts=False,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=True,
            max_message_bytes=self._limit,
            ordered_across_topics=False,
            read_only_ping=True,
            retention_is_ttl=True,
            unbinding_keeps_messages=True,
            count_lag=_COUNT_LAG,
        )

    async def open(self) -> None:
        """Prepare for use; connections are opened on demand."""
        if self._forks.forked(self):
            self._client, self._subscriptions = None, set()
        if self._client is None:
            self._client = Client(self._options)
            self._publisher = Publisher(self._client, self._names, self._encode, self._max_requests)
            self._catalog = Catalog(self._client, self._known)

    async def close(self) -> None:
        """Release unsettled messages, and disconnect."""
        client, self._client, self._publisher, self._catalog = self._client, None, None, None
        for subscription in self._subscriptions:
            subscription.fail(CLOSED)
        try:
            await asyncio.gather(*(subscription.leave() for subscription in self._subscriptions))
        finally:
            if client is not None:
                client.close()

    async def ping(self) -> None:
        """Check that the service accepts the credentials. Raises BrokerUnavailable."""
        await opened(self._publisher).ping()

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Send the messages in batches, and return one result for each."""
        return await self._publish(messages, timeout)

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Raise RefusedForGood for a broker field that SQS cannot carry."""
        fields.check(message)
        queue = destination.name_for(message.type, message.topic) if destination else None
        self._encode(message, queue)

    def add_destination(self, destination: Destination) -> None:
        """Note that a route publishes to an existing queue. Raises SettingsError."""
        destination.require_only("SQS", "queue")
        check_queue(example_name(destination), self._options.address.region, "`queue`")

    async def publish_to(
        self,
        destination: Destination,
        messages: Sequence[Message],
        *,
        timeout: timedelta,
        pipelined: bool,  # noqa: ARG002 - concurrent requests would reorder a key
    ) -> Sequence[BrokerError | None]:
        """Send to a named queue, to which `prefix`, `queues` and `fifo` do not apply."""
        return await self._publish(messages, timeout, destination)

    async def inspect_route(
        self, destination: Destination, topics: Mapping[str, str]
    ) -> Sequence[TopologyPart]:
        """Return the named queues of a route, with their state."""
        return await for_each(list(topics_by_name(destination, topics)), self._inspect_queue)

    async def _inspect_queue(self, queue: str) -> TopologyPart:
        part = destination_part("queue", queue)
        if not is_queue_address(queue):
            return with_state(part, exists=False)
        with suppress(ListingUnavailable):
            attributes = await opened(self._client).queue_attributes(queue)
            return with_state(part, exists=attributes is not None)
        return part

    async def _publish(
        self,
        messages: Sequence[Message],
        timeout: timedelta,
        destination: Destination | None = None,
    ) -> Sequence[BrokerError | None]:
        if self._publisher is None:
            return [BrokerUnavailable(NOT_OPEN)] * len(messages)
        return await self._publisher.publish(messages, publish_deadline(timeout), destination)

    def set_source(self, group: str, source: ConsumerSource, *, broker_retries: bool) -> None:
        """Let the group read an existing queue. Raises SettingsError."""
        source.require_only("SQS", "queue")
        if source.queue is None:
            self._names.foreign.pop(group, None)
            self._is_ordered[group] = self._names.fifo
            return
        if source.topics:
            raise SettingsError(
                "the owner of an SQS queue subscribes it to topics; leave out Source(topics=...)"
            )
        check_queue(source.queue, self._options.address.region)
        self._names.add_foreign(group, source.queue, needs_dead_queue=broker_retries)
        self._is_ordered[group] = self._names.foreign[group].fifo
        self._known.add((), group)

    def sampling_risk(self, group: str) -> str | None:  # noqa: ARG002 - the same for all
        """Return the side effects of receiving, because SQS cannot peek."""
        return (
            "SQS cannot peek, so the sampled messages are hidden from the running consumer for a "
            "moment, and each counts as received once more, which can make a redrive policy move "
            "it to a dead-letter queue"
        )

    async def sample(self, topics: Sequence[str], *, group: str, limit: int) -> Sequence[Sample]:
        """Receive the first messages of the group's queues, and release them."""
        samples: list[Sample] = []
        for source in self._plan({group: topics}):
            samples += await sample(opened(self._client), source, limit - len(samples))
        return samples

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Consume from the group's queues; without topics, from the queue that SNS has filled."""
        check_positive(prefetch=prefetch)
        sources = self._plan({group: topics}) or [self._names.source(group, ALL_TOPICS)]
        return self._subscribe(sources, prefetch)

    def topology(self, groups: Mapping[str, Sequence[str]]) -> Sequence[TopologyPart]:
        """Return the groups' resources, and those of the option `queues`. Raises ValueError."""
        return self._layout.parts(groups)

    async def apply_topology(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Create what is missing. Raises SettingsError if something contradicts the options."""
        await self._builder().apply(self._plan(groups), self._names.queues)

    async def inspect_topology(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> Sequence[TopologyPart]:
        """Return the parts of `topology` with their state, and the unused subscriptions."""
        builder, sources = self._builder(), self._plan(groups)
        parts = await for_each(self.topology(groups), partial(builder.inspect, sources=sources))
        unused = await builder.unused(sources, other_topics)
        return [*parts, *unused.values()]

    async def remove_unused(
        self, groups: Mapping[str, Sequence[str]], *, other_topics: Collection[str] = ()
    ) -> None:
        """Delete the unused subscriptions; their queued messages stay."""
        for arn in await self._builder().unused(self._plan(groups), other_topics):
            await opened(self._client).call("sns:Unsubscribe", SubscriptionArn=arn)

    def know(self, groups: Iterable[str]) -> None:
        """List the queues of these names, even if Postroom did not create them."""
        for group in groups:
            self._known.add((), group)

    def know_topics(self, topics: Iterable[str], *, group: str | None) -> None:
        """List and check these queues and topics, even if Postroom did not create them."""
        self._known.add(topics, group)

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the counts, which may lag by a minute. Raises ListingUnavailable."""
        return await opened(self._catalog).queues()

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Receive all dead letters, release them, and return the oldest."""
        sources = await opened(self._catalog).sources(group)
        return await dead_letters.read(opened(self._client), sources, limit)

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Send copies to the group's own queues, then delete the dead letters."""
        client, sources = opened(self._client), await opened(self._catalog).sources(group)
        return await dead_letters.remove(client, sources, positions, limit, replay=True)

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters."""
        client, sources = opened(self._client), await opened(self._catalog).sources(group)
        return await dead_letters.remove(client, sources, positions, limit, replay=False)

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Delete the group's subscriptions and, if no topics are named, the queue that they fill.

        A queue of the option `queues` is kept. Raises InvalidOperation for a foreign queue.
        """
        if foreign := self._names.foreign.get(group):
            raise InvalidOperation(
                f"the queue {foreign.queue} belongs to another application",
                fix="tell its owner that it is no longer read",
            )
        builder, sources = self._builder(), await opened(self._catalog).sources(group)
        count = sum(await for_each(sources, lambda source: builder.drop(source, topics)))
        known = self._known.groups.pop(group, set())
        if topics is not None:
            self._known.add(known.difference(topics), group)
        return count

    async def check_subscription(
        self, group: str, topics: Sequence[str], *, repair: bool
    ) -> Sequence[Problem]:
        """Check the group's queues and subscriptions; with `repair`, omit advice about our own."""
        try:
            sources = self._plan({group: topics})
            created = await self._builder().require_ownership(sources)
        except SettingsError as error:
            problem, _, fix = error.reason.rpartition(": ")
            return [] if repair else [Problem(problem=problem, fix=fix)]  # `subscribe` raises it
        if repair:
            checks = for_each(sources, partial(self._repair, created=created))
        else:
            checks = for_each(sources, self._diagnostics().check_source)
        return [problem for problems in await checks for problem in problems]

    async def diagnose(self) -> Sequence[Problem]:
        """Check the topics that are published to, and the queues of other groups."""
        return await self._diagnostics().diagnose()

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Return the longest retention, for which a duplicate can wait."""
        with suppress(ListingUnavailable):
            return await self._diagnostics().kept_for(topics)
        return None

    async def message_limit(self) -> int | None:
        """Return the lowest size limit of the known queues and topics, for a binary payload."""
        with suppress(ListingUnavailable):
            return await self._diagnostics().message_limit()
        return None

    async def _repair(self, source: Source, *, created: bool) -> list[Problem]:
        """Create what is missing, and return what still loses or reorders messages."""
        problems = before = await self._diagnostics().check_source(source)
        if source.foreign:  # `subscribe` reports a missing queue, and applies `declare`
            omitted = {SOURCE_FIX, TOPOLOGY_FIX} if self._declare else {SOURCE_FIX}
            return [item for item in problems if item.fix not in omitted]
        if (created or self._declare) and any(TOPOLOGY_FIX in item.fix for item in problems):
            with suppress(ListingUnavailable, SettingsError):
                await self._builder().apply([source], change_policy=self._declare)
            problems = await self._diagnostics().check_source(source)
        for item in before:
            if item.fix == PERMISSION_FIX:
                _log.warning("%s", item.problem)
            elif created and TOPOLOGY_FIX in item.fix and item not in problems:
                _log.warning(
                    "repaired: %s; `postroom reconcile` finds what was missed", item.problem
                )
        self._reported[source] = _serious(source, problems)
        return self._reported[source]

    async def _recheck(self, sources: Sequence[Source], subscription: Subscription) -> None:
        """End the subscription if its problems change, so that the next one reports them.

        A queue that SNS no longer delivers to would only look idle.
        """
        while True:
            await asyncio.sleep(_RECHECK_AFTER)
            for source in filter(self._reported.__contains__, sources):
                with suppress(BrokerUnavailable):
                    problems = await self._diagnostics().check_source(source)
                    if _serious(source, problems) != self._reported[source]:
                        subscription.fail(f"the setup of queue {source.queue} has changed")

    def _plan(self, groups: Mapping[str, Sequence[str]]) -> list[Source]:
        try:
            sources = self._layout.plan(groups)
        except ValueError as error:
            raise SettingsError(str(error)) from error
        for group, topics in groups.items():
            self._known.add(topics, group)
        return sources

    def _builder(self) -> Builder:
        topics = opened(self._publisher).topics
        return Builder(opened(self._client), opened(self._catalog), self._layout, topics.forget)

    def _diagnostics(self) -> Diagnostics:
        client, catalog = opened(self._client), opened(self._catalog)
        return Diagnostics(client, catalog, self._known, self._layout, self._attributes)

    @asynccontextmanager
    async def _subscribe(
        self, sources: Sequence[Source], prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        if self._declare:
            await self._builder().apply(sources)
        else:
            await self._builder().require_ownership(sources)
        subscription = Subscription(opened(self._client), prefetch)
        self._subscriptions.add(subscription)
        rechecking = asyncio.ensure_future(self._recheck(sources, subscription))
        try:
            await subscription.join(sources)
            yield subscription
        finally:
            rechecking.cancel()
            try:
                await subscription.leave()
            finally:
                self._subscriptions.discard(subscription)

    def _encode(self, message: Message, named_queue: str | None) -> mapping.Encoded:
        if self._limit is not None and len(message.payload) > self._limit:
            raise too_large(len(message.payload), self._limit)
        if named_queue is None:
            encoded = mapping.encode(
                message,
                fifo=self._names.fifo,
                attributes=self._attributes.headers,
                numbers=self._attributes.numbers,
                is_queue=self._names.is_queue(message.topic),
            )
        elif is_queue_address(named_queue):
            encoded = mapping.encode_named(message, fifo=named_queue.endswith(FIFO))
        else:
            raise RefusedForGood(f"{named_queue!r} cannot name an SQS queue; correct the route")
        if encoded.size > mapping.QUEUE_BYTES:
            raise RefusedForGood(
                f"it has {encoded.size} bytes with its headers and encoding, which is over the "
                f"limit of {mapping.QUEUE_BYTES} for {named_queue or message.topic}"
            )
        return encoded


def _serious(source: Source, problems: Iterable[Problem]) -> list[Problem]:
    """Omit advice, and a missing queue, which `subscribe` reports."""
    return [item for item in problems if not item.advisory and item != missing_queue(source.queue)]


def _seconds(name: str, value: timedelta, least: int, most: int) -> int:
    seconds = value.total_seconds()
    if not (seconds.is_integer() and least <= seconds <= most):
        raise ValueError(f"{name} must be a whole number of seconds from {least} to {most}")
    return int(seconds)
