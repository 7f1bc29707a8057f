"""On PostgreSQL, the checks around a handler need no query of their own."""

import math
from collections import defaultdict
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from postroom import events
from postroom.connections.transaction import JoinedTransaction
from postroom.consumer.attempts import cancellations
from postroom.consumer.transactions import server_fence
from postroom.stores.postgresql import PostgresqlStore
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import SERVERS, postgresql_billing


@pytest.fixture
def transactions(monkeypatch):
    """The names of Postroom's statements in each transaction; a check of a connection lasts."""
    names = defaultdict(list)
    alive = []
    run = JoinedTransaction.run

    def record(joined, statement):
        alive.append(joined)
        names[id(joined)] += [statement.name for _ in statement.rows]
        return run(joined, statement)

    monkeypatch.setattr(JoinedTransaction, "run", record)
    monkeypatch.setattr(server_fence, "_TRUST_SECONDS", math.inf)
    return names.values()


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize(
    "kind",
    [
        "async asyncpg",
        "psycopg",
        "psycopg2",
        "connection psycopg",
        "session psycopg2",
        "async session psycopg",
    ],
)
async def test_a_message_needs_only_its_inbox_row(kind, server, transactions):
    async with postgresql_billing(kind, server) as billing:
        await billing.publish(OrderPlaced("ann", 1))
        await billing.consume(billing.consumer(mode="direct"), until=billing.done(1))

        assert billing.effects() == [("ann", 1)]
    guard = ["", ""] if kind == "psycopg2" else []  # only the server can refuse its commit()
    assert [names for names in transactions if "mark-behind" in names] == [["mark-behind", *guard]]


@pytest.mark.parametrize("server", SERVERS[:1])
async def test_a_refused_inbox_row_is_not_taken_for_a_duplicate(server, transactions, monkeypatch):
    mark_on_server = PostgresqlStore.mark_on_server
    monkeypatch.setattr(
        PostgresqlStore,
        "mark_on_server",
        lambda store, mark, _server: mark_on_server(store, mark, "another server"),
    )
    async with postgresql_billing("psycopg", server) as billing:
        await billing.publish(OrderPlaced("ann", 1))
        await billing.consume(billing.consumer(), until=billing.done(1))

        assert billing.effects() == [("ann", 1)]
        assert billing.count(events.Duplicate) == 0
    assert ["mark", "mark", "on-server"] in transactions


def test_a_mark_with_other_sql_is_not_replaced():
    store = PostgresqlStore("postgresql://localhost/shop")
    mark = replace(store.mark("billing", "1"), sql="insert into own_inbox values (:message_id)")

    assert store.mark_on_server(mark, "a server") is None


@pytest.mark.parametrize("server", SERVERS[:1])
async def test_a_message_leaves_the_read_of_cancellations_to_the_next_tick(server, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    reads = AsyncMock(return_value={})

    async def read_and_be_late(watcher):
        await watcher.first_heartbeat.wait()
        reads.reset_mock()
        await watcher.refresh(0)
        clock.monotonic = lambda: 1.1
        await billing.publish(OrderPlaced("ann", 1))

    monkeypatch.setattr(cancellations, "time", clock)
    monkeypatch.setattr(cancellations.Cancellations, "watch", read_and_be_late)
    monkeypatch.setattr(PostgresqlStore, "cancellations", reads)
    async with postgresql_billing("psycopg", server) as billing:
        await billing.consume(billing.consumer(), until=billing.done(1))

    assert reads.await_count == 1
