"""Provide each shop's databases: SQLite files, a user's server, or one that the lab starts."""

import secrets
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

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


@dataclass(frozen=True, slots=True)
class DatabaseProvider:
    """Provides databases to each shop of a run; SQLite files unless it has a server or a URL."""

    manifest: CleanupManifest
    store: str
    """The name of the store, for the report."""
    server: DatabaseServer | None = None
    """The shared server, if the lab started it. Its schemas are removed with it."""
    url: str = ""
    """The URL of a server that the user supplied."""
    prefix: str = "lab"
    """The name prefix of the schemas."""
    kept: str = ""
    """The same prefix if the schemas are kept on the user's server; else empty."""

    @asynccontextmanager
    async def provide(
        self, root: Path, location: BrokerLocation, *, dedicated: bool = False
    ) -> AsyncIterator[Deployment]:
        """Provide the databases of one shop; `dedicated` requests a dedicated server."""
        async with AsyncExitStack() as stack:
            server, url = self.server, self.url
            if server is not None and dedicated:
                server = await stack.enter_async_context(_new_server(self.manifest, self.store))
            if server is not None:
                url = (
                    server.application_url if isinstance(server, mysql.MysqlServer) else server.url
                )
            schema = f"{self.prefix}_{_slug(root)}" if url else ""
            env = Environment(root, url, schema, location.url)
            stack.callback(env.close)
            if self.url and not self.kept:
                stack.callback(env.remove)
            yield Deployment(env=env, server=server, broker=location.server, manifest=self.manifest)


def _attach(manifest: CleanupManifest, url: str, *, keep: bool) -> DatabaseProvider:
    """Use a user's server. Raises Unavailable if it is unreachable, or refuses new schemas."""
    prefix = f"postroom_lab_{secrets.token_hex(4)}"
    run_sql(url, f"CREATE SCHEMA {prefix}")
    run_sql(url, f"DROP SCHEMA {prefix}")
    if not keep:
        manifest.schemas.append((url, prefix))
        manifest.write()
    kept = prefix if keep else ""
    return DatabaseProvider(manifest, store_of(url), url=url, prefix=prefix, kept=kept)


@asynccontextmanager
async def database_provider(
    store: str, manifest: CleanupManifest, *, keep: bool = False
) -> AsyncIterator[DatabaseProvider]:
    """Yield the database provider for `store`: `sqlite`, one of `SERVERS`, or a URL.

    Raises DriverMissing, ServerMissing if no server is installed, and Unavailable if the URL is
    unreachable.
    """
    if store == SQLITE:
        yield DatabaseProvider(manifest, store)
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
        yield _attach(manifest, store, keep=keep)
        return
    async with _new_server(manifest, store) as server:
        yield DatabaseProvider(manifest, store, server)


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
