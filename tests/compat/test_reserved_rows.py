"""A release's pauses, limits, retentions, reports and cutoffs apply, and are written as before."""

from contextlib import closing
from datetime import timedelta
from functools import partial
from uuid import uuid4

import pytest

from postroom import Postroom, Relay, Settings
from postroom.brokers.memory import MemoryBroker
from postroom.connections import sqlite3_transactions
from postroom.consumer import Result
from postroom.errors import DuplicateRisk
from postroom.events import OperatorPaused
from postroom.operations import Operations, Selection
from postroom.stores.mysql import MysqlStore
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver
from tests.compat import data, reserved_rows
from tests.compat.data import HOUR, START, message, name_of, opened
from tests.compat.recordings import (
    assert_compatible,
    differences,
    each_release,
    load,
    plain,
    restore_sqlite,
)
from tests.compat.reserved_rows import ACTOR, END, PAUSES, RATE, STALL
from tests.stores.mysql.fixtures import script
from tests.support import mysql
from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.support.waiting import until

each_postgresql = pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
each_mysql = pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))


@pytest.fixture
def schema(server):
    name = f"compat_{uuid4().hex}"
    yield name
    with data.postgresql_transaction(server.url) as connection:
        connection.execute(f"drop schema if exists {name} cascade")


def flavor_of(server):
    return server.name.partition("-")[0]


@each_release("sqlite-reserved.sql")
async def test_released_rows_apply_on_sqlite(release, tmp_path):
    path = restore_sqlite(release / "sqlite-reserved.sql", tmp_path)
    folder = reserved_rows.stall_folder(path)
    folder.mkdir()
    for name, text in load(release / "sqlite-stalls.json").items():
        (folder / name).write_text(text, "utf-8")
    clock = ManualClock(END)
    with closing(sqlite3_transactions(path)) as begin:
        await check_rows_apply(SqliteStore(path, clock=clock), begin, clock)


@each_release("postgresql-reserved.sql")
@each_postgresql
async def test_released_rows_apply_on_postgresql(release, server, schema):
    begin = partial(data.postgresql_transaction, server.url)
    with begin() as connection:
        connection.execute(load(release / "postgresql-reserved.sql").replace(data.SCHEMA, schema))
    clock = ManualClock(END)
    await check_rows_apply(PostgresqlStore(server.url, schema=schema, clock=clock), begin, clock)


@each_release("mysql-reserved.sql")
@each_mysql
async def test_released_rows_apply_on_mysql(release, server):
    clock = ManualClock(END)
    with mysql.database(server.url) as url:
        script(url, load(release / f"{flavor_of(server)}-reserved.sql"))
        begin = partial(data.mysql_transaction, url)
        await check_rows_apply(MysqlStore(url, clock=clock), begin, clock)


@each_release("sqlite-reserved.json")
async def test_rows_are_written_as_released_on_sqlite(release, tmp_path):
    path = tmp_path / "store.db"
    clock = ManualClock(START)
    with closing(sqlite3_transactions(path)) as begin:
        store = SqliteStore(path, clock=clock)
        async with opened(store), reserved_rows.filled(store, begin, clock):
            rows = reserved_rows.read_rows(begin)
            files = reserved_rows.read_stall_files(path)
    assert_compatible(differences(load(release / "sqlite-reserved.json"), rows))
    assert_compatible(differences(load(release / "sqlite-stalls.json"), files))


@each_release("postgresql-reserved.json")
@each_postgresql
async def test_rows_are_written_as_released_on_postgresql(release, server, schema):
    clock = ManualClock(START)
    begin = partial(data.postgresql_transaction, server.url)
    store = PostgresqlStore(server.url, schema=schema, clock=clock)
    async with opened(store), reserved_rows.filled(store, begin, clock):
        rows = reserved_rows.read_rows(begin, schema)
    assert_compatible(differences(load(release / "postgresql-reserved.json"), rows))


@each_release("mysql-reserved.json")
@each_mysql
async def test_rows_are_written_as_released_on_mysql(release, server):
    clock = ManualClock(START)
    with mysql.database(server.url) as url:
        begin = partial(data.mysql_transaction, url)
        store = MysqlStore(url, clock=clock)
        async with opened(store), reserved_rows.filled(store, begin, clock):
            rows = reserved_rows.read_rows(begin)
    assert_compatible(differences(load(release / f"{flavor_of(server)}-reserved.json"), rows))


async def check_rows_apply(store, begin, clock):
    async with opened(store):
        await store.migrate()
        await check_reports(store, begin)
        await check_prune_cutoffs(store, begin)
        await check_pauses(store)
        await check_paused_route(store, clock)
        await check_paused_consumer(store, begin)
        await check_rate_limit(store, clock)
        clock.advance(timedelta(days=31))
        await check_retention(store, begin)


def operations_on(store, **retention):
    settings = Settings.from_mapping({"retention": retention}, environ={})
    return Operations(Postroom(settings, store=store, broker=MemoryBroker(), observers=[]))


async def check_reports(store, begin):
    operations = operations_on(store)
    status = await operations.status(data.consumer("ledger", store, begin, []))
    assert STALL.pause_reason in str(plain(status))
    timeline = await operations.timeline(message("handled").id)
    assert reserved_rows.NOTE in str(plain(timeline))
    (relay,) = (await store.stats()).relays
    assert (relay.name, relay.obeys_pauses) == ("mailer", True)


async def check_prune_cutoffs(store, begin):
    """With this retention, only the recorded cutoffs can explain a missing id."""
    operations = operations_on(store, inbox="36500d")
    consumers = [data.consumer(name, store, begin, []) for name in ("billing", "ledger")]
    report = await operations.reconcile(Selection(since=START), consumers=consumers)
    balances = {row.consumer: (row.handled, row.unknown, row.missing) for row in report.consumers}
    assert balances == {"billing": (1, 2, 1), "ledger": (2, 1, 1)}
    assert "not_kept" in [warning.code for warning in report.warnings]

    forgotten = Selection(ids=[message("forgotten-by-billing").id])
    with pytest.raises(DuplicateRisk, match="billing"):
        await operations.replay_sent(forgotten).apply(actor=ACTOR)


async def check_pauses(store):
    pauses = {
        pause.route: (pause.actor, pause.reason, pause.since) for pause in await store.pauses()
    }
    assert pauses == {route: (ACTOR, reason, END) for route, reason in PAUSES.items()}


async def check_paused_route(store, clock):
    async with opened(MemoryBroker(clock=clock)) as broker:
        relay = Relay(store, broker, clock=clock)
        async with broker.subscribe([data.TOPIC], group="billing", prefetch=1):
            await relay.step()
            assert not broker.published
            assert await store.resume("default", actor=ACTOR, reason="")
            clock.advance(10)  # a relay reads the pauses when it renews its lease
            await relay.step()
        await relay.leave()
    assert [name_of(sent) for sent in broker.published] == ["behind-the-route"]


async def check_paused_consumer(store, begin):
    handled = []
    events = []
    billing = partial(data.consumer, "billing", store, begin, handled, broker=None)
    async with data.running(billing(observers=[events.append])):
        await until(lambda: any(isinstance(event, OperatorPaused) for event in events))
    assert not handled
    assert await store.resume("inbox:billing", actor=ACTOR, reason="")
    await data.consume_until(billing())
    assert [name_of(stored) for stored in handled] == ["behind-the-consumer"]


async def check_rate_limit(store, clock):
    """The release took the only token of this minute."""
    tokens, _ = await store.take_tokens("billing", **RATE)
    assert tokens == 0
    clock.advance(HOUR)
    tokens, _ = await store.take_tokens("billing", **RATE)
    assert tokens == 1


async def check_retention(store, begin):
    """Only billing has recorded a retention that is longer than that of the prune."""
    assert await store.retention_of("billing") == reserved_rows.RETENTION
    prune = operations_on(store).prune(inbox_older_than=timedelta(days=30))
    await prune.apply(actor=ACTOR)
    for name, result in [("billing", Result.DUPLICATE), ("ledger", Result.DONE)]:
        assert await deliver(data.consumer(name, store, begin, []), message("handled")) == [result]
