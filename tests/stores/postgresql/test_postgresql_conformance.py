"""The PostgreSQL store keeps the contract, on every version of the server that is here."""

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from functools import cache
from pathlib import Path
from uuid import uuid4

import asyncpg
import pytest

from postroom._internal.clock import Clock
from postroom.store import Store
from postroom.stores.postgresql import PostgresqlStore
from postroom.testing.conformance.stage import Run
from postroom.testing.conformance.store_suite import StoreSuite
from tests.stores.concurrent_prunes import ConcurrentPruneTests
from tests.stores.listing import ListTests
from tests.stores.postgresql.fixtures import drop, run, unhurried
from tests.stores.resolved_dead_rows import IdleDeadRowTests
from tests.stores.several_waiters import SeveralWaiterTests
from tests.support.postgresql import AWKWARD, sandbox
from tests.support.servers import Server, needed, postgresql_servers

_RESETS = """
    select case relkind
        when 'r' then 'delete from ' || oid::regclass
        else 'alter sequence ' || oid::regclass || ' restart' end
    from pg_class
    where relnamespace = %s::regnamespace and relkind in ('r', 'S') and relname <> 'postroom_schema'
"""


@pytest.fixture(scope="module")
def empty_schema():
    """Return a function that empties a server's schema; creating tables takes far longer."""
    with ExitStack() as stack:

        @cache
        def created(server):
            tables = stack.enter_context(sandbox(server.url))
            return tables, ";".join(sql for (sql,) in tables.query(_RESETS, tables.path))

        def emptied(server):
            tables, reset = created(server)
            tables.query(reset)
            return tables.schema

        yield emptied


class TestPostgresqlStore(
    ConcurrentPruneTests,
    ListTests,
    IdleDeadRowTests,
    SeveralWaiterTests,
    StoreSuite,
):
    """Every test starts with empty tables, or without tables if it uses no `stage`."""

    looks_twice = True
    overlapping_transactions = True

    @pytest.fixture(autouse=True, params=needed(postgresql_servers(), "PostgreSQL"))
    async def _schema(self, request: pytest.FixtureRequest, empty_schema) -> AsyncIterator[None]:
        server: Server = request.param
        self.url = server.url
        if "stage" in request.fixturenames:
            self.schema = empty_schema(server)
            yield
        else:
            self.schema = AWKWARD + uuid4().hex[:8]
            yield
            await drop(self.url, self.schema)

    @pytest.fixture(autouse=True)
    async def _connections(self):
        """Connecting is slow, so the transactions of one test reuse their connections."""
        self.idle_connections = []
        yield
        for connection in self.idle_connections:
            await connection.close()

    def make_store(self, clock: Clock, directory: Path) -> Store:  # noqa: ARG002 - no files
        """Return a store on the schema of this test."""
        store = PostgresqlStore(self.url, schema=self.schema, clock=clock)
        store._progress = unhurried(clock)
        return store

    @asynccontextmanager
    async def transaction(self, store: Store) -> AsyncIterator[Run]:
        """Begin on a connection of the caller's own."""
        assert isinstance(store, PostgresqlStore)
        idle = self.idle_connections
        connection = idle.pop() if idle else await asyncpg.connect(store.dsn)
        try:
            async with connection.transaction():
                yield lambda statement: run(connection, statement)
        finally:
            idle.append(connection)
