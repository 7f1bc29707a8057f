"""The PostgreSQL store keeps the contract, on every version of the server that is here."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import asyncpg
import pytest

from postroom._clock import Clock
from postroom.store import Store
from postroom.stores.postgresql import PostgresqlStore
from postroom.testing.conformance.stage import Run
from postroom.testing.conformance.store_suite import StoreSuite
from tests.postgresql import AWKWARD
from tests.servers import Server, needed, postgresql_servers
from tests.stores.backlog_ages import BacklogAgeTests
from tests.stores.listing import ListTests
from tests.stores.postgresql import drop, run, unhurried
from tests.stores.replay_marks import ReplayMarkTests
from tests.stores.resolved_dead_rows import ResolvedDeadRowTests


class TestPostgresqlStore(
    BacklogAgeTests, ListTests, ReplayMarkTests, ResolvedDeadRowTests, StoreSuite
):
    """In a schema of its own for every test."""

    looks_twice = True

    @pytest.fixture(autouse=True, params=needed(postgresql_servers(), "PostgreSQL"))
    async def _schema(self, request: pytest.FixtureRequest) -> AsyncIterator[None]:
        server: Server = request.param
        self.url = server.url
        self.schema = AWKWARD + uuid4().hex[:8]
        yield
        await drop(self.url, self.schema)

    def make_store(self, clock: Clock, directory: Path) -> Store:  # noqa: ARG002 - no files
        """Return a store on the schema of this test."""
        store = PostgresqlStore(self.url, schema=self.schema, clock=clock)
        store._progress = unhurried(clock)
        return store

    @asynccontextmanager
    async def transaction(self, store: Store) -> AsyncIterator[Run]:
        """Begin on a connection of the caller's own."""
        assert isinstance(store, PostgresqlStore)
        connection = await asyncpg.connect(store.dsn)
        try:
            async with connection.transaction():
                yield lambda statement: run(connection, statement)
        finally:
            await connection.close()
