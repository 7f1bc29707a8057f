"""The private names of database clients exist and work, also behind proxies."""

import asyncio
from contextlib import closing

import asyncpg
import pytest

from postroom.app.engine.liveness import _descriptor
from postroom.connections import asyncpg_transactions, mysql, tenants
from postroom.connections.failures.outages import FailedTransaction
from postroom.errors import StoreUnavailable
from tests.connections.conftest import SERVERS
from tests.connections.mysql import CLIENTS, mysql_place, on_servers, result
from tests.support.mysql import connect_arguments


@pytest.fixture(params=SERVERS[:1])
def url(request):
    return request.param.url


class Proxy:
    """Forwards only public attributes, as some tracing libraries do."""

    def __init__(self, target):
        self.target = target

    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self.target, name)


class PoolProxy(Proxy):
    def __await__(self):
        return self.target.__await__()

    async def acquire(self):
        return Proxy(await self.target.acquire())

    async def release(self, connection, **options):
        await self.target.release(connection.target, **options)


@pytest.mark.parametrize("wrap", [lambda pool: pool, PoolProxy], ids=["plain", "proxy"])
async def test_asyncpg_shows_the_result_of_a_commit(url, wrap):
    async with asyncpg.create_pool(url, min_size=1, max_size=1) as pool:
        begin = asyncpg_transactions(wrap(pool))

        async with begin() as connection:
            await connection.execute("select 1")

        with pytest.raises(FailedTransaction):
            async with begin() as connection:
                await asyncio.gather(connection.execute("select 1 / 0"), return_exceptions=True)


async def test_an_asyncpg_pool_stays_open_if_its_first_connection_fails(tmp_path):
    pool = asyncpg.create_pool(host=str(tmp_path), port=5432)  # a folder without a socket

    with pytest.raises(StoreUnavailable):
        await asyncpg_transactions(pool)().__aenter__()

    assert not pool.is_closing()
    pool.terminate()


async def test_asyncpg_shows_its_socket(url):
    connection = await asyncpg.connect(url)

    descriptor = _descriptor(Proxy(connection))
    await connection.close()

    assert descriptor > 0
    assert _descriptor(connection) == -1


@pytest.mark.parametrize("case", on_servers(CLIENTS, default=("pymysql", "asyncmy", "aiomysql")))
async def test_a_mysql_client_shows_its_database_socket_and_result(case):
    client, server = case
    with mysql_place(server) as place, closing(await result(place.connect(client))) as driver:
        assert tenants._scope(driver).database == connect_arguments(place.url)["database"]
        assert _descriptor(Proxy(driver)) > 0
        assert mysql.is_async(driver) or mysql.socket_of(driver) == _descriptor(driver)
        assert not mysql.has_unread_rows(driver)
