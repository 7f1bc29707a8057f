"""Client libraries whose inner parts, which nobody promised, have moved."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import asyncpg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from postroom.connections import asyncpg as ours
from postroom.connections import asyncpg_transactions, sqlalchemy
from postroom.errors import PutRefused
from tests.connections.conftest import SERVERS


@pytest.fixture(params=SERVERS[:1])
def url(request: pytest.FixtureRequest) -> str:
    """Return the address of one server."""
    return str(request.param.url)


async def test_asyncpg_with_another_proxy_still_tells_a_failed_commit(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ours, "_bare", lambda connection: connection)
    async with asyncpg.create_pool(url, min_size=1, max_size=1) as pool:
        begin = asyncpg_transactions(pool)

        async with begin() as connection:
            await connection.execute("create temporary table kept (id integer)")

        async with begin() as connection:
            assert await connection.fetchval("select count(*) from kept") == 0
        with pytest.raises(asyncpg.InFailedSQLTransactionError):
            await _fail_unnoticed(begin)


async def _fail_unnoticed(begin: Callable[[], Any]) -> None:
    async with begin() as connection:
        with pytest.raises(asyncpg.DivisionByZeroError):
            await connection.execute("select 1 / 0")


async def test_sqlalchemy_that_does_not_say_whether_asyncpg_has_begun(url: str) -> None:
    def has_begun(connection: sa.Connection) -> bool:
        return sqlalchemy._has_begun(connection, SimpleNamespace(autocommit=False))

    engine = create_async_engine(url.replace("postgresql:", "postgresql+asyncpg:", 1))
    async with engine.connect() as connection:
        assert not await connection.run_sync(has_begun)
        await connection.exec_driver_sql("commit")
        assert await connection.run_sync(has_begun)
    await engine.dispose()


async def test_aiosqlite_that_does_not_say_how_it_commits() -> None:
    with pytest.raises(PutRefused, match="aiosqlite does not expose"):
        await sqlalchemy._read_autocommit(object())
