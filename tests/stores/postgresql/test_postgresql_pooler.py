"""Everything but wake-ups works behind a pooler in transaction mode."""

import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import asyncpg
import pytest

from postroom._internal.clock import Clock
from postroom.store import Store
from postroom.store.finding_work import WaitResult
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.postgresql.listener import Listener
from postroom.testing.conformance.stage import Run
from postroom.testing.conformance.store_suite import StoreSuite
from tests.stores.pgbouncer import SESSIONS, pooled
from tests.stores.postgresql.fixtures import (
    StoreFixture,
    connected,
    drop,
    lease,
    message,
    run,
    sent,
    unhurried,
)
from tests.support.postgresql import AWKWARD
from tests.support.servers import Server, needed, postgresql_servers


class DeafStore(PostgresqlStore):
    """What the store is behind a pooler."""

    features = replace(PostgresqlStore.features, wakes=False)


@pytest.fixture(scope="module", params=needed(postgresql_servers()[-1:], "PostgreSQL"))
def server(request: pytest.FixtureRequest) -> Server:
    """The newest server."""
    server: Server = request.param
    return server


@pytest.fixture(scope="module")
def url(server: Server) -> Iterator[str]:
    """Its address through a pooler."""
    with pooled(server.url) as url:
        yield url


@pytest.mark.soak
class TestBehindPooler(StoreSuite):
    """The whole suite."""

    overlapping_transactions = True

    @pytest.fixture(autouse=True)
    async def _schema(self, url: str) -> AsyncIterator[None]:
        self.url = url
        self.schema = AWKWARD + uuid4().hex[:8]
        yield
        await drop(self.url, self.schema)

    def make_store(self, clock: Clock, directory: Path) -> Store:  # noqa: ARG002 - no files
        """Return a store on the schema of this test."""
        store = DeafStore(self.url, schema=self.schema, clock=clock)
        store._progress = unhurried(clock)
        return store

    @asynccontextmanager
    async def transaction(self, store: Store) -> AsyncIterator[Run]:
        """Begin on a connection of the caller's own."""
        assert isinstance(store, PostgresqlStore)
        connection = await asyncpg.connect(store.dsn, statement_cache_size=0)
        try:
            async with connection.transaction():
                yield lambda statement: run(connection, statement)
        finally:
            await connection.close()


@pytest.fixture
async def sandbox(url: str) -> AsyncIterator[StoreFixture]:
    """A schema behind the pooler."""
    sandbox = StoreFixture(url, f"pooled {uuid4().hex[:8]}")
    await (await sandbox.store()).migrate()
    yield sandbox
    for store in sandbox.stores:
        await store.close()
    await drop(url, sandbox.schema)


async def test_it_is_said_once_that_nothing_is_heard(
    sandbox: StoreFixture, caplog: pytest.LogCaptureFixture
) -> None:
    store = await sandbox.store(timed=False)

    with caplog.at_level(logging.WARNING, "postroom.stores.postgresql"):
        for _ in range(3):
            await store.wait(timedelta(milliseconds=5))

    (record,) = [one for one in caplog.records if one.name.startswith("postroom")]
    assert "pooler" in record.getMessage()


async def test_a_direct_connection_is_not_taken_for_a_pooler(
    sandbox: StoreFixture, server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    store = PostgresqlStore(server.url, schema=sandbox.schema)
    await store.open()

    await store.wait(timedelta(milliseconds=5))

    assert store._listener is not None
    assert not store._listener.pooled
    assert "pooler" not in caplog.text
    await store.close()


async def test_nothing_stays_behind_in_a_session(sandbox: StoreFixture, server: Server) -> None:
    """The next client of the server's connection finds it unchanged."""
    with pooled(server.url) as untouched:
        before = await state(untouched)
        store = PostgresqlStore(untouched, schema=sandbox.schema)
        await store.open()
        lanes = await lease(store)

        for number in range(20):
            await store.read(lanes, limit=9, per_lane=9, max_bytes=999)
            await store.sweep(lanes, limit=9, orphans=True)
            await sandbox.put(message(str(number)))
            assert await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=True)
            await lease(store)
            await store.wait(timedelta(0))
            assert store._reader is not None
            store._reader.open()
            assert store._reader._opening is not None
            await store._reader._opening
            assert not store._reader.ready

        after = await state(untouched)
        await store.close()

    assert after == before


async def test_a_wait_is_short_only_after_a_put(sandbox, url):
    store = await sandbox.store(timed=False, url=url)
    await store.wait(timedelta(0))
    await store.new_rows(after=0, count=9, seqs=())
    await store.wait(timedelta(seconds=0.3))
    assert store.last_wait is WaitResult.TIMEOUT

    await sandbox.put(message("a"))
    await store.new_rows(after=0, count=9, seqs=())
    await store.wait(timedelta(seconds=20))

    assert store.last_wait is WaitResult.POLL


async def test_a_pooler_that_is_found_out_late_keeps_no_listener(
    sandbox: StoreFixture, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By chance it may have given each question a session of its own until then."""

    async def hidden(_listener: Listener, _backend: int) -> bool:
        return False

    monkeypatch.setattr(Listener, "_shared", hidden)
    with pooled(server.url) as untouched:
        before = await state(untouched)
        store = PostgresqlStore(untouched, schema=sandbox.schema)
        await store.open()
        await store.wait(timedelta(0))

        assert store._listener is not None
        assert store._listener.pooled
        assert await state(untouched) == before
        await store.close()


async def state(url: str) -> set[tuple[object, ...]]:
    """Return what all sessions of that pooler hold: as many transactions as it has, at once."""
    found: set[tuple[object, ...]] = set()
    async with AsyncExitStack() as stack:
        for _ in range(SESSIONS):
            session = await stack.enter_async_context(connected(url))
            await stack.enter_async_context(session.transaction())
            for query in (
                "select name, setting, source from pg_settings where context = 'user'",
                "select mode from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()",
                "select statement from pg_prepared_statements where name <> ''",
                "select pg_listening_channels()",
            ):
                found |= {tuple(row) for row in await session.fetch(query)}
    return found
