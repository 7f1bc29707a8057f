"""Values are stored exactly, whatever the settings of the caller's session."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pymysql
import pytest
from asyncmy.constants.CLIENT import FOUND_ROWS

from postroom.connections.failures.redaction import error_text
from postroom.message import Message, State
from postroom.operations.dead.causes import cause_of
from postroom.store import Kept, Query
from postroom.store.lane import lane_of
from postroom.stores.mysql import MysqlStore
from postroom.testing.conformance.stage import ALL, dead, message
from tests.stores.mysql.fixtures import SERVERS, Executor, stage_on, transaction
from tests.support.mysql import connect_arguments, database, query

TEXT = "\N{GRINNING FACE} \\ ' \" %s :id \N{LATIN SMALL LETTER O WITH DIAERESIS} "
SESSIONS = {
    "latin1": {"charset": "latin1"},
    "utf8mb3": {"init_command": "set names utf8mb3"},
    "not strict": {"sql_mode": ""},
    "ansi": {"sql_mode": "ANSI,NO_BACKSLASH_ESCAPES,NO_AUTO_VALUE_ON_ZERO"},
    "safe updates": {"init_command": "set sql_safe_updates = 1"},
    "found rows": {"client_flag": FOUND_ROWS},
    "time zone": {"init_command": "set time_zone = '+13:00'"},
}


@pytest.fixture(params=SERVERS)
def url(request, empty_tables):
    return empty_tables(request.param)


@pytest.mark.parametrize("session", SESSIONS.values(), ids=SESSIONS)
async def test_text_times_and_counts_are_the_same_in_every_session(url, session):
    later = datetime(2100, 1, 2, 3, 4, 5, 678901, tzinfo=UTC)
    full = Message(
        id=TEXT,
        key=TEXT,
        type=TEXT,
        topic=TEXT,
        headers={"name": TEXT},
        payload=bytes(range(256)),
        deliver_at=later,
    )
    plain = replace(full, id="plain", deliver_at=None, version=7, expires_at=later)
    async with stage_on(url, clock=None) as stage:
        store, before = stage.store, await stage.store.now()
        twice = [
            store.mark(TEXT, TEXT, key=TEXT),
            store.keep([Kept(TEXT, message("stored"))]),
            store.start(TEXT, TEXT, 1, most=1),
            store.advance(TEXT, TEXT, 1),
            store.advance(TEXT, TEXT, 2, gapless_from=1),
        ]
        async with transaction(url, **session) as run:
            assert await run(stage.insert(full)) == 1
            assert await run(stage.insert(plain)) == 1
            assert [[await run(one), await run(one)] for one in twice] == [[1, 0]] * len(twice)
            assert await run(store.passed(TEXT, TEXT, 2)) == 1
            assert await run(store.move([TEXT], later)) == 1
            assert await run(store.unmark(twice[0])) == 1

        row = await stage.row(TEXT)
        assert (row.message, row.due_at) == (full, later)
        assert (other := await stage.row("plain")).message == plain
        assert before < row.created_at < other.created_at < await store.now()
        assert abs(before - datetime.now(UTC)) < timedelta(minutes=20)


async def test_filters_compare_bytes(url):
    names = ["a", "A", "a ", "\N{LATIN SMALL LETTER A WITH GRAVE}"]
    async with stage_on(url) as stage:
        for name in names:
            await stage.put(message(name, name, kind=name, topic=name), route=name)

        for name in names:
            filters = [{"ids": [name]}, *({one: name} for one in ("route", "key", "type", "topic"))]
            for given in filters:
                for find in (stage.store.find, stage.store.search):
                    assert [e.message.id for e in await find(Query(**given), limit=9)] == [name]


def test_what_a_session_could_truncate_is_refused():
    store = MysqlStore("mysql://user@host/database")
    wide = "\N{SNOWMAN}"

    with pytest.raises(ValueError, match="consumer's name may have at most 249 bytes"):
        store.mark(wide * 84, "1")
    with pytest.raises(ValueError, match="route may have at most 255 bytes"):
        store.keep([Kept(wide * 84, message("1"))])


async def test_a_batch_takes_few_statements_of_limited_size(url, monkeypatch):
    sizes, change = [], Executor.change

    async def measure(executor, sql, values):
        sizes.append(await change(executor, sql, values))
        return sizes[-1]

    monkeypatch.setattr(Executor, "change", measure)
    large = [message(f"large {n}", payload=b"x" * 400_000) for n in range(5)]
    async with stage_on(url) as stage:
        await stage.put(*(message(str(n)) for n in range(200)), *large)

    assert sizes == [100, 100, 2, 2, 1]


async def test_a_put_changes_last_insert_id_and_a_mark_does_not(url):
    async def last_insert_id(executor):
        return (await executor.rows("select last_insert_id()", {}))[0][0]

    async with stage_on(url) as stage:
        probe = type("Probe", (), {"steps": staticmethod(last_insert_id)})
        async with transaction(url, init_command="do last_insert_id(7000000)") as run:
            await run(stage.store.mark("shipping", "1"))
            after_mark = await run(probe)
            await run(stage.insert(message("a")))
            after_put = await run(probe)

        assert (after_mark, after_put) == (7_000_000, (await stage.row("a")).seq)


async def test_another_program_writes_a_row_with_few_columns(url):
    insert = (
        "insert into postroom_outbox (id, lane, `key`, type, topic, headers, payload) "
        "values (%s, %s, %s, 'order.placed', 'orders', %s, '{}')"
    )
    lane = lane_of("k", "")
    query(url, insert, b"bad \xff", lane, b"\xfe", "{}")
    query(url, insert, "held", lane, b"\xfe", "{}")
    query(url, insert, "no JSON", lane, None, "[")
    query(url, insert, "good", lane, "k", "{}")
    async with stage_on(url) as stage:
        lanes = await stage.lease()
        bad, held, _, good = entries = await stage.read(lanes)

        assert [entry.unreadable is None for entry in entries] == [False, False, False, True]
        assert (good.route, good.message.content_type) == ("default", "application/json")
        assert await stage.settle(lanes, dead(bad, blocks=True)) == {bad.seq}
        assert await stage.hold_all_behind(lanes) == 1
        await stage.store.discard(Query(states=[State.DEAD]), limit=1, actor="", dry_run=False)
        assert (await stage.store.sweep(lanes, limit=ALL, orphans=True)).freed == 1
        assert (await stage.read(lanes))[0].seq == held.seq


async def test_a_row_that_no_relay_would_find_is_refused(url):
    async with stage_on(url) as stage:
        await stage.put(message("a"))
        await stage.send_all(await stage.lease())

    with pytest.raises(Exception, match=r"(?i)constraint"):
        query(url, "update postroom_outbox set state = 'ready'")


@pytest.mark.parametrize("server", SERVERS)
async def test_a_transaction_in_another_database_is_told_apart(server, empty_tables):
    url = empty_tables(server)
    with database(server.url) as other:
        name = url.rpartition("/")[2]
        query(other, f"create table postroom_schema select * from {name}.postroom_schema")
        async with stage_on(url) as stage, transaction(other) as run:
            here = await stage.store.located()

            assert (await stage.run(here), await run(here)) == (1, 0)


def test_different_errors_of_a_handler_have_different_causes(url):
    def cause(sql):
        with pytest.raises(pymysql.MySQLError) as failed:
            query(url, sql)
        return cause_of(f"{failed.typename}: {error_text(failed.value)}")

    lane = "insert into postroom_lane (route, number) values "

    assert cause(f"{lane} ('ann', 1), ('ann', 1)") == cause(f"{lane} ('bob', 2), ('bob', 2)")
    assert "errno 1062: Duplicate entry" in cause(f"{lane} ('ann', 1), ('ann', 1)")
    assert "errno 1048: Column" in cause(f"{lane} (null, 1)")
    assert "errno 1054: Unknown column 'nope'" in cause("select nope from postroom_lane")


async def test_the_documented_put_truncates_nothing_without_strict_mode(url):
    page = (Path(__file__).parents[3] / "docs" / "drivers" / "mysql.md").read_text()
    put = (
        page.partition("## Put a message from any language")[2].split("```")[1].removeprefix("sql")
    )
    options = {**connect_arguments(url), "sql_mode": "", "autocommit": True}

    async with stage_on(url):
        with pymysql.connect(**options) as connection, connection.cursor() as cursor:
            with pytest.raises(pymysql.DataError, match="too long for column 'key'"):
                cursor.execute(put.replace("order-1", "k" * 1025))
            cursor.execute(put)

        assert query(url, "select `key` from postroom_outbox") == [(b"order-1",)]
