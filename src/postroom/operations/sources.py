"""`Sources`: the databases and brokers of one call, of which some may be down."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Self

from postroom._internal.arguments import check_arguments
from postroom._internal.redact import redacted
from postroom._internal.user_input import suggestion
from postroom.app import Postroom
from postroom.app.wiring import resources_of, runner_of
from postroom.broker import HasDeadLetters, QueueStatus, with_defaults
from postroom.checks.finding import CONSUMER_PATH
from postroom.checks.published import Verifier
from postroom.consumer import Consumer
from postroom.consumer.derived import introduce_consumer
from postroom.desk.desk import Desk
from postroom.errors import (
    BrokerError,
    ConsumerNotFound,
    InvalidOperation,
    ListingUnavailable,
    StoreError,
)
from postroom.message import State
from postroom.operations.groups import consumer_of_group, introduce, own_queues
from postroom.operations.notices import Notice, broker_title, has_outage
from postroom.operations.selection import known_consumers
from postroom.store import Query, Store, inbox_route
from postroom.store.consumers import ConsumerRecord

_OTHER_DATABASE = "if the consumer has its own database, set POSTROOM_STORE to that"


@dataclass(slots=True, eq=False)
class Database:
    """One database, which several consumers may share."""

    store: Store
    owner: str | None = None
    """The first consumer that uses it; None for the configured database."""
    down: bool = False

    @property
    def title(self) -> str:
        """Its name in a sentence."""
        return "the database" if self.owner is None else f"the database of {self.owner}"

    @property
    def url(self) -> str | None:
        """The URL without passwords, if it has one."""
        return self.store.url and redacted(self.store.url)

    def is_reached_by(self, store: Store) -> bool:
        """Two URLs may still lead to one database, so results must drop duplicates too."""
        return store is self.store or (self.url is not None and self.url == Database(store).url)


class Sources:
    """Only a failure of the configured database is raised; any other adds to `warnings`."""

    def __init__(
        self,
        postroom: Postroom,
        consumers: Sequence[Consumer] = (),
        *,
        passive: bool = False,
        groups: Callable[[str], bool] | None = None,
    ) -> None:
        """Assign the consumers to their databases; `groups` tells which groups to read."""
        check_arguments(Sources.__init__, InvalidOperation, consumers=consumers)
        consumers = consumers or postroom.consumers
        self.postroom = postroom
        self.consumers = [consumer.within(postroom.routes) for consumer in consumers]
        self.passive = passive
        """Whether a query must not write, not even to take and return a dead letter."""
        self._is_own = groups or bool
        self.main = Database(postroom.store)
        self.databases = [self.main]
        self.homes: dict[str, Database] = {}
        """The database of each given consumer."""
        self.discovered: dict[str, Database] = {}
        """The database of each other consumer that a status found only outside `main`."""
        self.records: Sequence[ConsumerRecord] = ()
        """Those that a status has read."""
        self.warnings: list[Notice] = []
        self.unlisted: dict[str, str] = {}
        """The driver of each broker whose queues cannot be listed."""
        for consumer in consumers:
            store = consumer.store
            home = next((known for known in self.databases if known.is_reached_by(store)), None)
            if home is None:
                self.databases.append(home := Database(store, consumer.name))
            self.homes[consumer.name] = home

    def receiver(self, broker: str, group: str) -> Consumer | None:
        """Return the given consumer that has this group in this broker."""
        own = (named for named in self.consumers if (named.broker, named.group) == (broker, group))
        return next(own, None)

    async def open(self) -> Self:
        """Open the consumers' stores, and tell the brokers about their groups."""
        for database in self.databases[1:]:
            with self.tolerating(database):
                await resources_of(self.postroom).open_store(database.store, wait=False)
            if self.postroom.name is not None:
                text = f"{database.title} is included whole, with the messages of every outbox"
                self.warn("shared_inbox", text)
        introduce(self.postroom, (consumer.name for consumer in self.consumers))
        for consumer in self.consumers:
            introduce_consumer(consumer, self.postroom.brokers.get(consumer.broker or ""))
        return self

    def warn(self, code: str, message: str) -> None:
        """Report a risk or missing data."""
        self.warnings.append(Notice(code=code, message=message))

    def note(self, code: str, message: str) -> None:
        """Explain the result."""
        self.warnings.append(Notice(code=code, message=message, level="note"))

    @property
    def notices(self) -> tuple[Notice, ...]:
        """The warnings, each once."""
        return tuple(dict.fromkeys(self.warnings))

    @property
    def incomplete(self) -> bool:
        """Whether a database or broker was left out, because it is down."""
        return has_outage(self.warnings)

    @contextmanager
    def tolerating(self, server: Database | str) -> Iterator[None]:
        """End the block with a warning if this database, or the broker of this name, fails."""
        try:
            yield
        except BrokerError as error:
            if not isinstance(server, str):
                raise
            text = f"{broker_title(server)} is unreachable, so its dead letters are left out"
            self.warn("broker_unreachable", f"{text}: {error.reason}")
        except StoreError as error:
            if isinstance(server, str) or server is self.main:
                raise
            server.down = True
            message = f"{server.title} cannot be used, so it is left out: {error.reason}"
            self.warn("store_unreachable", message)

    def inbox(self, consumer: str | None) -> Database:
        """Return the database with this consumer's inbox; the configured one by default."""
        return self.homes.get(consumer or "") or self.discovered.get(consumer or "", self.main)

    @property
    def application(self) -> Sequence[Consumer]:
        """All consumers of the user's application, also those that were not selected."""
        return runner_of(self.postroom).application or self.postroom.consumers

    def consumer_option(self, consumer: str) -> tuple[str, ...]:
        """Return the arguments that a suggested command needs to find this consumer's inbox."""
        is_found = self.inbox(consumer) is self.main or consumer in self.discovered
        return () if is_found else ("--consumer", CONSUMER_PATH)

    def desk(self, database: Database, actor: str) -> Desk:
        """Return a desk that records its changes of this database under `actor`."""
        return Desk(database.store, actor=actor, observers=self.postroom.observers)

    async def verified(self, database: Database, actor: str) -> Store:
        """Look for the rows of external routes in Kafka, and return the store to delete from."""
        app = self.postroom
        # The connector of another database may write to another cluster.
        brokers = app.brokers if database is self.main else {}
        verifier = Verifier(database.store, app.routes, brokers, app.name)
        store, findings = await verifier.before_prune(actor)
        for finding in findings:
            self.warn("not_verified", finding.sentence())
        return store

    async def each[T](self, read: Callable[[Database], Awaitable[T]]) -> dict[Database, T]:
        """Read every database that is up."""
        results = {}
        for database in self.databases:
            if not database.down:
                with self.tolerating(database):
                    results[database] = await read(database)
        return results

    async def optional[T](
        self, what: str, read: Callable[[Store], Awaitable[Sequence[T]]]
    ) -> list[tuple[Database, T]]:
        """Read something that an answer can do without; any error becomes a warning."""
        results: list[tuple[Database, T]] = []
        for database in (database for database in self.databases if not database.down):
            try:
                results += [(database, item) for item in await read(database.store)]
            except StoreError as error:
                message = f"{what} in {database.title} could not be read: {error.reason}"
                self.warn("not_readable", message)
        return results

    async def inboxes(self) -> dict[str, Database]:
        """Return the database of each consumer that was given, or that has left a record."""
        stats = await self.each(lambda database: database.store.quick_stats())
        known = {name: home for home in reversed(stats) for name in known_consumers(stats[home])}
        return known | self.homes

    async def queues(
        self, consumers: Iterable[str] | None = None, *, broker: str | None = None
    ) -> dict[str, list[QueueStatus]]:
        """Return this outbox's subscribed queues, by each broker that can list them.

        Some brokers find only the groups of `consumers`, by default those of all `inboxes`.
        """
        postroom, queues = self.postroom, {}
        if any(with_defaults(driver).needs_group_names for driver in postroom.brokers.values()):
            introduce(postroom, await self.inboxes() if consumers is None else consumers)
        for name in postroom.brokers if broker is None else [broker]:
            if not isinstance(driver := postroom.brokers[name], HasDeadLetters):
                text = f"queues and dead letters in {driver.name} are not listed; use its own tools"
                self.note("broker_not_listed", text)
                self.unlisted[name] = driver.name
                continue
            with self.tolerating(name):
                try:
                    listed = own_queues(postroom, await driver.queues())
                    queues[name] = [
                        queue for queue in listed if queue.group and self._is_own(queue.group)
                    ]
                except ListingUnavailable as error:
                    text = f"{broker_title(name)}: its queues and dead letters are not listed"
                    self.note("broker_not_listed", f"{text}: {error.reason}")
                    self.unlisted[name] = driver.name
        return queues

    def group_names(self, queues: Mapping[str, Sequence[QueueStatus]]) -> set[str]:
        """Return the groups of these queues, and the names of their consumers."""
        groups = {queue.group for listed in queues.values() for queue in listed}
        return groups | {consumer_of_group(self.postroom.name, group) for group in groups}

    async def consumer_names(self) -> set[str]:
        """Return the given consumers, and those with an inbox or with a group in a broker."""
        names = {*await self.inboxes(), *(consumer.name for consumer in self.consumers)}
        return names | self.group_names(await self.queues(names))

    async def require_consumer(
        self, consumer: str | None, groups: Collection[str] | None = None
    ) -> None:
        """Raise ConsumerNotFound unless it was given, or is in the database or among `groups`."""
        if consumer is None or consumer in self.homes:
            return
        store, rows = self.main.store, Query(route=inbox_route(consumer))
        if await store.find(replace(rows, states=(State.DEAD,)), limit=1):
            return
        known = known_consumers(await self.main.store.quick_stats())
        # Last, because it may read all sent rows.
        if consumer in known or await store.find(rows, limit=1):
            return
        url = redacted(self.postroom.settings.store)
        if consumer in (groups or ()):
            message = f"{url} has no inbox of {consumer}; {_OTHER_DATABASE}"
            self.note("inbox_not_found", message)
            return
        names = {*known, *self.homes, *(groups or ())}
        searched = f"{url} has no" if groups is None else f"neither {url} nor a broker has a"
        raise ConsumerNotFound(
            f"{searched} consumer {consumer!r}",
            fix=f"{_OTHER_DATABASE}; {suggestion(consumer, names)}" if names else _OTHER_DATABASE,
        )


def require_consumers(consumers: Sequence[object], operation: str) -> None:
    """Refuse a check that would pass only because it has nothing to check."""
    if not consumers:
        raise InvalidOperation(
            f"{operation} needs the consumers, for their handlers and databases",
            fix="add each as MODULE:CONSUMER, such as billing:consumer, unless the producer's "
            "application defines it",
        )


def warn_of_sensitive(sources: Sources, consumers: Iterable[Consumer], *, verb: str) -> None:
    """Name the sensitive types that these consumers handle; their deleted rows cannot tell."""
    names = sorted({name for consumer in consumers for name in consumer.handlers.sensitive_types()})
    if names:
        text = (
            f"sensitive messages are deleted once they are done, and cannot be {verb}: "
            + ", ".join(names)
        )
        sources.warn("not_kept", text)
