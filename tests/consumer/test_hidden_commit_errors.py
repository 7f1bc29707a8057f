"""A commit error is noticed wherever `begin` catches it."""

import sqlite3
from contextlib import (
    AsyncExitStack,
    closing,
    contextmanager,
)
from dataclasses import replace
from functools import wraps
from unittest.mock import AsyncMock

import pytest
from sqlalchemy import create_engine

from postroom import Inbox, Postroom, events
from postroom.connections import aiosqlite_transactions, django_transactions, sqlite3_transactions
from postroom.connections.detect import raises_commit_errors
from postroom.errors import StoreUnavailable
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import KINDS, SERVERS
from tests.support.consuming import QUICK
from tests.support.postgresql import sandbox


def in_a_function(connection):
    try:
        connection.commit()
    except sqlite3.IntegrityError:
        connection.rollback()


def without_any_error(connection):
    if not connection.execute("pragma foreign_key_check").fetchall():
        connection.commit()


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


@pytest.mark.parametrize("commit", [in_a_function, without_any_error])
@pytest.mark.parametrize("mode", ["direct", "store-first"])
async def test_a_consumer_retries_the_message_before_the_next_of_its_key(simple, commit, mode):
    runs = []

    def fail_once(order, context):
        if not runs:
            fail_at_commit(context.connection)
        runs.append(order)

    simple.invoke = fail_once
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))
    consumer = replace(simple.consumer(mode=mode, **QUICK), begin=transactions(simple.path, commit))

    await simple.consume(consumer, until=lambda: simple.count(events.Committed) == 2)

    assert (len(runs), simple.effects()) == (3, [("ann", 1), ("ann", 2)])


def test_inbox_apply_raises_and_can_be_retried(simple):
    inbox, begin = Inbox(simple.store, "billing"), transactions(simple.path, in_a_function)

    with pytest.raises(StoreUnavailable, match="suppressed the error"):
        inbox.apply(begin, "1", fail_at_commit)

    assert [inbox.apply(begin, "1", lambda _: None) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(
    ("is_own", "confirm", "lookups"),
    [(True, None, 1), (True, False, 0), (False, None, 0), (False, True, 1)],
)
async def test_the_option_overrides_the_origin_of_begin(
    simple, monkeypatch, is_own, confirm, lookups
):
    own = transactions(simple.path, in_a_function)
    begin = own if is_own else sqlite3_transactions(simple.path)
    count_marked = AsyncMock(wraps=simple.store.count_marked)
    monkeypatch.setattr(simple.store, "count_marked", count_marked)
    await simple.publish(OrderPlaced("ann", 1))

    consumer = replace(simple.consumer(), begin=begin, confirm_commits=confirm)
    await simple.consume(consumer, until=simple.done(1))

    first_ids = [call.args[1][0] for call in count_marked.mock_calls]
    assert sum("postroom-probe" not in message_id for message_id in first_ids) == lookups


@pytest.mark.parametrize("server", SERVERS)
async def test_the_usual_begins_are_trusted(server, simple):
    begins = {
        "sqlite3": sqlite3_transactions(simple.path),
        "aiosqlite": aiosqlite_transactions(simple.path),
    }
    with sandbox(server.url) as place:
        async with AsyncExitStack() as stack:
            begins |= {name: await make(place, stack) for name, make in KINDS.items()}

            untrusted = [name for name in begins if not raises_commit_errors(begins[name])]

    # The tests wrap scoped sessions in functions of their own.
    assert untrusted == [name for name in begins if "scoped" in name]


def test_a_function_that_wraps_a_trusted_begin_is_not_trusted(tmp_path):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db")
    engine = create_engine("sqlite://")
    begins = [app.begin, app.consumer("billing").begin, engine.begin, django_transactions()]

    wrappers = [wraps(begin)(lambda: None) for begin in begins]

    assert all(map(raises_commit_errors, begins))
    assert not any(map(raises_commit_errors, wrappers))
