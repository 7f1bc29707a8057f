"""A hung handler holds up only its own key, and a timeout or a cancellation rolls it back."""

import asyncio
import re
import threading
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import Backoff, Message, Postroom, Query, RetryPolicy, Settings, State, events
from postroom.connections import run
from postroom.drivers import open_broker
from postroom.errors import BrokerUnavailable
from postroom.observe.health import Health
from postroom.policies.route import Route, Routes
from postroom.store import inbox_route
from postroom.store.lane import lane_of
from postroom.store.reserved_ids import all_workers
from postroom.store.statement import Statement
from tests.consumer.conftest import SHORT, OrderPlaced, _message, numbers
from tests.consumer.mysql import mysql_billing
from tests.consumer.postgresql import KINDS, SERVERS, postgresql_billing, ran
from tests.support import servers
from tests.support.hung_handlers import FAST, LEASE, Hang, busy_workers, running
from tests.support.waiting import until
from tests.system.matrix.brokers import place

SLEEP = Statement("select pg_sleep(600)", [{}])
ENDLESS = Statement(
    "with recursive n(i) as (select 1 union all select i + 1 from n) select count(*) from n", [{}]
)
LATE = Statement("insert into effect (consumer, customer, number) values ('billing', 'x', 0)", [{}])
ALL_WORKERS = all_workers("billing")
TIMEOUT = timedelta(milliseconds=500)
BROKERS = [
    pytest.param(kind, *one.values, marks=one.marks, id=one.id)
    for kind, found in {
        "rabbitmq": servers.rabbitmq_servers(),
        "kafka": servers.kafka_servers(),
        "nats": servers.nats_servers(),
        "redis": servers.redis_servers(),
    }.items()
    for one in servers.needed(found[:1], kind)
]


def beside_ann():
    """Return another key in the same lane."""
    keys = (f"bob{number}" for number in range(10_000))
    return next(key for key in keys if lane_of(key, "") == lane_of("ann", ""))


async def flood(billing, consumer, broker, topic, hang):
    """Send more of the hung key than the prefetch, then another key."""
    billing.invoke, other = hang, beside_ann()
    orders = [*(OrderPlaced("ann", number) for number in range(71)), OrderPlaced(other, 1)]
    messages = [replace(_message(order), topic=topic) for order in orders]
    async with running(consumer, broker):
        assert not any(await broker.publish(messages[:1], timeout=timedelta(seconds=60)))
        await until(hang.began.is_set)
        assert not any(await broker.publish(messages[1:], timeout=timedelta(seconds=60)))
        assert await until(billing.effects) == [(other, 1)]
        hang.release.set()
        await until(lambda: len(billing.effects()) >= len(orders))
    assert numbers(billing.effects(), "ann") == list(range(71))


@pytest.mark.soak_cases("False", "kafka", "nats", "redis")
@pytest.mark.parametrize(
    ("mode", "fails"), [("direct", False), ("direct", True), ("broker", False)]
)
@pytest.mark.parametrize(("kind", "broker_server"), BROKERS)
@pytest.mark.parametrize("server", SERVERS[:1])
def test_other_keys_pass_a_full_prefetch_window(
    *, server, kind, broker_server, mode, fails, tmp_path
):
    async def main(where):
        broker = open_broker(where.url)
        await broker.open()
        try:
            async with postgresql_billing("async asyncpg", server) as billing:
                routes = Routes([Route(topic=where.topic)])
                consumer = billing.consumer(mode=mode, routes=routes, **FAST)
                await flood(
                    billing, consumer, broker, where.topic, Hang(ValueError() if fails else None)
                )
                assert billing.count(events.HandlerFailed) == fails
        finally:
            await broker.close()

    with place(kind, broker_server, tmp_path) as where:
        asyncio.run(main(where))


@pytest.mark.soak
@pytest.mark.parametrize(("kind", "broker_server"), BROKERS[:1])
@pytest.mark.parametrize(
    "server", [*SERVERS[:1], *servers.needed(servers.mysql_servers(), "MySQL")]
)
def test_a_delivery_that_was_stored_while_it_ran_keeps_its_retry_delay(
    server, kind, broker_server, tmp_path
):
    retry = RetryPolicy(backoff=Backoff(initial="1h", maximum="1h"))
    waiting = Query(route=inbox_route("billing"), states=[State.WAITING])

    async def fail_late(billing, brokers, topic):
        billing.invoke = hang = Hang(ValueError())
        routes = Routes([Route(topic=topic)])
        consumer = billing.consumer(mode="direct", routes=routes, retry=retry, prefetch=4, **FAST)
        orders = [replace(_message(OrderPlaced("ann", n)), topic=topic) for n in range(4)]

        async def outcome():
            rows = await billing.store.find(waiting, limit=9)
            return billing.effects() or [row for row in rows if row.attempts]

        async with running(consumer, brokers[0]), running(consumer, brokers[1]):
            await until(lambda: billing.count(events.Subscribed) == 2)
            assert not any(await brokers[0].publish(orders, timeout=timedelta(seconds=60)))
            await until(lambda: billing.count(events.Stored) == 3)
            await asyncio.sleep(2 * LEASE.total_seconds())  # so the row's wait must be extended
            hang.release.set()
            rows = await until(outcome)

        assert billing.effects() == []
        assert [row.attempts for row in rows] == [1]
        assert rows[0].due_at - await billing.store.now() > timedelta(minutes=10)

    async def main(where):
        brokers = [open_broker(where.url), open_broker(where.url)]
        database = mysql_billing("async session asyncmy", server)
        if server.url.startswith("postgresql"):
            database = postgresql_billing("async asyncpg", server)
        async with AsyncExitStack() as stack:
            for broker in brokers:
                await broker.open()
                stack.push_async_callback(broker.close)
            await fail_late(await stack.enter_async_context(database), brokers, where.topic)

    with place(kind, broker_server, tmp_path) as where:
        asyncio.run(main(where))


@pytest.mark.soak
@pytest.mark.parametrize(
    ("mode", "fails"), [("direct", False), ("direct", True), ("broker", False), ("broker", True)]
)
@pytest.mark.parametrize(("kind", "broker_server"), BROKERS)
@pytest.mark.parametrize("server", SERVERS[:1])
def test_other_keys_go_to_the_new_worker_while_the_old_one_finishes_a_delivery(
    *, server, kind, broker_server, mode, fails, tmp_path
):
    async def deploy(billing, consumer, brokers, topic):
        billing.invoke = hang = Hang(ValueError() if fails else None)
        orders = [OrderPlaced("ann", 0), OrderPlaced("ann", 1), OrderPlaced(beside_ann(), 1)]
        messages = [replace(_message(order), topic=topic) for order in orders]
        stop = asyncio.Event()
        old = asyncio.create_task(consumer.run(brokers[0], stop))
        await until(lambda: billing.count(events.Subscribed))
        assert not any(await brokers[0].publish(messages[:1], timeout=timedelta(seconds=60)))
        await until(hang.began.is_set)
        stop.set()
        async with running(consumer, brokers[1]):
            assert not any(await brokers[1].publish(messages[1:], timeout=timedelta(seconds=60)))
            assert await until(billing.effects) == [(beside_ann(), 1)]
            hang.release.set()
            await old
            await until(lambda: len(billing.effects()) >= len(orders))
        assert numbers(billing.effects(), "ann") == [0, 1]

    async def main(where):
        brokers = [open_broker(where.url) for _ in range(2)]
        try:
            for broker in brokers:
                await broker.open()
            async with postgresql_billing("async asyncpg", server) as billing:
                routes = Routes([Route(topic=where.topic)])
                consumer = billing.consumer(mode=mode, routes=routes, **FAST)
                await deploy(billing, consumer, brokers, where.topic)
        finally:
            for broker in brokers:
                await broker.close()

    with place(kind, broker_server, tmp_path) as where:
        asyncio.run(main(where))


@pytest.mark.soak
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_a_cancelled_delivery_does_not_run_in_the_peer_that_waits_for_its_row(server):
    async with postgresql_billing("async asyncpg", server) as billing:
        billing.invoke = hang = Hang()
        consumer, store = billing.consumer(**FAST), billing.store
        stop = asyncio.Event()
        old = asyncio.create_task(consumer.run(billing.broker, stop))
        await until(lambda: billing.count(events.Subscribed))
        await billing.publish(OrderPlaced("ann", 0), OrderPlaced("ann", 1))
        await until(hang.began.is_set)
        stop.set()
        async with running(consumer, billing.broker):
            await until(lambda: any(billing.query("select 1 from pg_locks where not granted")))
            await until(lambda: billing.count(events.Subscribed) == 2)
            (worker,) = await until(lambda: busy_workers(store))
            await store.request_cancel(ALL_WORKERS, worker.running[0].message_id, actor="ann")
            await old
            assert await until(billing.effects) == [("ann", 1)]


@pytest.mark.soak
@pytest.mark.parametrize("mode", ["direct", "broker"])
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_a_delivery_that_was_cancelled_during_a_stop_does_not_run_in_the_next_worker(
    server, mode
):
    async with postgresql_billing("async asyncpg", server) as billing:
        billing.invoke = hang = Hang()
        consumer, store = billing.consumer(mode=mode, **FAST), billing.store
        stop = asyncio.Event()
        old = asyncio.create_task(consumer.run(billing.broker, stop))
        await until(lambda: billing.count(events.Subscribed))
        await billing.publish(OrderPlaced("ann", 0), OrderPlaced("ann", 1))
        await until(hang.began.is_set)
        stop.set()
        await asyncio.sleep(4)  # its subscription ends after three seconds
        (worker,) = (worker for worker in await store.workers() if worker.running)
        await store.request_cancel(ALL_WORKERS, worker.running[0].message_id, actor="ann")
        await old
        hang.release.set()
        async with running(consumer, billing.broker):
            await until(lambda: ("ann", 1) in billing.effects())

        assert billing.effects() == [("ann", 1)]


@pytest.mark.parametrize("server", SERVERS)
async def test_stored_messages_of_the_same_lane_pass(server):
    async with postgresql_billing("async asyncpg", server) as billing:
        consumer = billing.consumer(mode="store-first", **FAST)
        billing.invoke = hang = Hang()
        async with running(consumer, billing.broker):
            await billing.publish(*(OrderPlaced("ann", number) for number in range(71)))
            await until(billing.done(71))
            await billing.publish(OrderPlaced(beside_ann(), 1))
            assert await until(billing.effects) == [(beside_ann(), 1)]
            hang.release.set()
            await until(lambda: len(billing.effects()) >= 72)
        assert numbers(billing.effects(), "ann") == list(range(71))


@pytest.mark.soak_except("direct")
@pytest.mark.parametrize("mode", ["direct", "broker", "store-first"])
@pytest.mark.parametrize("server", SERVERS)
async def test_other_keys_go_on_after_a_broker_outage_and_health_names_the_handler(server, mode):
    now = [0.0]
    health = Health(elapsed=lambda: now[0])
    async with postgresql_billing("async asyncpg", server) as billing:
        billing.invoke = hang = Hang()
        # With two slots: the redelivery must not take the second one.
        consumer = billing.consumer(mode=mode, concurrency=2, observers=[health], **FAST)
        async with running(consumer, billing.broker):
            first, _ = await billing.publish(OrderPlaced("ann", 0), OrderPlaced("ann", 1))
            await until(hang.began.is_set)
            for subscription in tuple(billing.broker._subscriptions):
                subscription.fail(BrokerUnavailable("lost"))
            await until(lambda: billing.count(events.Subscribed) >= 2)
            await billing.publish(OrderPlaced("bob", 1))
            await until(lambda: billing.count(events.Committed))
            assert billing.effects() == [("bob", 1)]

            now[0] = 300
            (warning,) = health.report().document()["warnings"]
            started = now[0] - int(re.search(r"began (\d+) s", warning)[1])
            now[0] = started + 5
            (warning,) = health.report().document()["warnings"]
            assert f"handle_async began 5 s ago, on shop.order-placed {first.id}" in warning
            now[0] = started + 899
            assert health.report().ready
            now[0] = started + 901
            assert any("handle_async began 901 s" in reason for reason in health.report().reasons)
            hang.release.set()
            await until(lambda: billing.count(events.Committed) == 3)
            now[0] = 2000
            assert health.report().warnings == ()
        assert numbers(billing.effects(), "ann") == [0, 1]


def first_call(action):
    """Return a handler part that runs the action on ann's first call only."""
    calls = []

    def invoke(order, context):
        if order.customer == "ann" and not calls:
            calls.append(1)
            return action(context.connection)
        return None

    return invoke


async def times_out_and_is_retried(billing, action, **options):
    billing.invoke = first_call(action)
    await billing.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2), OrderPlaced("bob", 1))
    retry = replace(SHORT, max_attempts=50)  # a busy machine may time out other calls too
    consumer = billing.consumer(
        **{"mode": "direct", **options}, timeout=TIMEOUT, retry=retry, **FAST
    )
    await billing.consume(consumer, until=lambda: billing.count(events.Committed) == 3)
    assert numbers(billing.effects(), "ann") == [1, 2]
    told = events.HandlerFailed | events.BatchDivided
    assert any(isinstance(one, told) and "timeout of 0.5 s" in one.error for one in billing.events)


def open_transactions(billing):
    sql = "select count(*) from pg_locks where relation = 'effect'::regclass"
    return billing.query(sql)[0][0]


@pytest.mark.soak_except(
    "async asyncpg", "async scoped session asyncpg", "psycopg2", "session psycopg2"
)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("server", SERVERS)
async def test_a_timeout_cancels_the_statement(server, kind):
    async with postgresql_billing(kind, server) as billing:
        await times_out_and_is_retried(billing, ran(billing, SLEEP))
        assert open_transactions(billing) == 0


@pytest.mark.soak_except("{'mode': 'store-first'}")
@pytest.mark.parametrize(
    "options", [{}, {"mode": "broker"}, {"mode": "store-first"}, {"batch": 10}], ids=str
)
async def test_a_timeout_interrupts_sqlite_in_every_mode(simple, options):
    await times_out_and_is_retried(simple, lambda one: run(one, ENDLESS), **options)


async def test_a_handler_that_catches_the_interrupt_is_interrupted_again(simple):
    def twice(connection):
        with suppress(Exception):
            run(connection, ENDLESS)
        run(connection, ENDLESS)

    await times_out_and_is_retried(simple, twice)


async def stuck_outside_the_database(billing, before=lambda _connection: None):
    release, threads = threading.Event(), []

    def block(connection):
        threads.append(threading.current_thread())
        _kept = before(connection)
        release.wait()
        run(connection, LATE)

    async def swallow(_connection):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    try:
        await times_out_and_is_retried(billing, swallow if billing.kind[0] == "a" else block)
    finally:
        release.set()
    await until(lambda: not any(thread.is_alive() for thread in threads))
    assert len(billing.effects()) == 3, "the handler's late write must not commit"


@pytest.mark.soak_except("async session", "sqlite3")
async def test_a_handler_that_ignores_its_timeout_commits_nothing_on_sqlite(billing):
    await stuck_outside_the_database(billing)


async def test_an_open_cursor_does_not_prevent_the_rollback(simple):
    await stuck_outside_the_database(simple, lambda one: one.execute("select * from sqlite_master"))


@pytest.mark.soak_except("psycopg")
@pytest.mark.parametrize("kind", [kind for kind in KINDS if "async" not in kind])
@pytest.mark.parametrize("server", SERVERS)
async def test_a_handler_that_ignores_its_timeout_commits_nothing_on_postgresql(server, kind):
    async with postgresql_billing(kind, server) as billing:
        await stuck_outside_the_database(billing)


async def test_the_timeout_of_a_handler_overrides_the_consumers(simple):
    consumer = simple.consumer(timeout=timedelta(hours=1), errors={Exception: "dead"})

    @consumer.on("slow", timeout=TIMEOUT)
    def export(_message, context):
        run(context.connection, ENDLESS)

    await simple.publish(Message(type="slow", topic="slow", payload=b""))
    await simple.consume(consumer, until=lambda: simple.count(events.DeadLettered))

    (letter,) = await simple.broker.dead_letters()
    assert letter.reason == "handler export exceeded its timeout of 0.5 s"


@pytest.mark.soak_except(
    "async connection asyncpg-direct-False",
    "async session psycopg-direct-False",
    "psycopg-direct-False",
    "scoped session psycopg-direct-False",
)
@pytest.mark.parametrize(
    ("kind", "mode", "graceful"),
    [
        *((kind, "direct", False) for kind in KINDS),
        ("psycopg", "store-first", False),
        ("psycopg", "broker", True),
        ("async asyncpg", "store-first", True),
    ],
)
@pytest.mark.parametrize("server", SERVERS)
async def test_cancellation_and_the_grace_period_roll_back(server, kind, mode, graceful):
    sleeping = (
        "select 1 from pg_stat_activity join pg_locks using (pid) "
        "where wait_event = 'PgSleep' and relation = 'effect'::regclass"
    )
    async with postgresql_billing(kind, server) as billing:
        billing.invoke = first_call(ran(billing, SLEEP))
        settings = Settings(grace=timedelta(milliseconds=50)) if graceful else Settings()
        app = Postroom(settings, store=billing.store, broker=billing.broker, observers=())
        await billing.publish(OrderPlaced("ann", 1))
        stop = asyncio.Event()
        task = asyncio.create_task(app.run_consumer(billing.consumer(mode=mode, **FAST), stop))
        await until(lambda: billing.query(sleeping))

        stop.set() if graceful else task.cancel()
        await until(task.done)

        assert task.result() is None if graceful else task.cancelled()
        await until(lambda: open_transactions(billing) == 0)
        assert billing.effects() == []
        await billing.consume(billing.consumer(mode=mode, **FAST), until=billing.effects)
        assert billing.effects() == [("ann", 1)]
        assert billing.count(events.HandlerFailed) == 0
