r"""Run the store suite on your own SQL Server, MySQL or MariaDB database.

    POSTROOM_TEST_STORE=mssql://user:password@host/database \
        pytest --tb=short --pyargs postroom.testing.conformance.own_server

Each test creates tables with a prefix of its own, and drops only those.
"""

import asyncio
import os
import re
import secrets
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import pytest_asyncio

from postroom import connections
from postroom._internal.clock import Clock
from postroom.drivers import open_store
from postroom.errors import SettingsError, StoreError
from postroom.store import Store
from postroom.store.statement import Statement
from postroom.stores.mssql import url as mssql_url
from postroom.stores.mssql.certificates import verified_login
from postroom.stores.mysql import url as mysql_url
from postroom.testing.conformance.stage import Run
from postroom.testing.conformance.store_suite import StoreSuite

VARIABLE = "POSTROOM_TEST_STORE"
_CREATED = re.compile(r"^create (table|sequence) (?:if not exists )?(\w+)", re.MULTILINE)
_STORE_OPTIONS = re.compile(r"(?<=[?&])(?:prefix|connections|poll_interval)=[^&]*&?")


class TestOwnServer(StoreSuite):
    """The suite on the database that the variable names; callers use a real client."""

    overlapping_transactions = True

    def make_store(self, clock: Clock, directory: Path) -> Store:  # noqa: ARG002 - no files
        return open_store(os.environ[VARIABLE], prefix=self._prefix, clock=clock)

    def transaction(self, store: Store) -> AbstractAsyncContextManager[Run]:
        return _on_mssql() if store.name == "mssql" else _on_mysql()

    @pytest_asyncio.fixture(autouse=True)
    async def _own_tables(self) -> AsyncIterator[None]:
        self._prefix = f"postroom_test_{secrets.token_hex(6)}_"
        store = await _reachable(self._prefix)
        yield
        async with self.transaction(store) as run:
            for sql in drops(store):
                await run(Statement(sql, [{}]))


def drops(store: Store) -> list[str]:
    """Return the statements that drop what the store's migrations create, in reverse order."""
    return [f"drop {kind} if exists {name}" for kind, name in _CREATED.findall(store.schema())][
        ::-1
    ]


async def _reachable(prefix: str) -> Store:
    """Return a closed store; end the run with one message if it cannot connect."""
    problem = "set it to an mssql://, mysql:// or mariadb:// URL"
    try:
        store = open_store(os.environ.get(VARIABLE) or "memory:")
        if store.name in {"mssql", "mysql"}:
            await store.open()
            await store.close()
            return open_store(os.environ[VARIABLE], prefix=prefix)
    except (SettingsError, StoreError) as error:
        problem = str(error)
    pytest.exit(f"{VARIABLE}: {problem}", pytest.ExitCode.USAGE_ERROR)


def _client_url() -> str:
    return _STORE_OPTIONS.sub("", os.environ[VARIABLE].strip())


@asynccontextmanager
async def _on_mssql() -> AsyncIterator[Run]:
    import pymssql  # noqa: PLC0415 - an extra

    url = mssql_url.parse(_client_url())
    connect = partial(pymssql.connect, **url.arguments(), password=url.password, timeout=60)
    connection = await asyncio.to_thread(verified_login, url, connect)
    try:
        await asyncio.to_thread(connections.require_transaction, connection, "mssql")
        yield lambda statement: asyncio.to_thread(connections.run, connection, statement)
        await asyncio.to_thread(connection.commit)
    finally:
        await asyncio.to_thread(connection.close)


@asynccontextmanager
async def _on_mysql() -> AsyncIterator[Run]:
    import asyncmy  # noqa: PLC0415 - an extra

    url = mysql_url.parse(_client_url())
    connection = await asyncmy.connect(
        host=url.hosts[0][0],
        port=url.hosts[0][1],
        unix_socket=url.options.get("unix_socket"),
        user=url.user,
        password=url.password.encode(),
        database=url.database,
        # The store has just logged in, after which MySQL accepts the password without TLS.
        ssl=None if url.ssl_mode == "preferred" else url.tls(),
    )
    try:
        await connections.require_transaction_async(connection, "mysql")
        yield partial(connections.run_async, connection)
        await connection.commit()
    finally:
        await connection.ensure_closed()
