"""What applications bring: proxies, a forgotten await, their own limits, lazy annotations."""

import asyncio
import inspect
import sqlite3
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from contextvars import ContextVar
from unittest.mock import create_autospec, patch

import pytest
import wrapt
from opentelemetry.instrumentation.sqlite3 import SQLite3Instrumentor

from postroom import Message, Outbox, Postroom, Settings, SyncOutbox, events
from postroom.connections import aiosqlite_transactions
from postroom.errors import NoTransaction
from postroom.message import Limits
from tests.consumer.conftest import OrderPlaced, billing_on
from tests.consumer.postgresql import KINDS, SERVERS, postgresql_billing
from tests.support.waiting import until


class Forwarding:
    def __init__(self, target):
        self._target = target

    def __getattr__(self, name):
        return getattr(self._target, name)


async def takes_effect(billing):
    await billing.publish(OrderPlaced("ann", 1))
    await billing.consume(billing.consumer(mode="direct"), until=billing.done(1))
    assert billing.effects() == [("ann", 1)]
    assert billing.query("select type from postroom_outbox") == [("shop.invoiced",)]


async def test_sqlite3_instrumented_by_opentelemetry(tmp_path):
    SQLite3Instrumentor().instrument()
    try:
        async for billing in billing_on("sqlite3", tmp_path / "billing.db"):
            with closing(sqlite3.connect(billing.path)) as connection:
                assert type(connection) is not sqlite3.Connection
                with pytest.raises(NoTransaction):
                    SyncOutbox(billing.store).put(connection, OrderPlaced("ann", 1))
            await takes_effect(billing)
    finally:
        SQLite3Instrumentor().uninstrument()


@pytest.mark.soak_except("async connection asyncpg", "async session psycopg", "psycopg")
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_proxies_of_every_client(server, kind):
    async with postgresql_billing(kind, server) as billing:
        real = billing.begin

        @contextmanager
        def plain():
            with real() as connection:
                yield wrapt.ObjectProxy(Forwarding(connection))

        @asynccontextmanager
        async def awaited():
            async with real() as connection:
                yield wrapt.ObjectProxy(Forwarding(connection))

        billing.begin = awaited if "async" in kind else plain
        await takes_effect(billing)


@pytest.mark.soak_except("{'mode': 'store-first'}")
@pytest.mark.parametrize(
    "options",
    [{}, {"mode": "direct"}, {"mode": "store-first"}, {"batch": 10, "concurrency": 1}],
    ids=str,
)
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_a_session_scoped_by_task_commits_the_handlers_writes(server, options):
    async with postgresql_billing("async scoped session asyncpg", server) as billing:
        await billing.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 2))
        await billing.consume(
            billing.consumer(**options), until=lambda: billing.count(events.Committed) == 2
        )
        assert sorted(billing.effects()) == [("ann", 1), ("bob", 2)]


async def test_a_context_variable_does_not_reach_the_next_handler_of_a_batch(tmp_path):
    tenant, seen = ContextVar("tenant", default=None), []

    async def remember(order, _context):
        before = tenant.get()
        tenant.set(order.number)
        await asyncio.sleep(0)
        seen.append((before, tenant.get(), asyncio.current_task()))

    async for billing in billing_on("aiosqlite", tmp_path / "billing.db"):
        billing.invoke = remember
        await billing.publish(*(OrderPlaced(f"c{number}", number) for number in range(10)))
        await billing.consume(billing.consumer(batch=10, concurrency=1), until=billing.done(10))

    assert {one[:2] for one in seen} == {(None, number) for number in range(10)}
    assert len({one[2] for one in seen}) < 10, "some must have shared a transaction"


async def test_a_put_without_await_is_logged_with_its_call_site(simple, caplog):
    outbox = Outbox(simple.store)
    line = inspect.currentframe().f_lineno + 6

    async def forget():
        async with aiosqlite_transactions(simple.path)() as connection:
            await outbox.put(connection, OrderPlaced("ann", 1))
            with pytest.warns(RuntimeWarning, match="Outbox.put"):
                outbox.put(connection, OrderPlaced("ann", 2))

    with pytest.raises(Exception, match=r"closed|no active connection"):
        await forget()

    (record,) = caplog.records
    assert record.levelname == "ERROR"
    assert f"Outbox.put() at {__file__}:{line} was never awaited" in record.message


async def test_put_can_still_be_inspected_and_mocked(simple):
    outbox = Outbox(simple.store)
    assert inspect.iscoroutinefunction(outbox.put)
    assert next(iter(inspect.signature(outbox.put).parameters)) == "connection"
    fake = create_autospec(Outbox, instance=True)
    await fake.put("connection")
    fake.put.assert_awaited_once_with("connection")
    with patch.object(Outbox, "put", autospec=True) as put:
        await outbox.put("connection")
    put.assert_awaited_once_with(outbox, "connection")


@pytest.mark.soak_except("async connection", "session")
async def test_the_limits_of_the_settings_hold_in_handlers(billing):
    settings = Settings(limits=Limits(max_payload_bytes=4_000_000))
    app = Postroom(settings, store=billing.store, broker=billing.broker, observers=())
    billing.invoke = lambda order, context: context.put(
        Message(type="t", payload=bytes(order.number))
    )
    await billing.publish(OrderPlaced("ann", 2_000_000), OrderPlaced("ann", 5_000_000))

    async with app.running_consumer(billing.consumer()):
        await until(lambda: billing.count(events.DeadLettered))

    assert billing.effects() == [("ann", 2_000_000)]


async def test_annotations_may_use_names_that_only_type_checkers_see(simple):
    consumer = simple.consumer()

    def handle(event: Missing, context: Missing[int]) -> None: ...  # noqa: F821

    consumer.on("one")(handle)
    consumer.on_batch("many")(handle)
    assert {"one", "many"} < set(consumer.topics)


@pytest.mark.soak_except(
    "{'mode': 'broker', 'batch': 10}-sqlite3", "{'mode': 'store-first'}-aiosqlite"
)
@pytest.mark.parametrize("kind", ["sqlite3", "aiosqlite"])
@pytest.mark.parametrize(
    "options",
    [{"mode": "direct"}, {"mode": "store-first"}, {"mode": "broker", "batch": 10}],
    ids=str,
)
async def test_an_error_that_begin_suppresses_is_retried(tmp_path, kind, options):
    async for billing in billing_on(kind, tmp_path / "billing.db"):
        real, awaits = billing._transactions()
        failures = iter([ValueError("once")])

        @contextmanager
        def plain(real=real):
            with suppress(ValueError), real() as connection:
                yield connection

        @asynccontextmanager
        async def awaited(real=real):
            with suppress(ValueError):
                async with real() as connection:
                    yield connection

        def fail_once(_order, _context, failures=failures):
            for error in failures:
                raise error

        transactions = (awaited if awaits else plain, awaits)
        billing._transactions, billing.invoke = lambda t=transactions: t, fail_once
        await billing.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 2))

        await billing.consume(
            billing.consumer(**options), until=lambda b=billing: b.count(events.Committed) >= 2
        )

        assert sorted(billing.effects()) == [("ann", 1), ("bob", 2)]
