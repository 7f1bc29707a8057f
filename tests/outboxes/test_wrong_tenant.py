"""A put for one tenant on a connection of another is reported."""

import sqlite3
from contextlib import closing

import asyncpg
import psycopg
import pytest
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from postroom import Message, Outboxes, Settings
from postroom.integrations.sqlalchemy import SessionOutbox
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers

WARNING = "for outbox 'acme' was put on a connection to the database or schema of outbox 'globex'"
on_postgresql = pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))


def order():
    return Message(type="order", payload=b"{}")


async def migrated(**urls):
    async with Outboxes(Settings(outboxes=urls, broker="memory:")) as outboxes:
        await outboxes.migrate()
    return outboxes


async def test_another_tenants_file(tmp_path, caplog):
    outboxes = await migrated(acme=f"sqlite:///{tmp_path}/a", globex=f"sqlite:///{tmp_path}/b")

    for name, warnings in (("a", 0), ("b", 1), ("b", 1)):
        with closing(sqlite3.connect(tmp_path / name)) as connection:
            connection.execute("begin")
            outboxes["acme"].sync_outbox.put(connection, order())

        assert caplog.text.count(WARNING) == warnings


@on_postgresql
@pytest.mark.parametrize("client", ["psycopg", "asyncpg"])
async def test_another_tenants_database(server, client, caplog):
    with database(server.url) as acme, database(server.url) as globex:
        outboxes = await migrated(acme=acme, globex=globex)

        for url in (acme, globex):
            if client == "psycopg":
                with psycopg.connect(url) as connection, connection.transaction():
                    outboxes["acme"].sync_outbox.put(connection, order())
            else:
                pool = asyncpg.create_pool(url, min_size=1)
                async with pool, pool.acquire() as connection, connection.transaction():
                    await outboxes["acme"].outbox.put(connection, order())

            assert (WARNING in caplog.text) == (url == globex)


@on_postgresql
@pytest.mark.parametrize("deferred", [False, True])
async def test_a_session_of_another_tenants_schema(server, deferred, caplog):
    with database(server.url) as url:
        outboxes = await migrated(acme=f"{url}?schema=acme", globex=f"{url}?schema=globex")
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1))
        warned = []

        for schema in ("acme", "reports", "globex"):
            bind = engine.execution_options(schema_translate_map={None: schema})
            async with AsyncSession(bind) as session, session.begin():
                if deferred:
                    outbox = SessionOutbox(outboxes["acme"].store)
                    outbox.put(outbox.bind(session), order())
                else:
                    await outboxes["acme"].outbox.put(session, order())
            warned.append(WARNING in caplog.text)
        await engine.dispose()

    assert warned == [False, False, True]
