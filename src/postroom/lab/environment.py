"""Locate, create and open a shop's files, databases and broker."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from datetime import timedelta
from functools import partial
from pathlib import Path

from postroom.errors import BrokerUnavailable, StoreUnavailable
from postroom.lab.async_helpers import LoopThread, connected
from postroom.lab.brokers import shop_broker
from postroom.lab.brokers.base import ShopBroker
from postroom.lab.databases.base import Database, Rows, ShopConnection
from postroom.lab.databases.sqlite import SqliteDatabase
from postroom.lab.databases.urls import MYSQL_FLAVOURS, store_of
from postroom.lab.errors import Unavailable
from postroom.lab.shop import CONSUMERS, create_effect_tables, create_shop_tables

_SETUP_TIMEOUT, _PAUSE = 60.0, 0.1


class Environment:
    """The folder, databases and broker of one shop.

    The databases are SQLite files, or schemas at `database_url`; on MySQL a schema is a database.
    The broker is the embedded one, or the server at `broker_url`.
    """

    def __init__(
        self,
        root: Path,
        database_url: str = "",
        schema: str = "",
        broker_url: str = "",
        on_sqlite: Sequence[str] = (),
    ) -> None:
        """`schema` is the prefix of the schema names."""
        self.root = root
        self.database_url = database_url
        self.schema = schema
        self.broker_url = broker_url
        self.on_sqlite = on_sqlite
        """The databases that are SQLite files in any case, and so outlast the server."""
        self.consumers: tuple[str, ...] = CONSUMERS
        """The consumer names. If empty, arrivals at the broker are verified instead."""
        self._databases: dict[str, Database] = {}
        self._broker: ShopBroker | None = None
        self._loop_thread = LoopThread()

    @property
    def shop(self) -> Database:
        """The order services' database: customers, orders and the outbox."""
        return self.database("shop")

    @property
    def on_mysql(self) -> bool:
        """Whether the databases are on MySQL or MariaDB."""
        return store_of(self.database_url) in MYSQL_FLAVOURS

    def connect(self, number: int = 0) -> ShopConnection:
        """Return a connection for writing orders, whose messages go to the broker's topic."""
        return self.shop.connect(number, topic=self.broker.topic)

    def effects(self, consumer: str) -> Database:
        """Return the database of one consumer: effects and inbox."""
        return self.database(consumer)

    @property
    def broker(self) -> ShopBroker:
        """The broker."""
        if self._broker is None:
            self._broker = shop_broker(self.broker_url, self.broker_file)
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

    def switch_database(self, database_url: str) -> None:
        """Use another URL for the databases from now on."""
        self.database_url = database_url
        for name in [name for name in self._databases if name != "broker"]:
            self._databases.pop(name).close()

    def remove(self) -> None:
        """Drop the schemas, if any; the folder is kept."""
        for name in ("shop", *self.consumers):
            self.database(name).remove()

    def close(self) -> None:
        """Disconnect from the databases."""
        for database in self._databases.values():
            database.close()
        if self._broker is not None:
            self._broker.close()
        self._loop_thread.close()

    def _open(self, name: str) -> Database:
        if not self.database_url or name in {"broker", *self.on_sqlite}:
            return SqliteDatabase(self.file(name))
        schema = self.schema and f"{self.schema}_{name}"
        if self.on_mysql:
            from postroom.lab.databases.mysql import MysqlDatabase  # noqa: PLC0415 - an extra

            return MysqlDatabase(
                self.database_url, schema, name=name, loop_thread=self._loop_thread
            )
        from postroom.lab.databases.postgresql import PostgresqlDatabase  # noqa: PLC0415 - an extra

        return PostgresqlDatabase(
            self.database_url, schema, name=name, loop_thread=self._loop_thread
        )


async def create_tables(env: Environment, customers: int) -> None:
    """Create Postroom's tables and the shop's."""
    databases = [env.shop, *(env.effects(consumer) for consumer in env.consumers)]
    for database in databases:
        if env.on_mysql:
            run_sql(env.database_url, f"CREATE DATABASE {env.schema}_{database.name}")
        await _retry(partial(_migrate, database))
    create_shop_tables(env.shop, customers)
    for consumer in env.consumers:
        create_effect_tables(env.effects(consumer))


async def create_topology(env: Environment) -> None:
    """Create the broker topology, with retries because the server may have just started."""
    await _retry(partial(env.broker.create, env.consumers))


async def _migrate(database: Database) -> None:
    async with connected(database.store(timeout=timedelta(seconds=10))) as store:
        await store.migrate()


async def _retry(setup: Callable[[], Awaitable[None]]) -> None:
    """Repeat a setup step that timed out: other scenarios' reads may block the event loop."""
    deadline = time.monotonic() + _SETUP_TIMEOUT
    while True:
        try:
            return await setup()
        except BrokerUnavailable, StoreUnavailable, Unavailable, OSError:
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(_PAUSE)


def run_sql(database_url: str, sql: str, *values: object) -> Rows:
    """Run a statement at `database_url`, outside any schema. Raises Unavailable."""
    with closing(Environment(Path(), database_url)) as env:
        return env.shop.read(sql, *values)
