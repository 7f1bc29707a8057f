"""Locate, create and open a shop's files, databases and broker."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from datetime import timedelta
from functools import partial
from pathlib import Path

from postroom.errors import BrokerUnavailable, StoreUnavailable
from postroom.lab.async_helpers import Line, connected
from postroom.lab.brokers import shop_broker
from postroom.lab.brokers.base import ShopBroker
from postroom.lab.databases.base import Database, Rows, Till
from postroom.lab.databases.sqlite import SqliteDatabase
from postroom.lab.errors import Unusable
from postroom.lab.shop import CONSUMERS, open_effects, open_shop

_SETUP_TIMEOUT, _PAUSE = 60.0, 0.1


class Places:
    """The folder, databases and broker of one shop.

    The databases are SQLite files, or schemas in the PostgreSQL database at `address`. The broker
    is the embedded one, or the server at `broker_address`.
    """

    def __init__(
        self, root: Path, address: str = "", schema: str = "", broker_address: str = ""
    ) -> None:
        """`schema` is the prefix of the schema names."""
        self.root = root
        self.address = address
        self.schema = schema
        self.broker_address = broker_address
        self.consumers: tuple[str, ...] = CONSUMERS
        """The consumer names. If empty, arrivals at the broker are verified instead."""
        self._databases: dict[str, Database] = {}
        self._broker: ShopBroker | None = None
        self._line = Line()

    @property
    def shop(self) -> Database:
        """The order services' database: customers, orders and the outbox."""
        return self.database("shop")

    def till(self, number: int = 0) -> Till:
        """Return a connection for writing orders, whose messages go to the broker's topic."""
        return self.shop.till(number, topic=self.broker.topic)

    def effects(self, consumer: str) -> Database:
        """Return the database of one consumer: effects and inbox."""
        return self.database(consumer)

    @property
    def broker(self) -> ShopBroker:
        """The broker."""
        if self._broker is None:
            self._broker = shop_broker(self.broker_address, self.broker_file)
        return self._broker

    @property
    def broker_file(self) -> Path:
        """The embedded broker's file, in its own folder so that a scenario can move it."""
        return self.root / "broker" / "broker.db"

    @property
    def journals(self) -> Path:
        """The folder with one journal per process."""
        return self.root / "journals"

    @property
    def faults(self) -> Path:
        """The file of active broker faults, read by `FaultyBroker`."""
        return self.root / "faults.json"

    def file(self, name: str) -> Path:
        """Return the path of an SQLite database."""
        return self.broker_file if name == "broker" else self.root / f"{name}.db"

    def database(self, name: str) -> Database:
        """Return a database by name: `shop`, a consumer's name, or `broker` if embedded."""
        if name not in self._databases:
            self._databases[name] = self._open(name)
        return self._databases[name]

    def create(self) -> None:
        """Create the folders."""
        self.journals.mkdir(parents=True, exist_ok=True)
        self.broker_file.parent.mkdir(exist_ok=True)

    def move(self, address: str) -> None:
        """Use another URL for the databases from now on."""
        self.address = address
        for name in [name for name in self._databases if name != "broker"]:
            self._databases.pop(name).close()

    def remove(self) -> None:
        """Drop the PostgreSQL schemas, if any; the folder is kept."""
        for name in ("shop", *self.consumers):
            self.database(name).remove()

    def close(self) -> None:
        """Disconnect from the databases."""
        for database in self._databases.values():
            database.close()
        if self._broker is not None:
            self._broker.close()
        self._line.close()

    def _open(self, name: str) -> Database:
        if not self.address or name == "broker":
            return SqliteDatabase(self.file(name))
        from postroom.lab.databases.postgresql import PostgresqlDatabase  # noqa: PLC0415 - an extra

        schema = f"{self.schema}_{name}"
        return PostgresqlDatabase(self.address, schema, name=name, line=self._line)


async def prepare(places: Places, customers: int) -> None:
    """Create all tables and the broker topology, and start recording arrivals at the broker."""
    databases = [places.shop, *(places.effects(consumer) for consumer in places.consumers)]
    for database in databases:
        await _retry(partial(_migrate, database))
    open_shop(places.shop, customers)
    for consumer in places.consumers:
        open_effects(places.effects(consumer))
    await furnish(places)


async def furnish(places: Places) -> None:
    """Create the broker topology, with retries because the server may have just started."""
    await _retry(partial(places.broker.create, places.consumers))


async def _migrate(database: Database) -> None:
    async with connected(database.store(patience=timedelta(seconds=10))) as store:
        await store.migrate()


async def _retry(setup: Callable[[], Awaitable[None]]) -> None:
    """Repeat a setup step that timed out: other scenarios' reads may block the event loop."""
    until = time.monotonic() + _SETUP_TIMEOUT
    while True:
        try:
            return await setup()
        except (BrokerUnavailable, StoreUnavailable, Unusable, OSError):
            if time.monotonic() > until:
                raise
        await asyncio.sleep(_PAUSE)


def run_sql(address: str, sql: str, *values: object) -> Rows:
    """Run a statement in the PostgreSQL database at `address`. Raises Unusable."""
    with closing(Places(Path(), address, "none")) as places:
        return places.shop.read(sql, *values)
