"""What a handler leaves in a session of its own is noticed, and the session is freed."""

import gc
import weakref

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from postroom import Postroom
from postroom.connections.sqlalchemy import begin_immediately
from postroom.sessions.uncommitted import UsedSessions, _is_write
from postroom.stores.sqlite import SqliteStore


@pytest.fixture
def engine(tmp_path):
    engine = begin_immediately(create_engine(f"sqlite:///{tmp_path}/shop.db"))
    with engine.connect() as connection:
        connection.connection.executescript(SqliteStore(tmp_path / "shop.db").schema())
    yield engine
    engine.dispose()


@pytest.mark.parametrize(
    "sql",
    [
        "/* why */ update account set cents = 1",
        "with old as (select 1) delete from account",
        "set local lock_timeout = '1s'; update account set cents = 1",
        "do $$ begin update account set cents = 1; end $$",
        "refresh materialized view report",
        "create table archive as select * from account",
        "copy account (cents) from '/data/accounts'",
        "execute settle(1)",
    ],
)
def test_a_write_is_recognized(sql):
    assert _is_write(sql, "postgresql")


@pytest.mark.parametrize(
    ("sql", "dialect"),
    [
        ("select * from account for update ", "postgresql"),
        ("select 'a; update b' -- ; delete from c", "postgresql"),
        ("set local lock_timeout = '1s'; select 1", "postgresql"),
        ("create  temporary table scratch as select 1", "postgresql"),
        ("copy (select cents from account) to stdout", "postgresql"),
        ("create table #scratch (n int)", "mssql"),
        ("create table archive (n int)", "mysql"),
        ("do sleep(1)", "mariadb"),
    ],
)
def test_what_needs_no_commit_is_no_write(sql, dialect):
    assert not _is_write(sql, dialect)


def test_uncommitted_ddl_fails_the_attempt(engine):
    session = Session(engine)

    with pytest.raises(RuntimeError, match="executed writes"), UsedSessions():
        session.execute(text("create table archive (n int)"))


def test_a_session_that_has_put_is_freed(engine):
    app = Postroom.from_engine(engine, broker="memory:")
    with Session(engine) as session:
        session.execute(text("select 1"))
        app.put(session, {}, type="order.placed")
        session.commit()
    reference = weakref.ref(session)

    del session
    gc.collect()

    assert reference() is None
