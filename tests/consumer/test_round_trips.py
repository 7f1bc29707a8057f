"""The check that a handler has left its transaction open needs no query on PostgreSQL."""

import pytest

from postroom.connections.transaction import JoinedTransaction
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import SERVERS, postgresql_billing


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
async def test_an_intact_transaction_is_not_queried(kind, server, monkeypatch):
    names = set()
    run = JoinedTransaction.run

    def record(joined, statement):
        names.update(statement.name for _ in statement.rows)
        return run(joined, statement)

    monkeypatch.setattr(JoinedTransaction, "run", record)
    async with postgresql_billing(kind, server) as billing:
        await billing.publish(OrderPlaced("ann", 1))
        await billing.consume(billing.consumer(), until=billing.done(1))

        assert billing.effects() == [("ann", 1)]
    assert "mark" in names
    assert "is-marked" not in names
