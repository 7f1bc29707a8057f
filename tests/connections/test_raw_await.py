"""A plain client's transaction does not commit without a put that lacks its `await`."""

import sqlite3

import aiosqlite
import asyncpg
import psycopg
import pytest

from postroom import Message, Outbox
from postroom.drivers import open_store
from tests.connections.mysql import MysqlPlace, on_servers
from tests.support import mysql, postgresql
from tests.support.servers import needed, postgresql_servers

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def forget_await(url, connection):
    Outbox(open_store(url)).put(connection, Message(type="placed", payload=b"{}"))


async def test_aiosqlite(tmp_path):
    path = tmp_path / "shop.db"
    connection = await aiosqlite.connect(path)
    await connection.execute("create table orders (id int)")
    await connection.execute("insert into orders values (1)")

    forget_await(f"sqlite:///{path}", connection)

    with pytest.raises((ValueError, sqlite3.ProgrammingError), match="closed"):
        await connection.commit()
    async with aiosqlite.connect(path) as other:
        assert await other.execute_fetchall("select * from orders") == []


@pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))
async def test_asyncpg_and_psycopg(server, caplog):
    with postgresql.database(server.url) as url:
        async with asyncpg.create_pool(url, min_size=1, max_size=1) as pool:
            await pool.execute("create table orders (id int)")

            with pytest.raises(asyncpg.InterfaceError):  # noqa: PT012
                async with pool.acquire() as connection, connection.transaction():
                    await connection.execute("insert into orders values (1)")
                    forget_await(url, connection)
            for block in ("transaction", "connection"):
                connection = await psycopg.AsyncConnection.connect(url)
                with pytest.raises(psycopg.Error):  # noqa: PT012
                    async with connection.transaction() if block == "transaction" else connection:
                        await connection.execute("insert into orders values (2)")
                        forget_await(url, connection)
                await connection.close()

            assert await pool.fetch("select * from orders") == []
    assert caplog.text.count("was never awaited") == 3


@pytest.mark.parametrize("case", on_servers(["asyncmy", "aiomysql"], ["asyncmy", "aiomysql"]))
async def test_mysql(case):
    client, server = case
    with mysql.database(server.url) as url:
        connection = await MysqlPlace(url, None).connect(client)
        await connection.query("create table orders (id int)")
        await connection.query("insert into orders values (1)")

        forget_await(url, connection)

        with pytest.raises(Exception, match=r"(?i)not connected|closed"):
            await connection.commit()
