"""Provide each shop's databases: SQLite files, a user's server, or one that the lab starts."""

import secrets
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Protocol

from postroom.lab.brokers.base import BrokerLocation, BrokerServer
from postroom.lab.cleanup import CleanupManifest, running_server
from postroom.lab.databases.urls import POSTGRESQL, SERVERS, SQLITE, store_of
from postroom.lab.environment import Environment, run_sql
from postroom.lab.errors import DriverMissing
from postroom.lab.servers import mysql, process
from postroom.lab.servers.postgresql import PID_FILE, PostgresqlServer, any_server

DatabaseServer = PostgresqlServer | mysql.MysqlServer


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment:
    """The databases, broker and servers of one shop."""

    env: Environment
    server: DatabaseServer | None = None
    """The server of its databases, if the lab started it."""
    broker: BrokerServer | None = None
    """The server of its broker, if the lab started it."""
    manifest: CleanupManifest


def store_capabilities(store: str) -> frozenset[str]:
    """Return the values of `Scenario.needs` that this store satisfies."""
    if store == SQLITE:
        return frozenset({SQLITE})
    if store not in SERVERS:
        return frozenset({"server"})
    return frozenset(
        {
            "server",
            "own-server",
            "own-postgresql" if store == POSTGRESQL else "own-mysql",
            f"own-{store}",
        }
    )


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
    """Separate schemas on a server that the user supplied."""

    def __init__(self, manifest: CleanupManifest, url: str, *, keep: bool = False) -> None:
        """Use the database at `url`; with `keep`, the schemas are not dropped.

        Raises Unavailable if the server is unreachable, or the user may not create schemas.
        """
        self.store = store_of(url)
        self._manifest = manifest
        self._url = url
        self._prefix = f"postroom_lab_{secrets.token_hex(4)}"
        self.kept = self._prefix if keep else ""
        run_sql(url, f"CREATE SCHEMA {self._prefix}")
        run_sql(url, f"DROP SCHEMA {self._prefix}")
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
    """Servers started by the lab: one shared, and dedicated ones on request."""

    kept = ""

    def __init__(self, manifest: CleanupManifest, store: str, server: DatabaseServer) -> None:
        """Use this running server as the shared one."""
        self.store = store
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
                server = await stack.enter_async_context(_new_server(self._manifest, self.store))
            url = server.application_url if isinstance(server, mysql.MysqlServer) else server.url
            env = Environment(root, url, f"lab_{_slug(root)}", location.url)
            stack.callback(env.close)
            yield Deployment(
                env=env, server=server, broker=location.server, manifest=self._manifest
            )


@asynccontextmanager
async def database_provider(
    store: str, manifest: CleanupManifest, *, keep: bool = False
) -> AsyncIterator[DatabaseProvider]:
    """Yield the database provider for `store`: `sqlite`, one of `SERVERS`, or a URL.

    Raises DriverMissing, ServerMissing if no server is installed, and Unavailable if the URL is
    unreachable.
    """
    if store == SQLITE:
        yield SqliteProvider(manifest)
        return
    if store_of(store) == POSTGRESQL:
        if find_spec("asyncpg") is None:
            raise DriverMissing(
                "the lab needs asyncpg for PostgreSQL: install `postroom[postgresql]`"
            )
    elif find_spec("asyncmy") is None:
        raise DriverMissing(
            "the lab needs asyncmy for MySQL and MariaDB: install `postroom[mysql]`"
        )
    if store not in SERVERS:
        yield ExternalServerProvider(manifest, store, keep=keep)
        return
    async with _new_server(manifest, store) as server:
        yield ManagedServerProvider(manifest, store, server)


def _slug(root: Path) -> str:
    return root.name.replace("-", "_")


def _new_server(
    manifest: CleanupManifest, store: str
) -> AbstractAsyncContextManager[DatabaseServer]:
    if store == POSTGRESQL:
        return running_server(manifest, store, [PID_FILE], lambda home: any_server(home=home))
    return running_server(
        manifest, store, [process.PID_FILE], lambda home: mysql.any_server(store, home=home)
    )
