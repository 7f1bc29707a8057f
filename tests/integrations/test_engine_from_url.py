"""The engine of `from_url`: other clients' options, idle connections, and engine options."""

import asyncio
import os
import socket
import subprocess
import sys
from unittest.mock import Mock

import pytest
from sqlalchemy import URL, create_engine, event, make_url, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.util import greenlet_spawn

from postroom import Postroom
from postroom.app.engine.liveness import _descriptor
from postroom.app.wiring import resources_of
from postroom.connections.failures.logins import connect_failure
from postroom.errors import SettingsError
from tests.support import mysql
from tests.support.engines import engine_query
from tests.support.servers import client as import_client
from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.support.waiting import until

POSTGRESQL = pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
MYSQL = pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))


@pytest.fixture(params=["psycopg", "psycopg_async", "psycopg2", "asyncpg"])
def postgresql_url(request, server):
    return server.url.replace("://", f"+{request.param}://")


@pytest.fixture(params=["pymysql", "mysqldb", "asyncmy", "aiomysql"])
def mysql_url(request, server):
    if request.param == "mysqldb":
        import_client("MySQLdb")
    return server.url.replace("://", f"+{request.param}://")


@POSTGRESQL
async def test_postgresql_clients_read_the_same_options(postgresql_url):
    options = "pgbouncer=true&sslmode=prefer&connect_timeout=60s&search_path=a,%20b&keepalives=1"

    async with engine_query(f"{postgresql_url}?{options}") as scalar:
        assert await scalar("show search_path") == "a, b"


async def tcp_options(url):
    """Return the keepalive switch, its idle seconds, and the limit on unacknowledged data."""
    database = resources_of(Postroom.from_url(url)).database

    def read():
        with database.engine.connect() as connection:
            descriptor = _descriptor(connection.connection.driver_connection)
            with socket.socket(fileno=os.dup(descriptor)) as duplicate:
                return (
                    duplicate.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE),
                    duplicate.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE),
                    duplicate.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT),
                )

    try:
        return await greenlet_spawn(read)
    finally:
        await database.release()


LINUX = pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's socket options")


@LINUX
@POSTGRESQL
async def test_postgresql_connections_notice_a_silent_network(postgresql_url):
    assert await tcp_options(postgresql_url) == (1, 30, 60_000)


@LINUX
@MYSQL
async def test_mysql_connections_notice_a_silent_network(mysql_url):
    assert await tcp_options(mysql_url) == (1, 30, 60_000)


@LINUX
@POSTGRESQL
async def test_the_url_overrides_the_network_timeouts_of_libpq(server):
    assert await tcp_options(f"{server.url}?keepalives_idle=7&tcp_user_timeout=0") == (1, 7, 0)


@POSTGRESQL
async def test_options_name_the_database_and_the_schema(postgresql_url):
    url = f"{postgresql_url}_missing?database={make_url(postgresql_url).database}&currentSchema=a"

    async with engine_query(url) as scalar:
        assert await scalar("show search_path") == "a"


@POSTGRESQL
async def test_a_blank_search_path_is_kept(server):
    url = server.url.replace("://", "+asyncpg://")
    options = {"connect_args": {"server_settings": {"search_path": ""}, "direct_tls": False}}

    async with engine_query(url, engine_options=options) as scalar:
        assert await scalar("select current_schema()") is None


@POSTGRESQL
@pytest.mark.parametrize(("read_only", "role"), [("off", "read-write"), ("on", None)])
def test_libpq_prefers_a_writable_host(server, read_only, role):
    url = make_url(server.url)
    query = {"host": [f"{url.host}:{url.port}"] * 2, "default_transaction_read_only": read_only}
    url = URL.create("postgresql", url.username, url.password, database=url.database, query=query)
    engine = resources_of(
        Postroom.from_url(url.render_as_string(hide_password=False))
    ).database.engine

    with engine.connect() as connection:
        parameters = connection.connection.driver_connection.info.get_parameters()
    engine.dispose()

    assert parameters.get("target_session_attrs") == role


def test_an_unknown_tls_argument_is_named_as_it_was_written():
    engine = create_engine("mysql+pymysql://shop@db/shop", connect_args={"ssl": {"ssl_ca": "a"}})

    with pytest.raises(SettingsError, match=r"connect_args\['ssl'\]\['ssl_ca'\].*store=URL"):
        Postroom.from_engine(engine)


FORK_AND_EXIT = """
import os, sys
from sqlalchemy import text
from postroom import Postroom

app = Postroom.from_url(sys.argv[1])

def connection_id():
    with app.begin() as session:
        return session.scalar(text("select connection_id()"))

before = connection_id()
if os.fork() == 0:
    sys.exit()
os.wait()
print(connection_id() == before)
"""


@pytest.mark.soak
@MYSQL
def test_the_exit_of_a_forked_child_keeps_the_parents_connection(server):
    import_client("MySQLdb")
    command = [sys.executable, "-c", FORK_AND_EXIT, server.url.replace("://", "+mysqldb://")]

    assert subprocess.check_output(command, text=True) == "True\n"


@POSTGRESQL
async def test_a_later_listener_sets_the_arguments(server):
    def set_path(_dialect, _record, _positional, arguments):
        arguments["server_settings"] = {"search_path": "tenant"}

    async with engine_query(server.url.replace("://", "+asyncpg://")) as scalar:
        event.listen(scalar.engine, "do_connect", set_path)

        assert await scalar("show search_path") == "tenant"


@POSTGRESQL
async def test_a_setting_in_the_url_adds_to_pgoptions(server, monkeypatch):
    monkeypatch.setenv("PGOPTIONS", "-c search_path=tenant")

    async with engine_query(f"{server.url}?statement_timeout=50s&encoding=utf8") as scalar:
        assert await scalar("show search_path") == "tenant"
        assert await scalar("show statement_timeout") == "50s"


@POSTGRESQL
async def test_a_replaced_async_pool_opens_connections_concurrently(server):
    async with engine_query(server.url.replace("://", "+asyncpg://")) as scalar:
        scalar.engine.dispose(close=False)

        assert await asyncio.gather(*(scalar("select 1") for _ in range(4))) == [1] * 4


def test_libpq_names_a_certificate_that_it_cannot_read():
    cause = 'could not open certificate file "/home/shop/postgresql.crt": Permission denied'

    assert cause in connect_failure(f'connection to server at "db", port 5432 failed: {cause}')


@MYSQL
async def test_mysql_clients_read_the_same_options(mysql_url):
    options = "ssl-mode=PREFERRED&reconnect=true&init_command=set%20@shop%3D7"

    async with engine_query(f"{mysql_url}?{options}") as scalar:
        assert await scalar("select @shop") == 7


@MYSQL
async def test_no_mysql_client_continues_without_required_tls(mysql_url, server):
    lacks_tls = ("have_ssl", "DISABLED") in mysql.query(
        server.url, "show variables like 'have_ssl'"
    )
    cipher = "show session status where variable_name = 'Ssl_cipher' and value <> ''"

    async with engine_query(f"{mysql_url}?ssl-mode=REQUIRED") as scalar:
        if lacks_tls:
            with pytest.raises(OperationalError):
                await scalar(cipher)
        else:
            assert await scalar(cipher)


@POSTGRESQL
async def test_a_connection_that_postgresql_has_ended_is_replaced(postgresql_url):
    async with engine_query(postgresql_url) as scalar, engine_query(postgresql_url) as admin:
        ended = await scalar("select pg_backend_pid()")
        await admin(f"select pg_terminate_backend({ended}, 60000)")

        assert await scalar("select pg_backend_pid()") != ended


@MYSQL
async def test_a_connection_that_mysql_has_ended_is_replaced(mysql_url, server):
    listed = "select 1 from information_schema.processlist where id = %s"
    async with engine_query(mysql_url) as scalar:
        ended = await scalar("select connection_id()")
        mysql.query(server.url, f"kill {ended}")
        await until(lambda: not mysql.query(server.url, listed, ended))

        assert await scalar("select connection_id()") != ended


@POSTGRESQL
@pytest.mark.parametrize("has_socket", [True, False])
async def test_only_an_idle_connection_costs_a_round_trip(postgresql_url, has_socket, monkeypatch):
    clock = Mock(return_value=0)
    monkeypatch.setattr("postroom.app.engine.liveness.time", Mock(monotonic=clock))
    if not has_socket:  # a client has renamed a private attribute
        monkeypatch.setattr("postroom.app.engine.liveness._descriptor", lambda _: None)
    async with engine_query(postgresql_url) as scalar:
        ping = scalar.engine.dialect.do_ping = Mock(wraps=scalar.engine.dialect.do_ping)
        first = await scalar("select pg_backend_pid()")

        for clock.return_value, pings, is_kept in [(0.5, 0, True), (5, 1, True), (600, 1, False)]:
            assert (await scalar("select pg_backend_pid()") == first) == is_kept
            assert ping.call_count == pings


@POSTGRESQL
async def test_engine_options_reach_the_pool_and_the_client(postgresql_url):
    arguments = {"application_name": "shop"}
    if "asyncpg" in postgresql_url:
        arguments = {"server_settings": arguments, "command_timeout": 60}
    options = {"pool_size": 2, "connect_args": arguments}

    async with engine_query(postgresql_url, engine_options=options) as scalar:
        assert await scalar("show application_name") == "shop"
        assert scalar.engine.pool.size() == 2


@pytest.mark.parametrize("options", [{"pool_size": 2, "pool_sise": 2}, "pool_size=2"])
def test_wrong_engine_options_are_named(options):
    with pytest.raises(SettingsError, match="engine_options"):
        Postroom.from_url("sqlite:///shop.db", engine_options=options)


async def test_an_async_transaction_ends_in_one_task(tmp_path):
    tasks = []

    def create_task(loop, coroutine, **options):
        tasks.append(asyncio.Task(coroutine, loop=loop, **options))
        return tasks[-1]

    app = Postroom.from_url(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
    async with app.begin() as session:
        await session.execute(text("create table orders (id int)"))
        session.info["closed"] = False
        session.sync_session.close = lambda: session.info.update(closed=True)
        asyncio.get_running_loop().set_task_factory(create_task)
    asyncio.get_running_loop().set_task_factory(None)

    assert len(tasks) == 1
    assert session.info["closed"]
