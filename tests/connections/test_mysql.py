"""What differs on MySQL: autocommit, deadlocks that end a transaction, cursors, error numbers."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from importlib import import_module

import pymysql
import pytest
import sqlalchemy as sa

from postroom import Inbox, Message, Outbox, SyncOutbox
from postroom.connections import mysql_transactions
from postroom.connections.at_once import Awaited
from postroom.connections.failures.outages import code_of, conflict, disk_full, outage, wrong_server
from postroom.connections.failures.redaction import error_text
from postroom.connections.failures.sqlstates import is_transient
from postroom.errors import NoTransaction, PutRefused, SettingsError
from postroom.store.statement import Statement
from postroom.stores.mysql import MysqlStore
from tests.connections.kinds import MYSQL_KINDS, mysql_shop
from tests.connections.mysql import CLIENTS, lose_deadlock, mysql_place, on_servers, result
from tests.support.waiting import until

DEFAULT = ("pymysql", "mysqldb", "asyncmy", "aiomysql", "Session-mysqldb", "AsyncSession-aiomysql")


def event():
    return Message(type="shop.order-placed", payload=b"{}")


def messages(place):
    return [one for (one,) in place.query("select id from postroom_outbox order by seq")]


def sql_on(shop):
    return lambda sql: shop.run(Statement(sql, [{}]))


@pytest.fixture(params=on_servers(CLIENTS, DEFAULT))
def client(request):
    name, server = request.param
    with mysql_place(server) as place:
        yield name, place


@pytest.fixture(params=on_servers(["any"], ["any"]))
def place(request):
    with mysql_place(request.param[1]) as place:
        yield place


@pytest.fixture(params=on_servers(MYSQL_KINDS, DEFAULT, lambda kind: kind.name))
async def caller(request):
    kind, server = request.param
    with mysql_place(server) as place:
        async with kind.connect(place, place.store) as shop:
            yield shop, place


async def test_autocommit_off_counts_as_a_transaction(client):
    name, place = client
    async with mysql_shop(name, place, place.store, autocommit=False) as shop:
        await shop.put(event())
        await shop.rollback()
        (kept,) = await shop.put(event())
        before = messages(place)
        await shop.commit()

    assert (before, messages(place)) == ([], [kept.id])


async def test_shared_and_differing_values_of_one_put_are_stored(client):
    name, place = client
    options = {"stmt_cache_size": 8} if name == "asyncmy" else {}  # prepares on the server
    values = [(None, b"", "a"), ("k'\\", b"\xff'\\", "a"), ("ключ", b"", "é")]
    for puts in (values, values[:1], values[1:2] * 2):
        async with mysql_shop(name, place, place.store, autocommit=False, **options) as shop:
            await shop.put(*(Message(key=key, payload=body, type=kind) for key, body, kind in puts))
            await shop.commit()

    stored = place.query("select `key`, payload, type from postroom_outbox order by seq")
    assert stored == [
        *values,
        values[0],
        values[1],
        values[1],
    ]


async def test_a_put_is_one_statement(client):
    name, place = client
    count = Statement("", [{}], steps=_questions)
    async with mysql_shop(name, place, place.store, autocommit=False) as shop:
        before = await shop.run(count)
        await shop.order("a")
        await shop.put(event())

        assert await shop.run(count) - before == len(["order", "put", "count"])


async def _questions(executor):
    return int((await executor.rows("show session status like 'Questions'", {}))[0][1])


@pytest.mark.parametrize("autocommit", [False, True])
async def test_a_put_after_a_swallowed_deadlock_is_refused(client, autocommit):
    name, place = client
    async with mysql_shop(name, place, place.store, autocommit=autocommit) as shop:
        cursor = shop.connection.cursor()
        cursor = await cursor if name == "aiomysql" else cursor
        await shop.begin()
        await shop.order("lost")
        with pytest.raises(Exception, match="1213") as deadlock:
            await lose_deadlock(place, cursor.execute)
        if autocommit:  # only then does a later statement not hide it
            await result(cursor.execute("select 1"))

        with pytest.raises(NoTransaction):
            await shop.put(event())
        await shop.rollback()
        await shop.begin()
        (kept,) = await shop.put(event())
        await shop.commit()

    assert conflict(deadlock.value)
    assert code_of(deadlock.value) is None
    assert (messages(place), place.query("select id from orders")) == ([kept.id], [])


@pytest.mark.parametrize(
    "case", on_servers([one for one in MYSQL_KINDS if "-" in one.name], DEFAULT, lambda k: k.name)
)
async def test_sqlalchemy_remembers_a_deadlock_until_the_rollback(case):
    kind, server = case
    with mysql_place(server) as place:
        async with kind.connect(place, place.store) as shop:
            await shop.begin()
            await shop.put(event())
            with pytest.raises(sa.exc.DBAPIError) as masked:
                async with shop.savepoint():
                    await lose_deadlock(place, sql_on(shop))
            await shop.order("later")

            with pytest.raises(NoTransaction, match="deadlock"):
                await shop.put(event())
            await shop.rollback()
            await shop.begin()
            (kept,) = await shop.put(event())
            await shop.commit()

        assert conflict(masked.value), "although the rollback to the savepoint failed with 1305"
        assert messages(place) == [kept.id]


async def test_once_raises_the_deadlock_and_not_the_missing_savepoint(caller):
    shop, place = caller
    await shop.begin()

    with pytest.raises(Exception, match="1213") as caught:
        async with shop.once("billing", "m"):
            await lose_deadlock(place, sql_on(shop))
    await shop.rollback()

    assert "ended the transaction" in caught.value.__notes__[0]


async def test_once_fails_if_its_block_swallows_a_deadlock(caller):
    shop, place = caller

    async def swallow():
        with suppress(Exception):
            await lose_deadlock(place, sql_on(shop))

    await shop.begin()
    with pytest.raises(Exception, match=r"1305|deadlock"):
        async with shop.once("billing", "m"):
            await swallow()
    await shop.rollback()


async def test_once_survives_many_savepoints_inside_it(caller):
    shop, place = caller
    await shop.begin()
    async with shop.once("billing", "m"):
        for _ in range(9):
            await shop.put(event(), event())
    await shop.commit()

    assert len(messages(place)) == 18


async def test_a_lock_timeout_is_a_conflict_and_keeps_the_transaction(caller):
    shop, place = caller
    await shop.begin()
    await shop.order("a")
    place.query("begin")
    place.query("update stock set pieces = 0")
    with pytest.raises(Exception, match=r"1205|3572") as caught:
        await sql_on(shop)("select 1 from stock for update nowait")
    place.query("rollback")

    (kept,) = await shop.put(event())
    await shop.commit()

    assert conflict(caught.value)
    assert (messages(place), place.query("select id from orders")) == ([kept.id], [("a",)])


async def test_errors_are_classified_by_number(caller):
    shop, place = caller

    async def error_of(work):
        with pytest.raises(Exception, match=r"\(\d{4}, ") as caught:
            await work
        return caught.value

    await shop.begin()
    syntax = await error_of(sql_on(shop)("select from 'secret'"))
    full = await error_of(sql_on(shop)("signal sqlstate 'HY000' set mysql_errno = 1114"))
    lookalike = await error_of(
        sql_on(shop)("signal sqlstate '40001' set message_text = 'Deadlock'")
    )
    missing = await error_of(shop.run(MysqlStore(place.url, prefix="no_").mark("billing", "m")))
    await shop.rollback()
    await shop.begin()
    await sql_on(shop)("start transaction read only")
    refused = await error_of(shop.put(event()))
    place.kill_sessions()
    await until(lambda: not place.sessions())
    lost = await error_of(shop.order("a"))

    assert [outage(one) for one in (syntax, lookalike, missing)] == [None] * 3
    assert "secret" not in error_text(getattr(syntax, "orig", syntax))
    assert disk_full(full)
    assert "postroom init" in missing.__notes__[0]
    assert wrong_server(refused)
    assert "connection" in outage(lost)


async def test_errors_of_connecting_are_outages_and_only_some_pass(client):
    name, place = client
    errors = []
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        refusing = {"host": "127.0.0.1", "port": deaf.getsockname()[1]}
        for options in (refusing, {"database": "postroom_none"}):
            with pytest.raises(Exception, match=r"\(\d{4}, ") as caught:
                await result(place.connect(name, **options))
            errors.append(caught.value)

    assert all(outage(error) for error in errors)
    assert [is_transient(error) for error in errors] == [True, False]


async def test_any_default_cursor_class_works_and_warnings_stay_on_the_server(client, caplog):
    name, place = client
    cursors = import_module(f"{'MySQLdb' if name == 'mysqldb' else name}.cursors")
    option = {"cursor_cls" if name == "asyncmy" else "cursorclass": cursors.SSDictCursor}

    async def steps(executor):
        return (await executor.rows("select cast('7 of 100%' as signed) + :n", {"n": 1}))[0][0]

    async with mysql_shop(name, place, place.store, **option) as shop:
        await shop.begin()
        found = await shop.run(Statement("", [{}], steps=steps))
        seen = [await shop.first("billing", "m") for _ in range(2)]

    assert (found, seen, caplog.records) == (8, [True, False], [])


async def test_sqlalchemy_emits_no_warnings_either(caller, caplog):
    shop, _ = caller
    await shop.begin()

    assert await sql_on(shop)("select cast('7 of 100%' as signed)") == 1
    assert caplog.records == []


async def test_the_unread_rows_of_an_unbuffered_cursor_are_kept(client):
    name, place = client
    cursors = import_module(f"{'MySQLdb' if name == 'mysqldb' else name}.cursors")
    async with mysql_shop(name, place, place.store, autocommit=False) as shop:
        cursor = shop.connection.cursor(cursors.SSCursor)
        cursor = await cursor if name == "aiomysql" else cursor
        await result(cursor.execute("select article from stock"))

        with pytest.raises(Exception, match=r"unread rows|out of sync"):
            await shop.put(event())

        if name != "mysqldb":  # which raises its own error, also for the cursor
            assert list(await result(cursor.fetchall())) == [("a",), ("b",)]
            await result(cursor.close())


def test_sqlalchemy_in_autocommit_mode_is_refused(place):
    engine = place.engine("pymysql", isolation_level="AUTOCOMMIT")

    with engine.begin() as connection, pytest.raises(NoTransaction, match="AUTOCOMMIT"):
        SyncOutbox(place.store).put(connection, event())
    engine.dispose()


def test_an_unknown_sqlalchemy_driver_is_refused(place):
    engine = place.engine("pymysql")
    engine.dialect.driver = "mysqlconnector"

    with engine.begin() as connection, pytest.raises(PutRefused, match=r"use one of \w+\+pymysql"):
        SyncOutbox(place.store).put(connection, event())
    engine.dispose()


@asynccontextmanager
async def transaction(name, begin, place):
    """Yield the connection and a function that puts a message, for any client."""
    awaited = name.startswith("a")
    outbox = (Outbox if awaited else SyncOutbox)(place.store)
    async with begin() if awaited else Awaited(begin()) as connection:
        yield connection, lambda: result(outbox.put(connection, event()))


async def test_transactions_commit_roll_back_and_reuse_the_connection(client):
    name, place = client
    begin = mysql_transactions(lambda: place.connect(name, autocommit=True))

    with suppress(KeyError):
        async with transaction(name, begin, place) as (first, put):
            await put()
            raise KeyError
    async with transaction(name, begin, place) as (second, put):
        (kept,) = await put()
        inside = messages(place)
    begin.close()

    assert first is second
    assert (inside, messages(place)) == ([], [kept.id])
    await until(lambda: not place.sessions())


async def test_transactions_replace_lost_and_read_only_connections(client):
    name, place = client
    options = [{}, {}, {"init_command": "set session transaction read only"}]
    begin = mysql_transactions(lambda: place.connect(name, **options.pop()))

    with pytest.raises(Exception, match="1792"):
        async with transaction(name, begin, place) as (_, put):
            await put()
    for _ in range(2):
        async with transaction(name, begin, place) as (_, put):
            await put()
        place.kill_sessions()
        await until(lambda: not place.sessions())
    begin.close()

    assert (len(messages(place)), options) == (2, [])


async def test_transactions_name_a_wrong_argument(place):
    with place.connect("pymysql") as connection, pytest.raises(SettingsError, match="lambda"):
        mysql_transactions(connection)
    with pytest.raises(SettingsError, match="got a dict"), mysql_transactions(dict)():
        pass
    with (
        pytest.raises(SettingsError, match="asyncmy or aiomysql for `async with`"),
        mysql_transactions(lambda: place.connect("asyncmy"))(),
    ):
        pass
    with pytest.raises(SettingsError, match="PyMySQL or mysqlclient for `with`"):
        async with mysql_transactions(lambda: place.connect("pymysql"))():
            pass


async def test_of_three_copies_the_deadlocked_one_is_retried(place):
    """The first rolls back; the two that wait for it then deadlock on the inbox key."""
    inbox, tries, effects = Inbox(place.store, "billing"), [], []
    transactions = mysql_transactions(lambda: place.connect("pymysql"))

    def begin():
        tries.append(threading.get_ident())
        return transactions()

    with ThreadPoolExecutor(2) as threads, place.connect("pymysql") as first:
        assert inbox.first(first, "m")
        copies = [threads.submit(inbox.apply, begin, "m", effects.append) for _ in range(2)]
        await until(lambda: place.copies_wait(2))
        first.rollback()
        results = sorted(await asyncio.gather(*map(asyncio.wrap_future, copies)))
    transactions.close()

    assert (results, len(effects)) == ([False, True], 1)
    assert len(tries) > len(copies)


def test_values_in_messages_are_hidden_and_names_are_kept():
    def text(number, message):
        return error_text(pymysql.OperationalError(number, message))

    assert text(1062, "Duplicate entry 'o'brien' for key 'orders.PRIMARY'") == (
        "errno 1062: Duplicate entry (not shown) for key 'orders.PRIMARY'"
    )
    assert "ann" not in text(3140, 'Invalid JSON text: "x" in value "ann"')
    assert "shop.orders" in text(1146, "Table 'shop.orders' doesn't exist")
