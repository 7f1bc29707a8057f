"""With SQLAlchemy on asyncpg, a flush that writes shows that the transaction has not failed."""

from contextlib import suppress

import pytest
from sqlalchemy import event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from postroom import events
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import SERVERS, postgresql_billing


class Model(DeclarativeBase):
    pass


class Stock(Model):
    __tablename__ = "stock"

    article: Mapped[str] = mapped_column(primary_key=True)
    pieces: Mapped[int]


CHANGES = {
    "insert": lambda session, _stock: session.add(Stock(article="c", pieces=1)),
    "update": lambda _session, stock: setattr(stock, "pieces", 1),
    "same value": lambda _session, stock: setattr(stock, "pieces", stock.pieces),
}


@pytest.fixture(params=SERVERS)
async def billing(request):
    async with postgresql_billing("async connection asyncpg", request.param) as billing:
        billing.engine = billing.begin.__self__
        billing.begin = async_sessionmaker(billing.engine).begin
        await billing.publish(OrderPlaced("ann", 1))
        yield billing


@pytest.mark.parametrize(("change", "queries"), [("insert", 0), ("update", 0), ("same value", 1)])
async def test_the_server_is_asked_only_if_the_flush_writes_nothing(billing, change, queries):
    statements = []

    async def handle(_order, context):
        CHANGES[change](context.connection, await context.connection.get(Stock, "a"))

    @event.listens_for(billing.engine.sync_engine, "before_cursor_execute", named=True)
    def record(statement, **_):
        statements.append(statement)

    billing.invoke = handle
    await billing.consume(billing.consumer(), until=billing.done(1))

    assert billing.effects() == [("ann", 1)]
    assert sum("current_setting('postroom.marked'" in sql for sql in statements) == queries


@pytest.mark.parametrize("change", ["insert", "same value"])
@pytest.mark.parametrize("script", ["rollback; begin", "select 1 / 0", "savepoint s; select 1 / 0"])
async def test_a_ruined_transaction_is_retried(billing, change, script):
    async def handle(_order, context):
        session = context.connection
        stock = await session.get(Stock, "a")
        if context.attempt == 1:
            with suppress(DBAPIError):
                for sql in script.split("; "):
                    await session.execute(text(sql))
        CHANGES[change](session, stock)

    billing.invoke = handle
    await billing.consume(billing.consumer(), until=billing.done(1))

    assert billing.effects() == [("ann", 1)]
    assert sum(isinstance(emitted, events.HandlerFailed) for emitted in billing.events) == 1
