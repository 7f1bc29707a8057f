"""Locate and open a shop's files, databases and broker."""

from pathlib import Path

from postroom.lab.async_helpers import Line
from postroom.lab.brokers import shop_broker
from postroom.lab.brokers.base import ShopBroker
from postroom.lab.databases.base import Database, Till
from postroom.lab.databases.sqlite import SqliteDatabase
from postroom.lab.shop import CONSUMERS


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
            database = self.database(name)
            database.remove()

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
