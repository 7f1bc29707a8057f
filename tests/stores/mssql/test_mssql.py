"""The parts of the SQL Server store that run without a server."""

import asyncio
import logging
import socket
import threading

import pymssql
import pytest
from pymssql import _mssql

from postroom import Message
from postroom.connections.failures.sqlstates import is_transient
from postroom.drivers import open_store
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.store import Addressed
from postroom.stores.mssql import MssqlStore, Timeouts
from postroom.stores.mssql.binding import call
from postroom.stores.mssql.server import MssqlServer, require_options
from postroom.stores.mssql.thread import ConnectionThread
from postroom.stores.mssql.url import parse
from postroom.stores.polling.server import Cause
from tests.stores.mssql.fixtures import SQL, URL, sent
from tests.support.waiting import until

SECRET = "s3cr3t"  # noqa: S105


def threads():
    return [one for one in threading.enumerate() if one.name == "postroom-mssql"]


@pytest.mark.parametrize(
    "url",
    [
        f"mssql://ann:{SECRET}@host/shop?prefix=shop_&connections=2&poll_interval=1s",
        f"sqlserver://ann:{SECRET}@host/shop",
        f"mssql+pymssql://ann:{SECRET}@host:1433/shop?charset=utf8",
        f"mssql+pyodbc://ann:{SECRET}@host/shop?driver=ODBC+Driver+18+for+SQL+Server",
        f"mssql+pyodbc://ann:{SECRET}@host/shop?Encrypt=yes&TrustServerCertificate=yes",
    ],
)
def test_the_url_of_an_application_names_the_store(url):
    store = open_store(url)

    assert store.name == "mssql"
    assert SECRET not in store.url
    assert open_store(store.url).prefix == store.prefix


@pytest.mark.parametrize(
    ("rest", "server", "encryption"),
    [
        ("host/shop", "host:1433", "require"),
        ("[::1]:1500/shop?Encrypt=no", "[::1]:1500", "request"),
        ("host%5CEXPRESS/shop?encryption=off", "host\\EXPRESS", "off"),
        ("host\\express:1500/shop?TrustServerCertificate=yes", "host:1500", "require"),
    ],
)
def test_the_url_gives_the_arguments_of_pymssql(rest, server, encryption):
    url = parse(f"mssql://corp%5Cann:p%40ss@{rest}")

    assert (url.server, url.encryption) == (server, encryption)
    assert (url.user, url.password, url.database) == ("corp\\ann", "p@ss", "shop")


@pytest.mark.parametrize(
    ("url", "fix"),
    [
        (f"mssql+pyodbc://ann:{SECRET}@dsn", "name a user, a host and a database"),
        (f"mssql+pyodbc:///?odbc_connect=UID%3Dann%3BPWD%3D{SECRET}", "does not use ODBC"),
        (f"sqlserver://host;databaseName=shop;password={SECRET}", "name a user, a host"),
        (f"mssql://ann:{SECRET}@host,1433/shop", "host:port"),
        (f"mssql://ann:{SECRET}@host/shop?Encrypt=strict&TrustServerCertificate=yes", "TDS 8"),
        (f"mssql://ann:{SECRET}@host%0Aport/shop", "no host name"),
        (f"mssql://ann:{SECRET}@host/shop?Encrypt=maybe", "yes or no"),
        (f"mssql://ann:{SECRET}@host/shop?encryption=on", "one of require"),
        (f"mssql://ann:{SECRET}@host/shop?encription=off", "did you mean 'encryption'"),
        (f"mssql://ann:{SECRET}@host/shop?connect_timeout=0", "above 0"),
        (f"mssql://ann:{SECRET}@host/shop?prefix={'p' * 101}", "at most 100"),
    ],
)
def test_an_unusable_url_is_refused_with_the_fix(url, fix):
    with pytest.raises(SettingsError, match=fix) as refusal:
        open_store(url)

    assert SECRET not in str(refusal.value)


@pytest.mark.parametrize(
    ("name", "value", "kind", "literal"),
    [
        ("key", "it's \N{SNOWMAN}", "varbinary(8000)", "0x6974277320e29883"),
        ("payload", b"ascii", "varbinary(8000)", "0x6173636969"),
        ("payload", bytes(8001), "varbinary(max)", f"0x{'00' * 8001}"),
        ("topic", "", "varbinary(8000)", "0x"),
        ("key", None, "varbinary(8000)", "null"),
        ("delay", None, "bigint", "null"),
        ("blocks", True, "bigint", "1"),
        ("version", 0, "bigint", "0"),
        ("found", [(7, b"'", "'")], "nvarchar(max)", 'N\'[[7,"27","27"]]\''),
    ],
    ids=lambda value: repr(value)[:12],
)
def test_pymssql_sends_each_value_with_its_type_and_no_text_of_a_user(name, value, kind, literal):
    batch = sent(f"select :{name}, 'inbox:'", {name: value, "unused": object()})

    assert batch == (
        f"exec sys.sp_executesql N'set nocount on; select @{name}, ''inbox:''; select @@rowcount', "
        f"N'@{name} {kind}', @{name} = {literal}"
    )


def test_the_text_of_a_call_does_not_depend_on_the_values():
    first, second = (call("select :id, :seq", {"id": f"m{n}", "seq": n}) for n in (1, 22))

    assert first[0] == second[0]
    assert second[1] == {"id": b"m22", "seq": 22}


class Refusing:
    """A caller's client on which every insert violates a unique key."""

    async def rows(self, sql, _values):
        if "insert into" in sql:
            raise pymssql.IntegrityError(2627, "Violation of PRIMARY KEY constraint")
        return [(1,)]


async def test_a_lost_race_is_a_duplicate_except_for_a_put():
    store = MssqlStore(URL)
    put = store.insert([Addressed("default", Message(id="a", type="t", payload=b""))])

    assert await store.mark("billing", "a").steps(Refusing()) == 0
    assert await store.advance("billing", "k", 1).steps(Refusing()) == 1
    with pytest.raises(pymssql.IntegrityError):
        await put.steps(Refusing())


@pytest.mark.parametrize(
    ("number", "cause", "unavailable", "words"),
    [
        (1205, Cause.CONFLICT, True, "deadlock"),
        (3961, Cause.CONFLICT, True, "altered"),
        (2627, Cause.CONFLICT, False, "The text. (2627)"),
        (1222, Cause.OTHER, True, "lock timeout"),
        (3906, Cause.LOST, True, "read-only"),
        (20047, Cause.LOST, True, "lost"),
        (208, Cause.SCHEMA, False, "The text. (208)"),
        (229, Cause.OTHER, False, "grant the permissions"),
        (3952, Cause.OTHER, False, "ALLOW_SNAPSHOT_ISOLATION"),
    ],
)
def test_errors_are_told_by_number(number, cause, unavailable, words):
    server = MssqlServer(URL, SQL, timeouts=Timeouts(), password=None)
    text = "The text.DB-Lib error message 20018, severity 16:\nGeneral SQL Server error\n"
    error = _mssql.MSSQLDatabaseException((number, text))

    translated = server.translate(error)

    assert isinstance(error, server.errors)
    assert server.cause(error) is cause
    assert isinstance(translated, StoreUnavailable) == unavailable
    assert words in str(translated)
    assert "DB-Lib" not in str(translated)


def test_a_closed_connection_is_an_outage():
    server = MssqlServer(URL, SQL, timeouts=Timeouts(), password=None)
    error = _mssql.MSSQLDriverException("Not connected to any MS SQL server")

    assert server.cause(error) is Cause.LOST
    assert isinstance(server.translate(error), StoreUnavailable)


def test_only_the_missing_database_options_are_named():
    require_options(URL, "[shop]", versioned=True, snapshots=1, level=130)

    with pytest.raises(StoreError) as refusal:
        require_options(URL, "[shop]", versioned=False, snapshots=3, level=160)

    assert str(refusal.value).partition("run: ")[2] == (
        "ALTER DATABASE [shop] SET ALLOW_SNAPSHOT_ISOLATION ON; "
        "ALTER DATABASE [shop] SET READ_COMMITTED_SNAPSHOT ON;"
    )


async def test_a_refused_connection_is_an_outage_and_the_first_start_warns(caplog):
    login_timeout = _mssql.login_timeout
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        store = open_store(f"mssql://ann:{SECRET}@127.0.0.1:{closed.getsockname()[1]}/shop")

        for _ in range(2):
            with pytest.raises(StoreUnavailable, match=r"be reached.*refused") as outage:
                await store.open()

    (warning,) = caplog.records
    assert warning.levelno == logging.WARNING
    assert "experimental: not yet run against a server" in warning.message
    assert SECRET not in str(outage.value)
    assert is_transient(outage.value.__cause__)
    assert _mssql.login_timeout == login_timeout
    await until(lambda: not threads())


async def test_a_silent_host_times_out_while_the_login_still_blocks_its_thread():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        store = open_store(
            f"mssql://ann@127.0.0.1:{silent.getsockname()[1]}/db?connect_timeout=0.2"
        )

        with pytest.raises(StoreUnavailable, match="timed out"):
            await store.open()

        silent.settimeout(60)
        accepted, _ = silent.accept()
        assert threads()
        accepted.close()
    await until(lambda: not threads())


async def test_a_connection_is_closed_on_its_thread_after_the_running_call():
    events, started, released = [], threading.Event(), threading.Event()

    class Resource:
        def block(self):
            started.set()
            released.wait(60)
            events.append("returned")

        def close(self):
            events.append(f"closed on {threading.current_thread().name}")

    thread = ConnectionThread(Resource)
    calls = [asyncio.ensure_future(thread.run(Resource.block)) for _ in range(2)]
    await until(started.is_set)

    for one in calls:
        one.cancel()
    await asyncio.wait(calls)
    thread.stop()
    assert events == []
    released.set()

    await until(lambda: not threads())
    assert events == ["returned", "closed on postroom-mssql"]
