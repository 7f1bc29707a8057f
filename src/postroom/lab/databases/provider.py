"""Provide each shop's databases: SQLite files, a user's PostgreSQL, or a server the lab starts."""

import secrets
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Protocol

from postroom.lab.brokers.base import BrokerLocation, BrokerServer
from postroom.lab.cleanup import CleanupManifest, running_server
from postroom.lab.environment import Environment, run_sql
from postroom.lab.errors import DriverMissing
from postroom.lab.servers.postgresql import PID_FILE, PostgresqlServer, any_server

SQLITE = "sqlite"
POSTGRESQL = "postgresql"


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment:
    """The databases, broker and servers of one shop."""

    env: Environment
    server: PostgresqlServer | None = None
    """The server of its databases, if the lab started it."""
    broker: BrokerServer | None = None
    """The server of its broker, if the lab started it."""
    manifest: CleanupManifest


def store_capabilities(store: str) -> frozenset[str]:
    """Return the values of `Scenario.needs` that this store satisfies."""
    if store == SQLITE:
        return frozenset({SQLITE})
    return frozenset({POSTGRESQL, "server"} if store == POSTGRESQL else {POSTGRESQL})


class DatabaseProvider(Protocol):
    """Provides databases to each shop of a run."""

    @property
    def store(self) -> str:
        """The name of the store, for the report."""
        ...

    @property
    def kept(self) -> str:
        """The name prefix of the schemas kept on a server; empty if none are kept."""
        ...

    def provide(
        self, root: Path, location: BrokerLocation, *, dedicated: bool = False
    ) -> AbstractAsyncContextManager[Deployment]:
        """Provide the databases of one shop; `dedicated` requests a dedicated server."""
        ...


class SqliteProvider:
    """SQLite files."""

    store = SQLITE
    kept = ""

    def __init__(self, manifest: CleanupManifest) -> None:
        """Use the run's cleanup manifest."""
        self._manifest = manifest

    @asynccontextmanager
    async def provide(
        self, root: Path, location: BrokerLocation, *, dedicated: bool = False
    ) -> AsyncIterator[Deployment]:
        """Provide SQLite files in `root`."""
        del dedicated
        env = Environment(root, broker_url=location.url)
        try:
            yield Deployment(env=env, broker=location.server, manifest=self._manifest)
        finally:
            env.close()


class ExternalServerProvider:
    """Separate schemas in a PostgreSQL database that the user supplied."""

    store = POSTGRESQL

    def __init__(self, manifest: CleanupManifest, url: str, *, keep: bool = False) -> None:
        """Use the database at `url`; with `keep`, the schemas are not dropped."""
        self._manifest = manifest
        self._url = url
        self._prefix = f"postroom_lab_{secrets.token_hex(4)}"
        self.kept = self._prefix if keep else ""
        if not keep:
            manifest.schemas.append((url, self._prefix))
            manifest.write()

    @asynccontextmanager
    async def provide(
        self, root: Path, location: BrokerLocation, *, dedicated: bool = False
    ) -> AsyncIterator[Deployment]:
        """Provide uniquely named schemas."""
        del dedicated
        schema = f"{self._prefix}_{_slug(root)}"
        env = Environment(root, self._url, schema, location.url)
        try:
            yield Deployment(env=env, broker=location.server, manifest=self._manifest)
        finally:
            try:
                if not self.kept:
                    env.remove()
            finally:
                env.close()


class ManagedServerProvider:
    """PostgreSQL servers started by the lab: one shared, and dedicated ones on request."""

    store = POSTGRESQL
    kept = ""

    def __init__(self, manifest: CleanupManifest, server: PostgresqlServer) -> None:
        """Use this running server as the shared one."""
        self._manifest = manifest
        self._server = server

    @asynccontextmanager
    async def provide(
        self, root: Path, location: BrokerLocation, *, dedicated: bool = False
    ) -> AsyncIterator[Deployment]:
        """Provide schemas, which are removed with the server."""
        async with AsyncExitStack() as stack:
            server = self._server
            if dedicated:
                server = await stack.enter_async_context(_new_server(self._manifest))
            env = Environment(root, server.url, f"lab_{_slug(root)}", location.url)
            stack.callback(env.close)
            yield Deployment(
                env=env, server=server, broker=location.server, manifest=self._manifest
            )


@asynccontextmanager
async def database_provider(
    store: str, manifest: CleanupManifest, *, keep: bool = False
) -> AsyncIterator[DatabaseProvider]:
    """Yield the database provider for `store`: `sqlite`, `postgresql` or a PostgreSQL URL.

    Raises DriverMissing, ServerMissing if no server is installed, and Unavailable if the URL is
    unreachable.
    """
    if store == SQLITE:
        yield SqliteProvider(manifest)
        return
    if find_spec("asyncpg") is None:
        raise DriverMissing("the lab needs asyncpg for PostgreSQL: install `postroom[postgresql]`")
    if store != POSTGRESQL:
        run_sql(store, "SELECT 1")  # fail early if it is unreachable
        yield ExternalServerProvider(manifest, store, keep=keep)
        return
    async with _new_server(manifest) as server:
        yield ManagedServerProvider(manifest, server)


def _slug(root: Path) -> str:
    return root.name.replace("-", "_")


def _new_server(manifest: CleanupManifest) -> AbstractAsyncContextManager[PostgresqlServer]:
    return running_server(manifest, "postgresql", [PID_FILE], lambda home: any_server(home=home))
