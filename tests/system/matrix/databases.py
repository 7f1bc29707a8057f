"""The databases of the matrix, each with an outage that only its consumer notices."""

import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import urlsplit

from postroom.lab.servers.proxy import Proxy
from postroom.stores.mysql import MysqlStore
from postroom.stores.rows import text_of
from postroom.stores.sqlite import SqliteStore
from tests.stores.mysql.fixtures import script
from tests.support import mysql
from tests.support.postgresql import Sandbox, sandbox
from tests.support.servers import Server


class Database(Protocol):
    """Where a consumer has its effects and its inbox."""

    def told(self) -> dict[str, Any]:
        """Return what a brief says of it."""
        ...

    def query(self, sql: str) -> list[Any]:
        """Ask on a connection of its own."""
        ...

    def weak(self) -> AbstractContextManager[Weak]:
        """Give it with an outage to come."""
        ...


class Weak(Protocol):
    """A database that can be taken away from its consumer."""

    @property
    def told(self) -> dict[str, Any]:
        """What a brief says of it."""
        ...

    def lose(self) -> None:
        """Begin the outage."""
        ...

    def restore(self) -> None:
        """End it."""
        ...


@dataclass(frozen=True, slots=True)
class File:
    """A database of SQLite."""

    path: Path

    def told(self) -> dict[str, Any]:
        """Return its path."""
        return {"database": str(self.path)}

    def query(self, sql: str) -> list[Any]:
        """Ask on a connection of its own."""
        with closing(sqlite3.connect(self.path)) as connection:
            return connection.execute(sql).fetchall()

    @contextmanager
    def weak(self) -> Iterator[Weak]:
        """Give it with a lock to come, for which the consumer does not wait long."""
        with closing(sqlite3.connect(self.path, isolation_level=None)) as locker:
            yield Locked({**self.told(), "patience": 0.2}, locker)


@dataclass(frozen=True, slots=True)
class Locked:
    """A file whose write lock somebody else takes."""

    told: dict[str, Any]
    locker: sqlite3.Connection

    def lose(self) -> None:
        """Take it."""
        self.locker.execute("begin immediate")

    def restore(self) -> None:
        """Let go of it."""
        self.locker.execute("rollback")


@dataclass(frozen=True, slots=True)
class Schema:
    """A schema in PostgreSQL."""

    place: Sandbox

    def told(self) -> dict[str, Any]:
        """Return its address."""
        return {"database": self.place.url, "schema": self.place.schema}

    def query(self, sql: str) -> list[Any]:
        """Ask on a connection of its own."""
        return self.place.query(sql)

    def weak(self) -> AbstractContextManager[Weak]:
        """Give it behind a proxy that can refuse connections."""
        return _proxied(self.told(), 5432)


@dataclass(frozen=True, slots=True)
class Mysql:
    """A database in MySQL or MariaDB."""

    url: str

    def told(self):
        return {"database": self.url}

    def query(self, sql):
        rows = mysql.query(self.url, sql)
        return [tuple(map(text_of, row)) for row in rows]

    def weak(self):
        return _proxied(self.told(), 3306)


@contextmanager
def _proxied(told, default_port):
    parts = urlsplit(told["database"])
    login, at, _ = parts.netloc.rpartition("@")
    with Proxy(parts.hostname or "", parts.port or default_port) as proxy:
        behind = parts._replace(netloc=f"{login}{at}127.0.0.1:{proxy.port}")
        yield Cut({**told, "database": behind.geturl()}, proxy)


@dataclass(frozen=True, slots=True)
class Cut:
    """A server whose connections are reset, and refused."""

    told: dict[str, Any]
    proxy: Proxy

    def lose(self) -> None:
        """Cut the wire."""
        self.proxy.refuse()

    def restore(self) -> None:
        """Let connections pass again."""
        self.proxy.restore()


@contextmanager
def database(server: Server | None, path: Path) -> Iterator[Database]:
    """Give a database on the server, or in a file where there is none."""
    table = "create table effect (place serial primary key, id text, attempt int, amount int)"
    if server is not None and not server.name.startswith("postgresql"):
        with mysql.database(server.url) as url:
            script(url, MysqlStore(url).schema() + table)
            yield Mysql(url)
        return
    if server is not None:
        with sandbox(server.url, table) as place:
            yield Schema(place)
        return
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(SqliteStore(path).schema())
        connection.execute(
            "create table effect (place integer primary key autoincrement, id, attempt, amount)"
        )
    yield File(path)
