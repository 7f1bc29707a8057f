"""A consumer on MySQL and MariaDB, through every client."""

import threading
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import timedelta

import pymysql
import pytest
import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

from postroom import Consumer, events
from postroom.connections import run, run_async
from postroom.connections.at_once import at_once
from postroom.consumer import ParkGaps
from postroom.consumer.transactions.checks import uses_other_database
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.errors import HandlerTimeout, StoreUnavailable
from postroom.store.statement import Statement
from tests.connections.mysql import lose_deadlock, on_servers, result
from tests.consumer.conftest import OrderPlaced, _message, numbers
from tests.consumer.mysql import KINDS, mysql_billing
from tests.support.mysql import connect_arguments, query
from tests.support.servers import mysql_servers, needed
from tests.support.waiting import until


@pytest.fixture(params=on_servers(KINDS, ("mysqldb", "async session asyncmy")))
async def billing(request):
    async with mysql_billing(*request.param) as billing:
        yield billing


def on_handling(billing, work):
    """Have the handler call `work(order, context, sql)`, a coroutine function, for any client."""

    def invoke(order, context):
        execute = run_async if "async" in billing.kind else run
        steps = work(
            order, context, lambda sql: result(execute(context.connection, Statement(sql, [{}])))
        )
        return steps if "async" in billing.kind else at_once(steps)

    billing.invoke = invoke


def failures(billing):
    return [one for one in billing.events if isinstance(one, events.HandlerFailed)]


def keyless(number):
    return replace(_message(OrderPlaced("ann", number)), key=None)


@pytest.mark.parametrize(
    ("mode", "batch"),
    [
        ("direct", 5),
        *(
            pytest.param(*one, marks=pytest.mark.soak)
            for one in [("broker", 1), ("broker", 5), ("direct", 1), ("store-first", 1)]
        ),
    ],
)
async def test_each_message_has_one_effect_in_order_despite_failures(billing, mode, batch):
    failed = set()

    def fail_once(order, _context):
        if order.number == 2 and order.customer not in failed:
            failed.add(order.customer)
            raise ValueError("not yet")

    billing.invoke = fail_once
    orders = [_message(OrderPlaced(name, n)) for n in range(5) for name in ("ann", "bob")]
    await billing.publish(*orders, *orders[:3])

    await billing.consume(
        billing.consumer(mode=mode, batch=batch, concurrency=3),
        until=lambda: billing.count(events.Committed) == 10 and billing.done(13)(),
    )

    assert [numbers(billing.effects(), name) for name in ("ann", "bob")] == [[*range(5)]] * 2
    assert billing.count(events.Warned) == (batch > 1)  # of the snapshot that a batch shares
    assert len(billing.query("select 1 from postroom_outbox where type = 'shop.invoiced'")) == 10


@pytest.mark.soak
async def test_an_early_version_waits_for_its_predecessor(billing):
    await billing.publish(*(replace(_message(OrderPlaced("ann", n)), version=n) for n in (3, 2, 1)))

    await billing.consume(
        billing.consumer(mode="direct", versions=ParkGaps()),
        until=lambda: billing.count(events.Committed) == 3,
    )

    assert numbers(billing.effects(), "ann") == [1, 2, 3]


async def test_a_deadlock_costs_no_attempt(billing):
    attempts = []

    async def work(_order, context, sql):
        attempts.append(context.attempt)
        if len(attempts) == 1:
            await lose_deadlock(billing.place, sql)

    on_handling(billing, work)
    await billing.publish(OrderPlaced("ann", 1))

    await billing.consume(billing.consumer(), until=billing.done(1))

    assert (attempts, failures(billing), billing.effects()) == ([1, 1], [], [("ann", 1)])


async def test_the_deadlock_of_three_copies_costs_no_attempt(billing):
    order, place = keyless(1), billing.place
    await billing.publish(order, order)

    def roll_back_when_both_wait():
        while not place.copies_wait(2):
            pass
        first.rollback()

    with place.connect("pymysql") as first:
        run(first, billing.store.mark("billing", order.id))
        thread = threading.Thread(target=roll_back_when_both_wait, daemon=True)
        thread.start()
        consumers = [billing.consumer(concurrency=1, prefetch=1) for _ in range(2)]
        await billing.consume(*consumers, until=billing.done(2))
        thread.join()

    assert (failures(billing), billing.effects()) == ([], [("ann", 1)])
    assert billing.count(events.Duplicate) == 1


@pytest.mark.parametrize("copy_commits", [False, True])
async def test_a_swallowed_deadlock_commits_nothing(billing, copy_commits):
    """Also if another copy takes over the inbox row, which then must stay."""

    async def work(_order, context, sql):
        if context.attempt == 1:
            with suppress(Exception):
                await lose_deadlock(billing.place, sql)
            if copy_commits:
                with billing.place.connect("pymysql") as other:
                    run(other, billing.store.mark("billing", context.message.id))
                    other.commit()
            await sql("insert into orders (id) values ('half')")

    on_handling(billing, work)
    await billing.publish(OrderPlaced("ann", 1))

    await billing.consume(billing.consumer(), until=billing.done(1))

    assert "deadlock" in failures(billing)[0].error
    assert billing.query("select id from orders") == []
    assert billing.effects() == ([] if copy_commits else [("ann", 1)])


@pytest.mark.parametrize("fails", [False, True])
async def test_ddl_in_a_handler_counts_as_its_own_commit(billing, fails):
    async def work(_order, context, sql):
        if context.attempt == 1:
            await sql("alter table stock comment 'changed'")
            if fails:
                raise ValueError("after the implicit commit")
        await sql("insert into orders (id) values ('rest')")

    on_handling(billing, work)
    await billing.publish(OrderPlaced("ann", 1))

    ending = events.DeadLettered if fails else events.Committed
    await billing.consume(billing.consumer(), until=lambda: billing.count(ending))

    assert billing.query("select id from orders") == ([] if fails else [("rest",)])
    assert len(billing.effects()) == 1
    assert any("by itself" in getattr(one, "problem", "") for one in billing.events)


async def test_a_timeout_releases_the_locks_of_a_blocked_statement(billing):
    """Without KILL QUERY, the server would hold them until the blocked statement ends."""

    async def work(_order, context, sql):
        await sql("update stock set pieces = pieces - 1 where article = 'a'")
        if context.attempt == 1:
            await sql("set innodb_lock_wait_timeout = 3600")
            await sql("update stock set pieces = 0 where article = 'b'")

    on_handling(billing, work)
    await billing.publish(OrderPlaced("ann", 1))

    with billing.place.connect("pymysql") as other, other.cursor() as cursor:
        cursor.execute("update stock set pieces = 0 where article = 'b'")
        consumer = billing.consumer(timeout=timedelta(seconds=0.4))
        await billing.consume(consumer, until=billing.done(1))

    assert isinstance(failures(billing)[0].exception, HandlerTimeout)
    assert billing.query("select pieces from stock order by article") == [(99,), (100,)]


@pytest.mark.soak
@pytest.mark.parametrize("case", on_servers([kind for kind in KINDS if "async" not in kind]))
async def test_an_abandoned_handler_blocks_nobody_and_writes_nothing(case):
    resume, ended = threading.Event(), threading.Event()

    async def work(_order, context, sql):
        if context.attempt == 1:
            resume.wait(60)
            try:
                await sql("insert into orders (id) values ('late')")
                context.connection.commit()
            finally:
                ended.set()

    async with mysql_billing(*case) as billing:
        on_handling(billing, work)
        await billing.publish(OrderPlaced("ann", 1))

        consumer = billing.consumer(timeout=timedelta(seconds=0.4))
        await billing.consume(consumer, until=billing.done(1))
        resume.set()
        await until(ended.is_set)

        assert (billing.effects(), billing.query("select id from orders")) == ([("ann", 1)], [])


@pytest.mark.parametrize("trouble", ["kill connection_id()", "start transaction read only"])
@pytest.mark.soak
async def test_a_lost_or_read_only_connection_costs_no_attempt(billing, trouble):
    attempts = []

    async def work(_order, context, sql):
        attempts.append(context.attempt)
        if len(attempts) == 1:
            await sql("rollback")
            with suppress(Exception):
                await sql(trouble)
        await sql("insert into orders (id) values ('a')")

    on_handling(billing, work)
    await billing.publish(OrderPlaced("ann", 1))

    await billing.consume(billing.consumer(), until=billing.done(1))

    assert (attempts, failures(billing), billing.effects()) == ([1, 1], [], [("ann", 1)])


@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
async def test_a_statement_that_a_shutdown_interrupts_at_the_start_is_an_outage(server):
    @contextmanager
    def begin():
        with pymysql.connect(**connect_arguments(server.url)) as connection:
            connection.cursor().execute("signal sqlstate '70100' set mysql_errno = 1317")
            yield connection

    async with mysql_billing("pymysql", server) as billing:
        options = Consumer("billing", begin=begin, store=billing.store)

        with pytest.raises(StoreUnavailable, match="1317"):
            await uses_other_database(options)
        database = ConsumerDatabase(options)
        assert "1317" in await database.probe()
        database.executor.close()


async def test_a_handlers_first_query_sees_what_was_committed_since_its_mark(billing):
    """Otherwise a handler that has waited for a lock reads the state from before the wait."""
    counts = []

    async def read_after_a_commit(_order, _context, sql):
        query(
            billing.place.url, "insert into postroom_audit values (null, 0, 'other', '', '', 0, 1)"
        )
        counts.append(await sql("select 1 from postroom_audit where actor = 'other'"))

    on_handling(billing, read_after_a_commit)
    await billing.publish(_message(OrderPlaced("ann", 1)))

    await billing.consume(billing.consumer(mode="direct"), until=billing.done(1))

    assert counts == [1]


@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
@pytest.mark.parametrize(
    ("level", "first", "batch", "cause"),
    [
        ("repeatable read", "set @tenant = 1", 1, None),
        ("repeatable read", "set @tenant = 1", 5, "a batch shares one snapshot"),
        ("repeatable read", "delete from effect", 1, "`begin` uses a table before the handler"),
        ("read committed", "delete from effect", 5, None),
    ],
)
async def test_a_snapshot_before_the_handler_is_reported(server, level, first, batch, cause):
    async with mysql_billing("pymysql", server) as billing:
        command = f"set session transaction isolation level {level}"

        @contextmanager
        def begin():
            with pymysql.connect(**connect_arguments(billing.place.url)) as connection:
                connection.query(command)
                connection.begin()
                connection.query(first)
                yield connection
                connection.commit()

        billing.begin = begin
        await billing.publish(OrderPlaced("ann", 1))
        await billing.consume(billing.consumer(batch=batch), until=billing.done(1))

    warnings = [event.problem for event in billing.events if isinstance(event, events.Warned)]
    assert [text.partition("because ")[2] for text in warnings] == ([cause] if cause else [])


@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
@pytest.mark.parametrize("level", [None, "READ COMMITTED"])
async def test_savepoint_commits_warns_unless_a_rollback_shows_new_rows(server, level):
    async with mysql_billing("pymysql", server) as billing:
        url = "mysql+pymysql:" + billing.place.url.partition(":")[2]
        engine = sa.create_engine(url, **({"isolation_level": level} if level else {}))
        query(billing.place.url, "drop table if exists member")  # tests share the database
        query(billing.place.url, "create table member (name varchar(9) primary key)")
        select_names, seen = sa.text("select name from member"), []
        consumer = Consumer(
            "billing",
            begin=sessionmaker(engine).begin,
            store=billing.store,
            savepoint_commits=True,
            observers=[billing.events.append],
        )

        @consumer.on(OrderPlaced)
        def get_or_create(_order, context):
            context.connection.scalar(select_names)
            query(billing.place.url, "insert into member values ('ann')")  # a rival wins
            context.connection.rollback()
            seen.append(context.connection.scalar(select_names))

        await billing.publish(OrderPlaced("ann", 1))
        await billing.consume(consumer, until=billing.done(1))
        engine.dispose()

    warnings = [event for event in billing.events if isinstance(event, events.Warned)]
    assert seen == (["ann"] if level else [None])
    assert ["READ COMMITTED" in warning.cure for warning in warnings] == ([] if level else [True])
