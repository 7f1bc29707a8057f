"""A MySQL or MariaDB database for one measurement."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import asyncmy

from bench import fixtures
from bench.database import migrate
from bench.fake_brokers import NullBroker
from postroom.codecs import encode
from postroom.lab.databases.mysql_client import Hosts
from postroom.lane import lane_of
from postroom.relay import RelayBroker
from postroom.stores.mysql import MysqlStore

_FILL = """
insert into postroom_outbox (id, route, lane, `key`, version, type, topic, payload)
values (%s, %s, %s, %s, %s, %s, %s, %s)
"""
_CHUNK = 10_000


@dataclass(frozen=True, slots=True)
class MysqlDatabase:
    """A database on a server, and a folder for the files of the processes."""

    url: str
    schema: str
    directory: Path

    @property
    def address(self) -> Sequence[str]:
        """The store's name and location, for a child process."""
        return "mysql", self.url, self.schema

    def broker(self) -> AbstractAsyncContextManager[RelayBroker]:
        """Return a broker that takes no time."""
        return nullcontext(NullBroker())

    @asynccontextmanager
    async def transaction(self, connection: Any) -> AsyncIterator[None]:
        """Begin a transaction, and commit it after the block."""
        await connection.begin()
        yield
        await connection.commit()

    def store(self) -> MysqlStore:
        """Return a store for the database, not open."""
        return MysqlStore(self._database_url)

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Any]:
        """Yield an asyncmy connection in autocommit mode."""
        arguments = Hosts(self._database_url, init_command=None).arguments[0]
        connection = await asyncmy.connect(**arguments, allow_public_key_retrieval=True)
        try:
            yield connection
        finally:
            await connection.ensure_closed()

    async def sql(self, *statements: str) -> list[Any]:
        """Run the statements; return the rows of the last."""
        async with self.connected() as connection, connection.cursor() as cursor:
            for statement in statements:
                await cursor.execute(statement)
            return list(await cursor.fetchall())

    async def add(self, count: int) -> None:
        """Add the same messages as on PostgreSQL: customers and lanes evenly mixed."""
        topic = fixtures.topic()
        payload = encode(fixtures.order(0), topic=topic).payload
        lanes = [lane_of(fixtures.customer(number), "") for number in range(fixtures.CUSTOMERS)]
        async with self.connected() as connection, connection.cursor() as cursor:
            for first in range(0, count, _CHUNK):
                rows = [
                    (
                        f"01950000-0000-7000-8000-{n:012x}",
                        *(
                            fixtures.ROUTE.name,
                            lanes[n % fixtures.CUSTOMERS],
                            fixtures.customer(n),
                            n,
                        ),
                        *(topic, topic, payload),
                    )
                    for n in range(first, min(first + _CHUNK, count))
                ]
                await cursor.executemany(_FILL, rows)

    async def flush(self) -> None:
        """Write out what was added, so that the next measurement does not wait for it."""
        try:
            await self.sql("flush tables postroom_outbox for export")
        except asyncmy.errors.OperationalError:  # needs the RELOAD privilege
            return

    async def truncate(self) -> None:
        """Delete all messages."""
        await self.sql("truncate postroom_outbox")

    @property
    def _database_url(self) -> str:
        return urlsplit(self.url)._replace(path=f"/{self.schema}").geturl()


@contextmanager
def prepared(url: str, name: str, directory: Path) -> Iterator[MysqlDatabase]:
    """Yield a new database with Postroom's tables, and drop it afterwards."""
    database = MysqlDatabase(url, f"postroom_bench_{name}_{uuid4().hex[:8]}", directory)
    server = MysqlDatabase(url, "", directory)
    asyncio.run(server.sql(f"create database {database.schema}"))
    try:
        asyncio.run(migrate(database))
        yield database
    finally:
        asyncio.run(server.sql(f"drop database {database.schema}"))
