"""A handler that ends its transaction, or ruins it, is found out: on every client of PostgreSQL.

Where the server tells its clients enough (from PostgreSQL 16 on) without a question to it.
"""

import inspect
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import asyncpg
import pytest

from postroom import events
from postroom.store.statement import Statement
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import (
    BEGUN_ANEW,
    KINDS,
    SERVERS,
    PostgresqlBilling,
    postgresql_billing,
    ran,
)
from tests.support.servers import Server

ENDINGS: dict[str, Sequence[str]] = {
    "rolled back": ["rollback"],
    "begun anew": ["rollback", "begin"],
    "failed": ["select 1 / 0"],
    "failed in a savepoint": ["savepoint part", "select 1 / 0"],
    "closed": [],
}


def ending(billing: PostgresqlBilling) -> Any:
    """Return a handler that once ends the transaction as its order says, and hides all errors."""
    ended: set[str] = set()

    async def end_async(order: OrderPlaced, connection: Any) -> None:
        with suppress(Exception):
            for sql in ENDINGS[order.trouble]:
                await ran(billing, Statement(sql, [{}]))(connection)
            if order.trouble == "closed" and inspect.isawaitable(closed := connection.close()):
                await closed

    def end(order: OrderPlaced, context: Any) -> Any:
        if order.trouble in ended:
            return None
        ended.add(order.trouble)
        if "async" in billing.kind:
            return end_async(order, context.connection)
        with suppress(Exception):
            ran(billing, *(Statement(sql, [{}]) for sql in ENDINGS[order.trouble]))(
                context.connection
            )
            if order.trouble == "closed":
                context.connection.close()
        return None

    return end


@pytest.mark.soak_except(
    "async asyncpg", "async scoped session asyncpg", "psycopg2", "session psycopg2"
)
@pytest.mark.parametrize("kind", list(KINDS | BEGUN_ANEW))
@pytest.mark.parametrize("server", SERVERS)
async def test_an_effect_without_its_inbox_row_is_none(server: Server, kind: str) -> None:
    """It would be lost, or come once more with every copy."""
    async with postgresql_billing(kind, server) as billing:
        billing.invoke = ending(billing)
        await billing.publish(*(OrderPlaced(how, 1, trouble=how) for how in ENDINGS))

        await billing.consume(billing.consumer(), until=billing.done(len(ENDINGS)))

        failed = [one for one in billing.events if isinstance(one, events.HandlerFailed)]
        said = {one.message.key: one.error for one in failed}
        # To asyncpg a connection that the handler has closed looks like one that was lost.
        said.pop("closed", None)
        assert sorted(billing.effects()) == sorted((how, 1) for how in ENDINGS)
        assert {*said, "closed"} == {*ENDINGS}
        assert all("savepoint" in error for error in said.values()), "it says what to do"


@pytest.mark.parametrize("server", SERVERS)
async def test_a_handler_that_behaves_costs_no_question(server: Server) -> None:
    """After it there is nothing but the commit."""
    async with postgresql_billing("async asyncpg", server) as billing:
        queries: list[str] = []

        def listen(_order: OrderPlaced, context: Any) -> None:
            context.connection.add_query_logger(note)

        def note(record: asyncpg.connection.LoggedQuery) -> None:
            queries.append(record.query)

        billing.invoke = listen
        await billing.publish(OrderPlaced("ann", 1))

        await billing.consume(billing.consumer(), until=billing.done(1))

        assert queries[0] == "COMMIT"
