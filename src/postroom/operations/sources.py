"""Query the configured database and the consumers' own ones, of which some may be down."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from postroom import doctor
from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import StoreError
from postroom.operations.notices import Notice
from postroom.store import Store

T = TypeVar("T")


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
        """The URL without passwords, if the driver tells it."""
        return _url_of(self.store)


@dataclass(slots=True)
class Databases:
    """The databases of one query, the configured one first."""

    all: list[Database]
    consumers: list[Consumer] = field(default_factory=list)
    """The given consumers, with the routes of the settings."""
    homes: dict[str, Database] = field(default_factory=dict)
    """The database of each of them."""
    warnings: list[Notice] = field(default_factory=list)

    async def each(self, read: Callable[[Database], Awaitable[T]]) -> dict[Database, T]:
        """Read every database that is up; only an error of the configured one is raised."""
        found = {}
        for database in self.all:
            try:
                if not database.down:
                    found[database] = await read(database)
            except StoreError as error:
                if database.owner is None:
                    raise
                self.leave_out(database, error)
        return found

    async def optional(
        self, what: str, read: Callable[[Store], Awaitable[Sequence[T]]]
    ) -> list[tuple[Database, T]]:
        """Read something that an answer can do without; any error becomes a warning."""
        found: list[tuple[Database, T]] = []
        for database in (one for one in self.all if not one.down):
            try:
                found += [(database, one) for one in await read(database.store)]
            except StoreError as error:
                message = f"{what} in {database.title} could not be read: {error.reason}"
                self.warnings.append(Notice(code="not_readable", message=message))
        return found

    async def check_migrations(self) -> None:
        """Warn of each database that lacks optional migrations."""
        findings = await self.each(lambda one: doctor.unmigrated(one.title, one.store))
        for found in filter(None, findings.values()):
            message = f"{found.about}: {found.problem}; {found.fix}"
            self.warnings.append(Notice(code="migrations_pending", message=message))

    def leave_out(self, database: Database, error: StoreError) -> None:
        """Skip the database from now on, with a warning."""
        database.down = True
        message = f"{database.title} cannot be used, so it is left out: {error.reason}"
        self.warnings.append(Notice(code="store_unreachable", message=message))


async def open_databases(postroom: Postroom, consumers: Sequence[Consumer]) -> Databases:
    """Open the consumers' stores, and warn of those that are down."""
    databases = Databases([Database(postroom.store)])
    for consumer in consumers:
        databases.consumers.append(consumer.within(postroom.routes))
        store = consumer.store
        if not isinstance(store, Store):
            continue
        home = next((one for one in databases.all if _same(one.store, store)), None)
        if home is None:
            home = Database(store, consumer.name)
            databases.all.append(home)
            try:
                await postroom.prepare(consumer)
            except StoreError as error:
                databases.leave_out(home, error)
        databases.homes[consumer.name] = home
    return databases


def _same(one: Store, other: Store) -> bool:
    """Two URLs may still lead to one database, so results must drop duplicates too."""
    return one is other or (_url_of(one) is not None and _url_of(one) == _url_of(other))


def _url_of(store: Store) -> str | None:
    url = getattr(store, "url", None)
    return redacted(url) if isinstance(url, str) else None
