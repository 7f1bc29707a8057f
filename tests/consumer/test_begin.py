"""A consumer acknowledges nothing unless its `begin` commits to the store's database."""

import asyncio
import sqlite3
from contextlib import closing, contextmanager, suppress
from dataclasses import replace

import pymysql
import pytest
import sqlalchemy as sa

from postroom import Inbox, Postroom, Settings, events
from postroom.connections import (
    run,
    sqlite3_transactions,
)
from postroom.errors import SettingsError
from postroom.operations import Operations
from postroom.store import Kept
from postroom.stores.sqlite import SqliteStore
from tests.consumer.conftest import OrderPlaced
from tests.consumer.mysql import mysql_billing
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.consuming import QUICK
from tests.support.mysql import connect_arguments
from tests.support.servers import mysql_servers, needed


def without_commit(billing, *, finish=lambda _: None):
    @contextmanager
    def begin():
        with closing(sqlite3.connect(billing.path)) as connection:
            connection.execute("begin immediate")
            try:
                yield connection
            finally:
                finish(connection)

    return begin


async def assert_refused(billing, consumer, reason):
    await billing.publish(OrderPlaced("ann", 1))
    with pytest.raises(SettingsError, match=reason):
        await billing.consume(consumer, until=billing.done(1))
    assert billing.count(events.Acknowledged) == billing.count(events.Subscribed) == 0


@pytest.mark.soak_except("direct")
@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_a_begin_that_does_not_commit_is_refused(simple, mode):
    consumer = replace(simple.consumer(mode=mode), begin=without_commit(simple))
    await assert_refused(simple, consumer, "does not commit, so every effect would be lost")


async def test_a_begin_that_commits_after_an_error_is_refused(simple):
    begin = without_commit(simple, finish=sqlite3.Connection.commit)
    await assert_refused(simple, replace(simple.consumer(), begin=begin), "does not roll back")


async def test_step_refuses_it_even_without_an_open_store(simple):
    closed = SqliteStore(simple.path)
    consumer = replace(simple.consumer(), begin=without_commit(simple), store=closed)
    await simple.publish(OrderPlaced("ann", 1))

    async with simple.broker.subscribe(consumer.topics, group="billing", prefetch=1) as deliveries:
        with closing(consumer), pytest.raises(SettingsError, match="does not commit"):
            await consumer.step(await anext(deliveries))


async def test_a_consumer_without_a_broker_keeps_its_stored_messages(simple):
    made = simple.consumer(mode="store-first", broker=None)
    (message,) = await simple.publish(OrderPlaced("ann", 1))
    with made.begin() as connection:
        run(connection, simple.store.keep([Kept("billing", message)]))

    with pytest.raises(SettingsError, match="does not commit"):
        async with asyncio.timeout(20):
            await replace(made, begin=without_commit(simple)).run(None, asyncio.Event())

    assert simple.stored() == 1


async def test_doctor_names_a_begin_that_does_not_commit(simple):
    settings = Settings(store=simple.store.url, broker="memory:")
    operations = Operations(Postroom(settings, store=simple.store, broker=simple.broker))
    consumer = simple.consumer()

    good = await operations.checks(consumer, probe=True)
    bad = await operations.checks(replace(consumer, begin=without_commit(simple)), probe=True)

    assert ["does not commit" in repr(report) for report in (good, bad)] == [False, True]


@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
async def test_a_bare_pymysql_connection_is_refused(server):
    async with mysql_billing("pymysql", server) as billing:
        billing.begin = lambda: pymysql.connect(**connect_arguments(billing.place.url))
        await assert_refused(billing, billing.consumer(mode="direct"), "does not commit")


@pytest.mark.parametrize("server", SERVERS)
async def test_a_savepoint_is_refused(server):
    async with postgresql_billing("psycopg", server) as billing:
        with billing.begin() as connection:

            @contextmanager
            def savepoint():
                with connection.transaction():
                    yield connection

            billing.begin = savepoint
            await assert_refused(billing, billing.consumer(), "a savepoint is not enough")


@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_another_database_is_refused(simple, tmp_path, mode):
    other = SqliteStore(tmp_path / "other.db")
    await other.open()
    await other.migrate()
    await simple.publish(OrderPlaced("ann", 1))

    with pytest.raises(SettingsError, match="a different database"):
        await simple.consume(replace(simple.consumer(mode=mode), store=other), until=simple.done(1))

    await other.close()
    assert simple.effects() == []


@pytest.mark.parametrize(("mode", "batch"), [("direct", 1), ("broker", 2), ("store-first", 1)])
async def test_a_commit_error_that_begin_suppresses_loses_nothing(simple, mode, batch):
    transaction, runs, failing = sqlite3_transactions(simple.path), [], []

    @contextmanager
    def begin():
        with suppress(sqlite3.Error), transaction() as connection:
            yield connection
            if failing:
                raise failing.pop()

    def fail_first_commit(order, _context):
        if not runs:
            failing.append(sqlite3.IntegrityError("a deferred constraint"))
        runs.append(order)

    simple.invoke = fail_first_commit
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 1))
    consumer = replace(simple.consumer(mode=mode, batch=batch, **QUICK), begin=begin)

    await simple.consume(consumer, until=lambda: simple.count(events.Committed) == 2)

    assert sorted(simple.effects()) == [("ann", 1), ("bob", 1)]


def test_inbox_apply_raises_an_error_that_begin_suppresses(simple):
    @contextmanager
    def begin():
        with suppress(Exception), sqlite3_transactions(simple.path)() as connection:
            yield connection

    with pytest.raises(ZeroDivisionError):
        Inbox(simple.store, "billing").apply(begin, "1", lambda _: 1 / 0)


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize("hidden", [False, True])
async def test_a_deferred_constraint_fails_the_message_without_showing_values(server, hidden):
    async with postgresql_billing("connection psycopg", server) as billing:
        billing.query("alter table effect add unique (customer) deferrable initially deferred")
        billing.query("insert into effect (customer) values ('secret')")
        engine = billing.begin.__self__

        @contextmanager
        def hiding():
            with engine.connect() as connection:
                connection.begin()
                yield connection
                try:
                    connection.commit()
                except sa.exc.IntegrityError:
                    connection.rollback()

        billing.begin = hiding if hidden else engine.begin
        await billing.publish(OrderPlaced("secret", 1))
        kinds = (events.HandlerFailed, events.ConsumerPaused, events.Committed)
        await billing.consume(billing.consumer(), until=lambda: billing.count(kinds))

    assert billing.count(events.Acknowledged) == 0
    error = next(event.error for event in billing.events if isinstance(event, kinds))
    assert ("suppressed the error" if hidden else "unique constraint") in error
    assert "secret" not in error
