"""An open transaction fails the attempt only if the driver or the server shows a write."""

# ruff: noqa: S608 - all SQL is constant

import asyncio
from contextlib import suppress

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.util import greenlet_spawn

from postroom import Message
from postroom._internal.logs import warn_once
from postroom.connections.await_check import AwaitCheck
from postroom.connections.sqlalchemy.handler_scope import call_sessions
from postroom.connections.sqlalchemy.uncommitted import UsedSessions
from postroom.message.chain import caused_by
from tests.integrations.conftest import Order

VALUES = "into orders (id, state, version) values"
INSERT = f"insert {VALUES} ('b', 'placed', 0)"
EXISTING = f"{VALUES} ('a', 'placed', 0)"
UPDATE = "update orders set version = version + 1"
NO_ROW = f"{UPDATE} where id = 'none'"
LOCK = "select * from orders for update"


def flush(session):
    session.add(Order("b"))
    session.flush()


def insert_many(session):
    session.execute(text(f"insert {VALUES} (:id, 'placed', 0)"), [{"id": "b"}, {"id": "c"}])


def rolled_back(session):
    with session.begin_nested() as savepoint:
        session.execute(text(UPDATE))
        savepoint.rollback()


def released(session):
    with session.begin_nested():
        session.execute(text(UPDATE))


def duplicate(session):
    with suppress(IntegrityError), session.begin_nested():
        session.execute(text(f"insert {EXISTING}"))


HARMLESS = {
    "all": [
        ["with n as (select 1 as v) select (replace ('a', 'a', 'b')) from n"],
        [NO_ROW],
        [rolled_back],
        [rolled_back, NO_ROW],
        [duplicate],
        ["savepoint own", UPDATE, "rollback to savepoint own", NO_ROW],
        [Session.begin_nested, NO_ROW],
    ],
    "sqlite": [
        ["with n as (select 1 as load) select avg(load * 100) from n"],
        [f"{NO_ROW} returning id"],
        [f"insert or ignore {EXISTING}"],
        ["create table if not exists orders (n int)"],
        ["create temp table scratch as select 1"],
    ],
    "postgresql": [
        ["with n as (select 1 as load) select avg(load * 100) from n"],
        ["set transaction isolation level serializable", LOCK],
        [LOCK, NO_ROW],
        [LOCK, rolled_back, NO_ROW],
        [LOCK, f"with n as ({NO_ROW} returning id) select count(*) from n"],
        [f"insert {EXISTING} on conflict (id) do update set version = 1 where false"],
        ["lock table orders"],
        ["call only_read()"],
        ["create table if not exists orders (n int)"],
        ["create temp table scratch as select 1", NO_ROW],
        ["create temp table scratch (n int)", "drop table scratch"],
    ],
    "mysql": [
        ["set transaction isolation level serializable", LOCK],
        [LOCK, NO_ROW],
        ["select count(*) into @total from orders"],
        [f"insert ignore {EXISTING}"],
        ["call only_read()"],
        [UPDATE, "commit"],
    ],
    "mariadb": [[f"insert ignore {EXISTING} returning id"]],
}
WRITES = {
    "all": [
        [INSERT],
        ["delete from orders"],
        [UPDATE, NO_ROW],
        [flush],
        [insert_many],
        [released],
        [INSERT, rolled_back],
        [INSERT, duplicate],
    ],
    "sqlite": [
        [flush, "savepoint own", "rollback to savepoint own"],
        [f"{INSERT} returning id"],
        [f"with n as (select 1) {UPDATE}"],
        ["drop table orders"],
    ],
    "postgresql": [
        [flush, "savepoint own", "rollback to savepoint own"],
        [LOCK, f"{UPDATE} returning id"],
        [LOCK, f"with n as ({INSERT} returning id) select count(*) from n"],
        ["with n as (delete from orders returning id) select count(*) from n"],
        [LOCK, "call write_and_read()"],
        [f"do $$ begin {UPDATE}; exception when others then null; end $$"],
        ["create table archive as select * from orders"],
        ["alter table orders alter state drop not null"],
        ["grant select on orders to public"],
        ["truncate orders"],
        ["refresh materialized view concurrently report"],
        ["notify orders"],
        [LOCK, "delete from orders returning id"],
        ["drop table orders"],
        ["drop procedure only_read"],
    ],
    "mysql": [["call only_write()"], ["call write_and_read()"], [UPDATE, "set @done = 1"]],
    "mariadb": [[f"{INSERT} returning id"]],
}
PROCEDURES = {
    "only_read": "select 1",
    "only_write": UPDATE,
    "write_and_read": f"{UPDATE}; select 1",
}


def execute(session, steps):
    """Return the results unread, as a handler's variables may keep them."""
    return [step(session) if callable(step) else session.execute(text(step)) for step in steps]


def prepare(session, database):
    steps = [f"insert {EXISTING}"]
    for name, body in PROCEDURES.items():
        if database == "postgresql":
            steps.append(f"create procedure {name}() language sql as $$ {body} $$")
        elif database == "mysql":
            steps.append(f"create procedure if not exists {name}() begin {body}; end")
    if database == "postgresql":
        steps.append("create materialized view report as select 1 as id, clock_timestamp()")
        steps.append("create unique index on report (id)")
    execute(session, [*steps, Session.commit])


async def fails(session, steps):
    try:
        async with UsedSessions():
            # The server's counters still include this earlier transaction.
            await greenlet_spawn(execute, session, [UPDATE, Session.commit])
            _results = await greenlet_spawn(execute, session, steps)
    except RuntimeError as error:
        if "uncommitted changes" not in str(error):
            raise
        return True
    return False


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
@pytest.mark.parametrize("cases", [HARMLESS, WRITES], ids=["harmless", "writes"])
async def test_only_a_write_fails_the_attempt(place, cases, is_async):
    engine = place.async_engine() if is_async else place.engine()
    sessions = [(AsyncSession if is_async else Session)(engine) for _ in range(2)]
    outside, session = (getattr(each, "sync_session", each) for each in sessions)
    await greenlet_spawn(prepare, outside, place.name)
    wrong = []
    on_mariadb = cases["mariadb"] if getattr(engine.dialect, "is_mariadb", False) else []

    for steps in cases["all"] + cases[place.name] + on_mariadb:
        if await fails(session, steps) != (cases is WRITES):
            wrong.append(steps)
        assert not session.in_transaction(), steps
    await greenlet_spawn(session.bind.dispose)

    assert wrong == []
    assert place.orders() == ["a"]


def test_an_uncertain_write_is_one_warning_for_each_message_type(simple, caplog):
    warn_once.cache_clear()
    session = Session(simple.engine())

    for message_type in ("order.placed", "order.paid") * 2:
        with UsedSessions(), caused_by(Message(type=message_type, payload=b"")):
            execute(session, ["savepoint own", INSERT, "rollback to own"])
    session.bind.dispose()

    warnings = [text for text in caplog.messages if "left a transaction open" in text]
    assert [text.partition(":")[0] for text in warnings] == ["order.placed", "order.paid"]


async def test_a_write_of_no_row_in_a_thread_releases_its_lock(simple):
    engine = create_engine(simple.engine().url)
    session = Session(engine)

    async with UsedSessions():
        with AwaitCheck():  # as in a handler
            await asyncio.to_thread(execute, session, [NO_ROW])

    assert engine.pool.checkedout() == 0
    engine.dispose()


async def test_a_write_waits_for_the_commit_of_a_later_run_sync(simple):
    engine = simple.engine()
    scoped = scoped_session(sessionmaker(engine))

    def run_sync(step):
        with thread_scope():
            execute(scoped(), [step])

    async with call_sessions(scoped, awaited=True) as thread_scope:
        for step in ("create table archive (n int)", Session.commit):
            await asyncio.to_thread(run_sync, step)
    engine.dispose()

    assert simple.query("select count(*) from archive") == [(0,)]


async def test_removing_an_async_session_fails_only_after_a_write(place):
    engine = place.async_engine()
    scoped = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)

    async def call(sql):
        async with call_sessions(scoped, awaited=True):
            await scoped.execute(text(sql))
            await scoped.remove()

    await call(NO_ROW)
    with pytest.raises(RuntimeError, match="uncommitted changes"):
        await call(INSERT)
    await engine.dispose()
