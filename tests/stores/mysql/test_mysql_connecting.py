"""Lost connections, credentials, TLS and failover on MySQL and MariaDB."""

import asyncio
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from unittest.mock import patch
from urllib.parse import urlsplit

import asyncmy
import pymysql
import pytest

from postroom import Inbox
from postroom.connections import mysql_transactions
from postroom.errors import StoreError, StoreUnavailable
from postroom.lab.servers.proxy import Proxy
from postroom.store import Kept
from postroom.store.outcome import Retry
from postroom.stores.mysql import MysqlStore, Timeouts
from postroom.stores.mysql.connection import MysqlConnection, log_in
from postroom.testing.conformance.stage import message, sent
from tests.stores.mysql.fixtures import (
    BOTH,
    FLAVOURS,
    SERVERS,
    own_server,
    script,
    stage_on,
    transaction,
)
from tests.support.certificates import certificates
from tests.support.mysql import connect_arguments, database, query
from tests.support.store_writes import expected, prepare, relay_and_operate


@pytest.fixture(params=SERVERS)
def url(request, empty_tables):
    return empty_tables(request.param)


@contextmanager
def proxied(url):
    parts = urlsplit(url)
    with Proxy(parts.hostname, parts.port) as proxy:
        yield proxy, url.replace(f":{parts.port}/", f":{proxy.port}/")


async def cipher(url, **options):
    async with stage_on(url, **options) as stage:
        status = "show session status like 'Ssl_cipher'"
        rows = await stage.store._pool.run(None, lambda tx: tx.fetch(status, {}), checked=False)
        return rows[0][1]


async def test_a_connection_that_died_while_idle_is_replaced(url):
    with proxied(url) as (proxy, through):
        async with stage_on(through) as stage:
            await asyncio.gather(stage.lease(), stage.store.stats(), stage.store.now())
            proxy.reset()

            assert len(await stage.lease()) == 64


async def test_a_commit_without_an_answer_is_not_repeated(url, monkeypatch):
    commit, commits = MysqlConnection.commit, []
    with proxied(url) as (proxy, through):

        async def lose(connection):
            commits.append(connection)
            proxy.reset()
            await commit(connection)

        async with stage_on(through) as stage:
            await stage.store.stats()
            monkeypatch.setattr(MysqlConnection, "commit", lose)

            with pytest.raises(StoreUnavailable, match="connection"):
                await stage.store.record("replay", actor="", detail="", count=1)

    assert len(commits) == 1


def short_timeout(store):
    """Shorten the timeout only for calls that must fail; on a busy machine, others would too."""
    return patch.object(store._pool, "_timeouts", Timeouts(statement=timedelta(milliseconds=100)))


async def test_a_silent_server_times_out_and_the_store_recovers(url):
    with proxied(url) as (proxy, through):
        async with stage_on(through, timeouts=Timeouts()) as stage:
            proxy.silence()
            with short_timeout(stage.store), pytest.raises(StoreUnavailable, match="timed out"):
                await stage.store.now()
            proxy.refuse()
            with pytest.raises(StoreUnavailable, match=r"could not be reached|was lost"):
                await stage.store.now()
            proxy.restore()

            assert await stage.store.now() == stage.clock.now()


@pytest.mark.parametrize("failure", ["refused login", "timeout"])
async def test_a_failure_leaves_no_socket_waiting_for_the_end_of_tls(url, failure, monkeypatch):
    loop, sockets = asyncio.get_running_loop(), []
    create_connection = loop.create_connection

    async def record(*arguments, **options):
        transport, protocol = await create_connection(*arguments, **options)
        sockets.append(transport.get_extra_info("socket"))
        return transport, protocol

    monkeypatch.setattr(loop, "create_connection", record)
    with proxied(url) as (proxy, through):
        if failure == "timeout":
            store = MysqlStore(through)
            await store.open()
            proxy.silence()
        else:
            proxy.slow(0.02)
            store = MysqlStore(f"{through}_missing")
        with short_timeout(store), pytest.raises(StoreUnavailable):
            await (store.now() if failure == "timeout" else store.open())
        await asyncio.sleep(0)  # an aborted transport closes its socket in the next iteration

        assert {socket.fileno() for socket in sockets} == {-1}
        await store.close()


async def test_a_locked_row_is_an_outage_and_changes_nothing(url):
    async with stage_on(url) as stage:
        lanes = await stage.lease()
        await stage.put(message("a"), message("b"))
        entries = await stage.read(lanes)
        async with transaction(url) as run:
            with pytest.raises(Exception, match="1062"):
                await run(stage.insert(message("b")))  # the duplicate locks the existing row
            with pytest.raises(StoreUnavailable, match=r"lock timeout.*1205"):
                await stage.settle(lanes, *map(sent, entries))

        assert len(await stage.settle(lanes, *map(sent, entries))) == 2


async def test_wrong_credentials_are_named_without_the_password(url):
    password = connect_arguments(url)["password"]
    for wrong, reason in [
        (url.replace(f":{password}@", ":s3cret@"), "refused the credentials"),
        (f"{url}_missing", "does not exist: create it"),
    ]:
        with pytest.raises(StoreUnavailable, match=reason) as refused:
            await MysqlStore(wrong).open()
        assert "s3cret" not in str(refused.value)


async def test_a_password_function_is_called_for_each_connection(url):
    password, calls = connect_arguments(url)["password"], []

    async def token():
        calls.append(1)
        return password

    async with stage_on(url.replace(f":{password}@", "@"), password=token) as stage:
        before = len(calls)
        await stage.store.close()
        await stage.store.open()

    assert 0 < before < len(calls)


@pytest.mark.parametrize("server", BOTH)
async def test_tls_is_used_if_the_server_offers_it(server):
    offered = query(server.url, "show variables like 'have_ssl'") != [("have_ssl", "DISABLED")]
    plain = f"{server.url}?ssl_mode=disabled&allow_public_key_retrieval=true"

    assert bool(await cipher(server.url)) == offered
    assert not await cipher(plain)
    for options in ("ssl=true", "ssl-mode=REQUIRED&ssl_verify_cert=true&ssl_verify_identity=true"):
        with pytest.raises(StoreError, match="not accepted" if offered else "does not offer TLS"):
            await cipher(f"{server.url}?{options}")


@pytest.mark.parametrize("server", SERVERS[:1])  # MySQL, which offers TLS by default
async def test_a_failed_handshake_is_no_reason_to_log_in_without_tls(server, monkeypatch):
    """The server may be restarting, and be back for the next try."""
    tries = []

    def fail_once(**options):
        tries.append(options["ssl"] is not None)
        if len(tries) == 1:
            raise asyncmy.errors.OperationalError(2003, "Can't connect")
        return log_in(**options)

    monkeypatch.setattr("postroom.stores.mysql.server.log_in", fail_once)
    store = MysqlStore(server.url)
    with pytest.raises(StoreUnavailable, match="could not be reached"):
        await store.open()
    await store.open()
    await store.close()

    assert tries == [True, True]


def after_login(monkeypatch, sql):
    """Run SQL on each of the store's connections, as the server does with `init_connect`."""
    monkeypatch.setattr(
        "postroom.stores.mysql.server.log_in", lambda **options: log_in(**options, init_command=sql)
    )


@pytest.mark.parametrize("server", BOTH)
@pytest.mark.parametrize(
    "sql", ["set names utf8mb3", "set names latin1", "set character_set_results = ascii"]
)
async def test_text_survives_the_sessions_character_set(server, sql, empty_tables, monkeypatch):
    text, url = "é\N{GRINNING FACE}", empty_tables(server)
    after_login(monkeypatch, sql)
    put = replace(message(text, key=text), headers={"note": text})

    async with stage_on(url) as stage:
        async with transaction(url, init_command=sql) as run:
            await run(stage.insert(put))
        lanes = await stage.lease()
        (entry,) = await stage.read(lanes)
        await stage.store.record("replay", actor=text, detail="", count=1)

        assert entry.message == put
        assert await stage.settle(lanes, sent(entry)) == {entry.seq}
    assert query(url, "select actor from postroom_audit") == [(text,)]


@pytest.mark.parametrize("server", BOTH)
async def test_the_version_in_a_proxys_greeting_is_ignored(server, empty_tables, monkeypatch):
    async def through_proxy(**options):
        driver = await log_in(**options)
        driver.server_version = "8.0.11"
        return driver

    monkeypatch.setattr("postroom.stores.mysql.server.log_in", through_proxy)

    async with stage_on(empty_tables(server)) as stage:
        assert len(await stage.lease()) == 64


@pytest.mark.parametrize("server", BOTH)
async def test_sessions_may_start_in_another_sql_dialect(server, empty_tables, monkeypatch):
    url = empty_tables(server)
    sql = f"set sql_mode = '{'ORACLE' if url.startswith('mariadb') else 'ANSI'}'"
    after_login(monkeypatch, sql)
    begin = mysql_transactions(lambda: pymysql.connect(**connect_arguments(url), init_command=sql))

    with closing(begin):
        assert Inbox(MysqlStore(url), "mail").apply(begin, "a", lambda _: None)
    script(url, "delete from postroom_inbox")
    with database(server.url) as empty:
        script(empty, f"{sql}; {MysqlStore(empty).schema()}")
        async with stage_on(empty) as stage:
            assert await stage.store.diagnose() == []
    async with stage_on(url) as stage, transaction(url, init_command=sql) as run:
        store, later = stage.store, stage.clock.now() + timedelta(days=1)
        assert await relay_and_operate(stage, await prepare(stage, 3)) == expected(3)
        early = Retry(delay=timedelta(days=1), error="", blocks=False)
        for statement in (
            mark := store.mark("billing", "a", key="k"),
            store.unmark(mark),
            stage.insert(replace(message("timer", deliver_at=later), payload=b"")),
            store.move(["timer"], later),
            store.cancel(["timer"]),
            store.start("billing", "a", 1, most=1),
            store.advance("billing", "k", 1),
            store.advance("billing", "k", 2, gapless_from=1),
            store.passed("billing", "k", 2),
            store.keep([Kept("billing", message("b", key="k"), early)]),
            store.hurry("billing", "k"),
            store.retain("billing", timedelta(days=1)),
            await store.located(),
        ):
            assert await run(statement) == 1, statement.name
        # ORACLE includes SIMULTANEOUS_ASSIGNMENT, which must not change the count.
        assert await run(store.start("billing", "a", 1, most=1)) == 0


@pytest.mark.parametrize("flavour", FLAVOURS)
async def test_certificates_are_verified_and_presented(flavour):
    with certificates() as folder, own_server(flavour, certificates=folder) as server:
        url, authority = server.url, f"ssl_ca={folder}/ca.pem"
        by_name = url.replace("127.0.0.1", "localhost")
        client = f"ssl_cert={folder}/client.pem&ssl_key={folder}/client.key"
        query(url, "alter user application@'127.0.0.1' require x509")

        assert await cipher(f"{url}?{authority}")
        assert await cipher(f"{by_name}?{authority}&ssl_mode=verify_ca")
        assert await cipher(f"{server.application_url}?{authority}&{client}")
        for wrong, reason in [
            (f"{by_name}?{authority}", "certificate is not accepted"),
            (f"{url}?ssl_mode=verify_ca", "certificate is not accepted"),
            (f"{url}?ssl_ca={folder}/absent.pem", "cannot load the TLS files"),
            (f"{server.application_url}?{authority}", "refused the credentials"),
        ]:
            with pytest.raises(StoreError, match=reason):
                await cipher(wrong)


@pytest.mark.parametrize("flavour", FLAVOURS)
async def test_the_store_works_whatever_the_servers_defaults(flavour):
    settings = {
        "init_connect": "set autocommit = 0, sql_safe_updates = 1, sql_select_limit = 2",
        "sql_mode": "ANSI,NO_BACKSLASH_ESCAPES",
        "auto_increment_increment": "3",
        "transaction_isolation": "REPEATABLE-READ",
        "default_storage_engine": "MyISAM",
        "default_time_zone": "-11:00",
        "log_bin": "binlog",
        "server_id": "1",
    }
    with own_server(flavour, settings=settings) as server:
        async with stage_on(server.application_url) as stage:
            stage.hooks.url = server.url  # `init_connect` skips administrators
            await stage.store.migrate()

            assert await relay_and_operate(stage, await prepare(stage, 5)) == expected(5)
            assert await stage.store.diagnose() == []


@pytest.mark.parametrize("flavour", FLAVOURS)
async def test_the_store_follows_the_writable_host(flavour):
    """The account is an administrator's, which `read_only` alone would not stop."""
    with own_server(flavour) as first, own_server(flavour) as second:
        for server in (first, second):
            async with stage_on(server.url) as stage:
                await stage.store.migrate()
        query(first.url, "set global read_only = 1")
        both = first.url.replace("/postroom", f",127.0.0.1:{second.port}/postroom")

        def relays():
            names = "select name from postroom_relay where name <> ''"
            return [[name for (name,) in query(one.url, names)] for one in (first, second)]

        async with stage_on(both) as stage:
            await stage.lease("one")
            query(second.url, "set global read_only = 1")
            with pytest.raises(StoreUnavailable, match="read-only"):
                await stage.lease("nobody")
            assert (await stage.store.stats()).schema_version == 7
            query(first.url, "set global read_only = 0")
            await stage.lease("two")
            assert relays() == [[b"two"], [b"one"]]

            first.kill()
            query(second.url, "set global read_only = 0")
            await stage.lease("three")
            assert len((await stage.store.stats()).relays) == 2


@pytest.mark.parametrize("flavour", FLAVOURS)
async def test_every_kind_of_read_only_host_is_skipped(flavour):
    with own_server(flavour) as reader, own_server(flavour) as writer:
        for server in (reader, writer):
            script(server.url, MysqlStore(server.url).schema())
        both = reader.url.replace("/postroom", f",127.0.0.1:{writer.port}/postroom")

        async def check():
            async with stage_on(both) as stage:
                assert len(await stage.lease()) == 64
            async with stage_on(reader.url) as stage:
                with pytest.raises(StoreUnavailable, match="read-only"):
                    await stage.lease()

        if flavour == "mysql":
            query(reader.url, "alter database postroom read only = 1")
            await check()
            query(reader.url, "alter database postroom read only = 0")
        settings = reader.settings
        for name, value in [
            ("innodb-read-only", "ON"),
            ("transaction-read-only", "ON"),
            ("innodb-force-recovery", "4" if flavour == "mysql" else "5"),
        ]:
            reader.stop()
            reader.settings = {**settings, name: value}
            reader.start()
            await check()


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize(
    ("text", "is_outage"), [("An error occurred in multi-table update", True), ("other", False)]
)
async def test_a_joined_update_that_a_kill_ends_is_an_outage(server, text, is_outage):
    signal = f"signal sqlstate 'HY000' set mysql_errno = 1105, message_text = '{text}'"
    with database(server.url) as url:
        store = MysqlStore(url)
        await store.open()
        await store.migrate()

        with pytest.raises(StoreError, match=text) as raised:
            await store._dialect.write(lambda tx: tx.script(signal))
        await store.close()

    assert isinstance(raised.value, StoreUnavailable) is is_outage
