"""Provide each shop's databases: SQLite files, a user's PostgreSQL, or a server the lab starts."""

import secrets
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Protocol

from postroom.lab.brokers.base import Berth, BrokerServer
from postroom.lab.cleanup import Will, running_server
from postroom.lab.environment import Places, run_sql
from postroom.lab.errors import DriverMissing
from postroom.lab.servers.postgresql import PID_FILE, PostgresqlServer, any_server

SQLITE = "sqlite"
POSTGRESQL = "postgresql"


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """The databases, broker and servers of one shop."""

    places: Places
    server: PostgresqlServer | None = None
    """The server of its databases, if the lab started it."""
    broker: BrokerServer | None = None
    """The server of its broker, if the lab started it."""
    will: Will


def offers(store: str) -> frozenset[str]:
    """Return the values of `Scenario.needs` that this store satisfies."""
    if store == SQLITE:
        return frozenset({SQLITE})
    return frozenset({POSTGRESQL, "server"} if store == POSTGRESQL else {POSTGRESQL})


class Ground(Protocol):
    """Provides databases to each shop of a run."""

    @property
    def store(self) -> str:
        """The name of the store, for the report."""
        ...

    @property
    def kept(self) -> str:
        """The name prefix of the schemas kept on a server; empty if none are kept."""
        ...

    def site(
        self, root: Path, berth: Berth, *, alone: bool = False
    ) -> AbstractAsyncContextManager[Site]:
        """Provide a site for one shop; `alone` requests a dedicated server."""
        ...


class Files:
    """SQLite files."""

    store = SQLITE
    kept = ""

    def __init__(self, will: Will) -> None:
        """Use the run's cleanup manifest."""
        self._will = will

    @asynccontextmanager
    async def site(self, root: Path, berth: Berth, *, alone: bool = False) -> AsyncIterator[Site]:
        """Provide SQLite files in `root`."""
        del alone
        places = Places(root, broker_address=berth.address)
        try:
            yield Site(places=places, broker=berth.server, will=self._will)
        finally:
            places.close()


class Address:
    """Separate schemas in a PostgreSQL database that the user supplied."""

    store = POSTGRESQL

    def __init__(self, will: Will, address: str, *, keep: bool = False) -> None:
        """Use the database at `address`; with `keep`, the schemas are not dropped."""
        self._will = will
        self._address = address
        self._prefix = f"postroom_lab_{secrets.token_hex(4)}"
        self.kept = self._prefix if keep else ""
        if not keep:
            will.schemas.append((address, self._prefix))
            will.write()

    @asynccontextmanager
    async def site(self, root: Path, berth: Berth, *, alone: bool = False) -> AsyncIterator[Site]:
        """Provide uniquely named schemas."""
        del alone
        schema = f"{self._prefix}_{_slug(root)}"
        places = Places(root, self._address, schema, berth.address)
        try:
            yield Site(places=places, broker=berth.server, will=self._will)
        finally:
            try:
                if not self.kept:
                    places.remove()
            finally:
                places.close()


class OwnServers:
    """PostgreSQL servers started by the lab: one shared, and dedicated ones on request."""

    store = POSTGRESQL
    kept = ""

    def __init__(self, will: Will, server: PostgresqlServer) -> None:
        """Use this running server as the shared one."""
        self._will = will
        self._server = server

    @asynccontextmanager
    async def site(self, root: Path, berth: Berth, *, alone: bool = False) -> AsyncIterator[Site]:
        """Provide schemas, which are removed with the server."""
        async with AsyncExitStack() as stack:
            server = self._server
            if alone:
                server = await stack.enter_async_context(_new_server(self._will))
            places = Places(root, server.url, f"lab_{_slug(root)}", berth.address)
            stack.callback(places.close)
            yield Site(places=places, server=server, broker=berth.server, will=self._will)


@asynccontextmanager
async def ground(store: str, will: Will, *, keep: bool = False) -> AsyncIterator[Ground]:
    """Yield the database provider for `store`: `sqlite`, `postgresql` or a PostgreSQL URL.

    Raises DriverMissing, ServerMissing if no server is installed, and Unusable if the URL is
    unreachable.
    """
    if store == SQLITE:
        yield Files(will)
        return
    if find_spec("asyncpg") is None:
        raise DriverMissing("the lab needs asyncpg for PostgreSQL: install `postroom[postgresql]`")
    if store != POSTGRESQL:
        run_sql(store, "SELECT 1")  # fail early if it is unreachable
        yield Address(will, store, keep=keep)
        return
    async with _new_server(will) as server:
        yield OwnServers(will, server)


def _slug(root: Path) -> str:
    return root.name.replace("-", "_")


def _new_server(will: Will) -> AbstractAsyncContextManager[PostgresqlServer]:
    return running_server(will, "postgresql", [PID_FILE], lambda home: any_server(home=home))
