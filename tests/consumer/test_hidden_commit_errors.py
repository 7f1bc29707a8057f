"""A commit error is noticed wherever `begin` catches it."""

import asyncio
import cProfile
import sqlite3
import sys
from contextlib import (
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from dataclasses import replace

import pytest
from opentelemetry.sdk.trace import TracerProvider
from sqlalchemy.util import greenlet_spawn

from postroom import Inbox, events
from postroom.connections import aiosqlite_transactions, sqlite3_transactions
from postroom.connections.at_once import Awaited
from postroom.errors import StoreUnavailable
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import KINDS, SERVERS
from tests.consumer.test_stored import QUICK
from tests.support.postgresql import sandbox


def in_a_function(connection):
    try:
        connection.commit()
    except sqlite3.IntegrityError:
        connection.rollback()


def save(connection):
    connection.commit()


def two_calls_away(connection):
    with suppress(sqlite3.IntegrityError):
        save(connection)


def as_a_statement(connection):
    with suppress(sqlite3.IntegrityError):
        connection.execute("COMMIT")


def only_some_errors(connection):
    try:
        connection.commit()
    except sqlite3.Error as error:
        if "FOREIGN KEY" in str(error):
            return
        raise


class IgnoreConflicts:
    def __enter__(self):
        pass

    def __exit__(self, kind, *_):
        return kind is sqlite3.IntegrityError


def in_a_context_manager(connection):
    with IgnoreConflicts():
        connection.commit()


def in_an_exit_stack(connection):
    with ExitStack() as stack:
        stack.enter_context(suppress(sqlite3.IntegrityError))
        connection.commit()


def without_source(connection):
    code = in_a_function.__code__.replace(co_filename="<compiled>", co_name="compiled")
    type(save)(code, globals())(connection)


QUIET = suppress(sqlite3.IntegrityError)


def in_a_shared_suppress(connection):
    with QUIET:
        connection.commit()


def only_for_messages(connection):
    if connection.execute("select 1 from sqlite_master where name = 'part'").fetchall():
        in_a_function(connection)
    else:
        connection.commit()


def without_any_error(connection):
    if not connection.execute("pragma foreign_key_check").fetchall():
        connection.commit()


COMMITS = [
    *(in_a_shared_suppress, only_for_messages),
    *(in_a_function, two_calls_away, as_a_statement, only_some_errors),
    *(in_a_context_manager, in_an_exit_stack, without_source),
]


def transactions(path, commit):
    @contextmanager
    def begin():
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("pragma foreign_keys = on")
            connection.execute("begin immediate")
            yield connection
            commit(connection)

    return begin


def fail_at_commit(connection):
    connection.execute(
        "create table part (id primary key, parent references part deferrable initially deferred)"
    )
    connection.execute("insert into part values (1, 2)")


@pytest.mark.parametrize(
    ("commit", "confirm"), [*((commit, None) for commit in COMMITS), (without_any_error, True)]
)
async def test_a_consumer_retries_the_message(simple, commit, confirm):
    runs = []

    def fail_once(order, context):
        if not runs:
            fail_at_commit(context.connection)
        runs.append(order)

    simple.invoke = fail_once
    await simple.publish(OrderPlaced("ann", 1))
    consumer = replace(
        simple.consumer(**QUICK), confirm_commits=confirm, begin=transactions(simple.path, commit)
    )

    await simple.consume(consumer, until=lambda: simple.count(events.Committed))

    assert (len(runs), simple.effects()) == (2, [("ann", 1)])


def test_inbox_apply_raises_and_can_be_retried(simple):
    inbox, begin = Inbox(simple.store, "billing"), transactions(simple.path, in_a_function)
    assert inbox.apply(transactions(simple.path, save), "0", lambda _: None)  # shares its code

    with pytest.raises(StoreUnavailable, match="suppressed the error"):
        inbox.apply(begin, "1", fail_at_commit)

    assert [inbox.apply(begin, "1", lambda _: None) for _ in range(2)] == [True, False]


async def may_hide_errors(begin):
    from postroom.connections.suppression import CommitInspector  # noqa: PLC0415

    inspector, block = CommitInspector(), begin()
    async with inspector.wrap(block if hasattr(block, "__aenter__") else Awaited(block)):
        pass
    return inspector.suppressed_by


async def test_the_detection_can_be_turned_off(simple):
    begin = transactions(simple.path, in_a_function)
    await simple.publish(OrderPlaced("ann", 1))

    consumer = replace(simple.consumer(), begin=begin, confirm_commits=False)
    await simple.consume(consumer, until=simple.done(1))

    assert simple.count(events.Warned) == 0


async def test_concurrent_traces_follow_their_own_tasks_and_greenlets(simple):
    def committing_with(commit):
        @asynccontextmanager
        async def begin():
            with closing(sqlite3.connect(simple.path)) as connection:
                yield connection
                await asyncio.shield(greenlet_spawn(commit, connection))

        return may_hide_errors(begin)

    correct, hiding = await asyncio.gather(committing_with(save), committing_with(in_a_function))

    assert correct is None
    assert hiding.startswith(f"in_a_function ({__file__}:")
    assert sys.getprofile() is None


async def test_a_running_profiler_is_left_in_place(simple):
    with cProfile.Profile():
        profiler = sys.getprofile()
        await may_hide_errors(transactions(simple.path, save))
        assert sys.getprofile() is profiler


@pytest.mark.parametrize("server", SERVERS)
async def test_the_usual_begins_need_no_second_transaction(server, simple):
    def with_span_and_cleanup(connection):
        with TracerProvider().get_tracer("shop").start_as_current_span("commit"):
            save(connection)
        with suppress(sqlite3.Error):
            connection.close()

    begins = [sqlite3_transactions(simple.path), aiosqlite_transactions(simple.path)]
    begins.append(transactions(simple.path, with_span_and_cleanup))
    with sandbox(server.url) as place:
        async with AsyncExitStack() as stack:
            begins += [await make(place, stack) for make in KINDS.values()]

            assert [begin for begin in begins if await may_hide_errors(begin)] == []
