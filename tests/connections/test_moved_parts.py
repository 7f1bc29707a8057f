"""Client libraries whose inner parts, which nobody promised, have moved."""

import asyncio
import concurrent.futures
import threading
from collections.abc import Callable
from contextlib import ExitStack
from io import BytesIO
from types import SimpleNamespace
from typing import Any

import asyncpg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from postroom.connections import asyncpg as ours
from postroom.connections import asyncpg_transactions, await_check, mysql, tenants
from postroom.connections.django import client as on_django
from postroom.connections.django import state as django_state
from postroom.connections.handlers import interrupts
from postroom.connections.sqlalchemy import client as sqlalchemy
from postroom.connections.sqlalchemy.uncommitted import UsedSessions, current_worker, has_finished
from postroom.errors import PutRefused
from postroom.store.failover import OtherServerError
from postroom.stores.mysql import connection as mysql_store
from postroom.stores.postgresql.home import tolerate_unreadable_home
from postroom.testing.effects import clients, recorder
from postroom.webhooks import views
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


class PublicOnly:
    """An object without its private attributes."""

    def __init__(self, target):
        self.target = target

    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self.target, name)


class PublicPool(PublicOnly):
    def __await__(self):
        return self.target.__await__()

    async def acquire(self):
        return PublicOnly(await self.target.acquire())

    async def release(self, connection, **options):
        await self.target.release(connection.target, **options)


def connection_of(module, **members):
    """Return a connection of this client that has only these members."""
    connection = type("Connection", (), {"__module__": module})()
    vars(connection).update(members)
    return connection


async def test_asyncpg_without_private_names_opens_commits_and_rolls_back(url):
    pool = asyncpg.create_pool(url, min_size=1, max_size=1)
    begin = asyncpg_transactions(PublicPool(pool))

    try:
        async with begin() as connection:
            await ours.require(connection)
            await connection.execute("create temporary table kept (id integer)")
        with pytest.raises(asyncpg.DivisionByZeroError):
            async with begin() as connection:
                await connection.execute("insert into kept values (1); select 1 / 0")

        assert await pool.fetchval("select count(*) from kept") == 0
    finally:
        pool.terminate()


@pytest.mark.parametrize("client", ["asyncpg", "aiomysql", "asyncmy"])
def test_a_connection_that_hides_its_database_belongs_to_no_tenant(client):
    assert tenants._database(connection_of(client), client) is None


@pytest.mark.parametrize("client", ["asyncpg", "psycopg"])
async def test_a_connection_that_hides_its_pool_stays_open_after_a_failover(client):
    closed = []
    pgconn = SimpleNamespace(finish=lambda: closed.append(client))
    connection = connection_of(client, terminate=pgconn.finish, pgconn=pgconn)

    await interrupts.discard_if_wrong_server(connection, OtherServerError("replaced"))

    assert closed == []


def test_aiosqlite_that_hides_its_connection_has_an_unknown_mode():
    assert sqlalchemy._peek_autocommit(object()) is None


async def test_mysql_without_its_last_result_asks_the_server():
    statements = []

    async def execute(sql, _values):
        statements.append(sql)

    driver = connection_of("pymysql", open=True, server_status=1, get_autocommit=lambda: True)

    assert await mysql.in_transaction(driver, execute)
    assert statements == ["DO 0"]


def test_a_handler_starts_on_pymysql_that_hides_its_socket(monkeypatch):
    driver = connection_of("pymysql", thread_id=lambda: 7)
    monkeypatch.setattr(interrupts.Interruption, "_drivers", lambda _: [driver])
    assert mysql.is_driver(driver)

    interruption = interrupts.Interruption(driver, on_mysql=True)

    assert interruption._sockets == {}


async def test_asyncmy_that_hides_its_transport_still_closes(monkeypatch):
    class Connection:
        is_closed = False

        async def connect(self):
            pass

        def close(self):
            self.is_closed = True

    monkeypatch.setattr(mysql_store, "Connection", Connection)
    driver = await mysql_store.log_in()

    driver.close()

    assert driver.is_closed


def test_a_django_block_without_the_mark_of_a_test_case_is_a_transaction():
    assert on_django._in_block(SimpleNamespace(atomic_blocks=[object()]))


def test_a_search_path_that_django_tenants_does_not_mark_counts_as_a_change(monkeypatch):
    monkeypatch.setattr(django_state, "is_in_handler", lambda: True)
    watch = django_state._Watch(SimpleNamespace(connect=None, close=None, execute_wrappers=[]))

    watch.execute(lambda _sql: None, "SET search_path = east")

    assert watch.is_changed


def test_a_django_request_with_another_cache_gives_its_body():
    assert views._read_django(SimpleNamespace(read=BytesIO(b"paid").read), 100) == b"paid"


def test_django_settings_that_hide_their_origin_count_as_overridden(monkeypatch):
    from postroom.integrations.django import isolation  # noqa: PLC0415

    settings = SimpleNamespace(POSTROOM={"broker": "memory:"})
    monkeypatch.setattr(isolation, "django_settings", settings)

    assert isolation._overridden() == {"POSTROOM_BROKER"}


async def test_the_job_of_a_thread_pool_is_known_to_have_finished(monkeypatch):
    monkeypatch.setattr("concurrent.futures.thread.__name__", "elsewhere")

    async with UsedSessions():
        with await_check.AwaitCheck():
            assert has_finished(await asyncio.to_thread(current_worker, None))


def test_a_thread_pool_that_hides_its_job_counts_as_a_running_thread():
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        worker = pool.submit(current_worker, None).result()

        assert isinstance(worker, threading.Thread)
        assert not has_finished(worker)
    assert has_finished(worker)


async def test_a_task_that_hides_whether_its_error_was_read_counts_as_handled():
    check = await_check.AwaitCheck()
    task = SimpleNamespace(result=pytest.fail)
    check.failures.append(await_check._Failure(object(), ValueError(), task))

    await check.finish(object())


def test_an_http_client_with_other_inner_parts_still_runs_in_the_testing_tools(monkeypatch):
    urls = []
    monkeypatch.setattr(clients, "_http", lambda _method, url, _headers: urls.append(url))
    request = SimpleNamespace(method="POST", url="/orders", headers={})

    with ExitStack() as undo, clients._http_client(object()):
        recorder.surround(undo, "httpx:Client._renamed", pytest.fail)
    clients._httpx(object(), request)
    clients._aiohttp(SimpleNamespace(headers={}), "POST", "/orders")

    assert urls == ["/orders", "/orders"]


def test_asyncpg_is_left_alone_without_its_function_for_the_home_folder(monkeypatch):
    monkeypatch.delattr(asyncpg.connect_utils, "_dot_postgresql_path")

    tolerate_unreadable_home.__wrapped__()

    assert not hasattr(asyncpg.connect_utils, "_dot_postgresql_path")
