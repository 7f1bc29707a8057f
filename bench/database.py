"""The interface between the measurements and a store's database."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any, Protocol, TypeVar

from bench import fixtures
from postroom.broker import Broker
from postroom.relay import Relay, RelayBroker
from postroom.relay.options import RelayOptions
from postroom.route import Route, Routes
from postroom.store import Store

S = TypeVar("S", bound=Store | Broker)
_RELAY_TIMEOUT = 180.0


class Database(Protocol):
    """A database with Postroom's tables, created for one measurement."""

    @property
    def directory(self) -> Path:
        """Where the measurement keeps its files."""
        ...

    @property
    def address(self) -> Sequence[str]:
        """The store's name and location, from which `bench.child` recreates this object."""
        ...

    def store(self) -> Store:
        """Return a store that is not open yet."""
        ...

    def broker(self) -> AbstractAsyncContextManager[RelayBroker]:
        """Open the broker that a relay on this database publishes to by default."""
        ...

    async def add(self, count: int) -> None:
        """Add ready messages, evenly spread over keys and lanes."""
        ...

    async def truncate(self) -> None:
        """Delete all messages."""
        ...

    async def flush(self) -> None:
        """Write pending changes to disk, so that the measurement does not wait for them."""
        ...


class ServerDatabase(Database, Protocol):
    """A database with an async client."""

    def connected(self) -> AbstractAsyncContextManager[Any]:
        """Open a connection."""
        ...

    async def sql(self, *statements: str) -> object:
        """Run the statements."""
        ...

    def transaction(self, connection: Any) -> AbstractAsyncContextManager[object]:
        """Begin a transaction, and commit it after the block."""
        ...


@asynccontextmanager
async def opened(store: S) -> AsyncIterator[S]:
    """Yield the store or broker, open."""
    await store.open()
    try:
        yield store
    finally:
        await store.close()


async def migrate(database: Database) -> None:
    """Create Postroom's tables."""
    async with opened(database.store()) as store:
        await store.migrate()


async def refill(database: Database, count: int) -> None:
    """Replace the outbox's messages with `count` ready ones."""
    await database.truncate()
    await database.add(count)
    await database.flush()


async def relay_rate(
    database: Database,
    count: int,
    *,
    broker: RelayBroker | None = None,
    route: Route = fixtures.ROUTE,
    keep_sent: bool = True,
    max_batch: int | None = None,
) -> float:
    """Return a relay's messages per second over the first `count` messages."""
    stop = asyncio.Event()
    watch = fixtures.Stopwatch(count, stop)
    async with (
        opened(database.store()) as store,
        nullcontext(broker) if broker else database.broker() as target,
        asyncio.timeout(_RELAY_TIMEOUT),
    ):
        await Relay(
            store,
            target,
            routes=Routes([route]),
            options=RelayOptions(keep_sent=keep_sent, max_batch=max_batch),
            observers=[watch.observe],
        ).run(stop)
    return watch.rate
