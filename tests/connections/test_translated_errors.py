"""An engine's `handle_error` listener may replace every error with one of its own."""

import sqlite3
from contextlib import suppress

import asyncpg
import psycopg
import pymssql
import pymysql
import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, registry

from postroom import Inbox, Message, SyncOutbox
from postroom.connections import run
from postroom.connections.failures import outages
from postroom.connections.failures.sqlstates import is_transient
from postroom.errors import NoTransaction, StoreUnavailable
from postroom.stores.connecting import as_connection_error
from tests.connections.mysql import SERVERS, lose_deadlock, mysql_place


class TranslatedError(Exception):
    pass


def wrapped(error, wrapper):
    wrapper.__cause__ = error
    return wrapper


def sqlite_error(code, text):
    error = sqlite3.OperationalError(text)
    error.sqlite_errorcode = code
    return error


@pytest.fixture(params=SERVERS)
def place(request):
    with mysql_place(request.param) as place:
        yield place


@pytest.fixture
def engine(place):
    engine = place.engine("pymysql")

    @sa.event.listens_for(engine, "handle_error")
    def translate(_context):
        raise TranslatedError

    yield engine
    engine.dispose()


@pytest.mark.parametrize(
    ("check", "error"),
    [
        (outages.duplicate, pymysql.IntegrityError(1062, "Duplicate entry")),
        (outages.duplicate, pymssql.IntegrityError(2627, "Violation of PRIMARY KEY")),
        (outages.rolled_back, pymysql.OperationalError(1213, "Deadlock")),
        (outages.lost_savepoint, pymysql.OperationalError(1305, "SAVEPOINT does not exist")),
        (outages.conflict, psycopg.errors.DeadlockDetected()),
        (outages.code_of, psycopg.errors.UniqueViolation()),
        (outages.caused_by_server, psycopg.errors.QueryCanceled()),
        (outages.caused_by_setup, psycopg.errors.UndefinedTable()),
        (outages.caused_by_setup, sqlite_error(sqlite3.SQLITE_ERROR, "no such table: t")),
        (outages.caused_by_data, psycopg.errors.CheckViolation()),
        (outages.caused_by_data, ValueError("a string cannot contain NUL")),
        (outages.disk_full, sqlite_error(sqlite3.SQLITE_FULL, "full")),
        (outages.outage, pymysql.OperationalError(2013, "Lost connection")),
        (is_transient, psycopg.errors.CannotConnectNow()),
    ],
)
def test_every_check_looks_inside_wrappers(check, error):
    of_sqlalchemy = sa.exc.StatementError("failed", "select 1", None, error)

    assert check(error)
    assert check(of_sqlalchemy)
    assert check(wrapped(error, TranslatedError()))
    assert check(wrapped(of_sqlalchemy, TranslatedError()))


def test_a_start_waits_if_the_connection_closes_during_the_login():
    with pytest.raises(ConnectionError) as caught, as_connection_error(unless=()):
        raise asyncpg.InterfaceError("connection is closed")

    assert is_transient(caught.value)


def test_an_outage_that_postroom_has_found_is_not_blamed_on_the_data():
    error = wrapped(psycopg.errors.CheckViolation(), StoreUnavailable("the probe failed too"))

    assert not outages.caused_by_data(error)


def test_a_duplicate_is_recognized(place, engine):
    inbox = Inbox(place.store, "billing")

    firsts = [inbox.apply(engine.begin, "message-1", lambda _: None) for _ in range(2)]

    assert firsts == [True, False]


async def test_a_put_after_a_swallowed_deadlock_is_refused(place, engine):
    outbox = SyncOutbox(place.store)
    with engine.connect() as connection:
        connection.begin()
        outbox.put(connection, Message(type="lost", payload=b"{}"))
        with suppress(TranslatedError):
            await lose_deadlock(place, connection.exec_driver_sql)
        connection.exec_driver_sql("insert into orders (id) values ('later')")

        with pytest.raises(NoTransaction, match="deadlock"):
            outbox.put(connection, Message(type="refused", payload=b"{}"))


def test_a_failed_flush_is_not_taken_for_a_failed_put(place, engine):
    class Order:
        id = None

    mappers = registry()
    orders = sa.Table("orders", mappers.metadata, sa.Column("id", sa.String, primary_key=True))
    mappers.map_imperatively(Order, orders)
    place.query("insert into orders (id) values ('taken')")
    with Session(engine) as session:
        session.add(Order(id="taken"))
        with pytest.raises(TranslatedError) as failure:
            run(session, place.store.start("billing", "message-1", 0, most=1))

    assert outages.failed_statement(failure.value) is None
