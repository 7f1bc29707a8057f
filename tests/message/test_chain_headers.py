"""Headers that follow a chain, and never reach another one."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass
from uuid import uuid4

import httpx
import pytest
import sqlalchemy as sa
from celery import Celery
from kombu import Queue
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from postroom import Codec, Limits, Message, Postroom, Settings, chain_headers, message
from postroom.cli.commands.topology import create_topology
from postroom.codecs import encode
from postroom.errors import InvalidMessage, MessageTooLarge
from postroom.events import ConsumerStarted
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.message.chain import CHAIN, caused_by, chain_headers_of
from postroom.testing.delivering import deliver
from postroom.testing.harness import Harness
from postroom.testing.recording import SyncRecordingOutbox
from tests.integrations.conftest import Order, OrderPlaced, simple, template  # noqa: F401
from tests.support.broker_urls import broker  # noqa: F401
from tests.support.tasks import ONCE, Shop, run_all
from tests.support.waiting import until
from tests.support.webhooks import send, sender

ACME = {"tenant": "acme", CHAIN: "tenant"}
GLOBEX = {"tenant": "globex", "region": "eu", CHAIN: "tenant region"}
TENANTS = {"a": "acme", "b": None, "c": "globex", "d": None}


@pytest.fixture
def sessions(simple):  # noqa: F811
    return sessionmaker(simple.engine(poolclass=sa.NullPool))


@pytest.fixture
def app(sessions):
    return Postroom.from_engine(sessions, settings=Settings(broker="memory:"))


def put(headers=None):
    """Return the headers of a new message, without the links to its cause."""
    (made,) = SyncRecordingOutbox().put(OrderPlaced("a"), headers=headers)
    return {name: text for name, text in made.headers.items() if not name.endswith("-id")}


def handling(headers):
    return caused_by(Message(type="cause", payload=b"", headers=headers))


def tenants(place):
    """Return the key and the tenant of each event in the outbox."""
    rows = place.query("select key, headers from postroom_outbox where route = 'default'")
    return [(key, json.loads(headers or "{}").get("tenant")) for key, headers in rows]


def collecting(place, sessions):
    outbox = SessionOutbox(place.store)
    outbox.collect(Order, Order.pull_events)
    outbox.bind(sessions)


def test_only_the_puts_in_the_block_get_its_headers():
    with chain_headers({"tenant": "acme"}):
        assert put() == ACME

    assert put() == {}


def test_a_handler_passes_on_only_the_named_headers():
    with handling({**ACME, "user": "ann"}):
        assert put() == ACME
    with handling({"tenant": "acme"}):
        assert put() == {}


@pytest.mark.parametrize("outer", [chain_headers, lambda _: handling(GLOBEX)])
def test_a_block_replaces_and_removes_values_in_any_letter_case(outer):
    with outer({"tenant": "globex", "region": "eu"}):
        with chain_headers({"Tenant": "acme", "REGION": None}):
            assert put() == {"Tenant": "acme", CHAIN: "Tenant"}

        assert put() == GLOBEX


def test_the_puts_own_value_wins_and_follows():
    with chain_headers({"tenant": "globex"}):
        headers = put({"Tenant": "acme"})

    assert headers == {"Tenant": "acme", CHAIN: "tenant"}
    with handling({name.upper(): text for name, text in headers.items()}):
        assert put() == ACME


def test_copied_headers_bring_their_own_chain():
    with handling(GLOBEX):
        assert put(ACME) == ACME
        assert put(GLOBEX) == GLOBEX
        with chain_headers({"tenant": "acme", "region": None}):
            assert put(GLOBEX) == ACME


@pytest.mark.parametrize(
    "headers",
    [
        *({name: "x"} for name in ("", "a b", "a.b", "ü", "a" * 65, 7, "postroom-x", CHAIN)),
        *({name: "x"} for name in ("Endpoint", "task", "task-tick", "ce-id", "traceparent")),
        *({"tenant": text} for text in ("", " a", "a\n", "a\0", "\ud800", "a" * 1025, 7, b"a")),
        ["tenant"],
    ],
)
def test_what_cannot_follow_a_chain_is_refused_at_once(headers):
    with pytest.raises(InvalidMessage, match="chain"), chain_headers(headers):
        pass


def test_a_foreign_producer_cannot_pass_on_reserved_or_malformed_headers():
    foreign = {
        "endpoint": "other",
        "postroom-outbox": "x",
        "bad": "a\0",
        "ü": "x",
        "tenant": "acme",
    }

    with handling({**foreign, CHAIN: " ".join([*foreign, "missing", "tenant"])}):
        assert put() == ACME


def test_a_put_without_room_for_them_is_refused():
    outbox = SyncRecordingOutbox(limits=Limits(max_headers_bytes=20))

    with chain_headers({"tenant": "acme"}), pytest.raises(MessageTooLarge):
        outbox.put(OrderPlaced("a"))


async def test_tasks_have_their_own_blocks_and_plain_threads_have_none():
    both_are_open = asyncio.Barrier(2)

    async def request(tenant):
        with chain_headers({"tenant": tenant}), ThreadPoolExecutor(1) as pool:
            await both_are_open.wait()
            return (await asyncio.to_thread(put))["tenant"], pool.submit(put).result()

    assert await asyncio.gather(request("a"), request("b")) == [("a", {}), ("b", {})]


def test_a_block_that_ends_in_another_thread_names_the_cause():
    block = chain_headers({"tenant": "acme"})
    copy_context().run(block.__enter__)

    with pytest.raises(RuntimeError, match="make the dependency `async def`"):
        copy_context().run(block.__exit__, None, None, None)


def test_a_session_writes_each_put_with_the_headers_of_its_call(simple, app, sessions):  # noqa: F811
    with sessions() as session:
        for key, tenant in TENANTS.items():
            with chain_headers({"tenant": tenant}):
                app.put(session, OrderPlaced(key))
        with chain_headers({"tenant": "initech"}):
            session.commit()

    assert tenants(simple) == list(TENANTS.items())


async def test_a_put_that_is_encoded_at_the_commit_keeps_its_block(simple):  # noqa: F811
    codec = Codec(
        content_type="text/plain", encode=lambda *_: b"", decode=lambda *_: None, blocking=True
    )

    @message("chain.slow", key="key", codec=codec)
    @dataclass
    class Slow:
        key: str

    app = Postroom.from_engine(simple.async_engine(poolclass=sa.NullPool), broker="memory:")

    async with app.begin() as session:
        for key, tenant in TENANTS.items():
            with chain_headers({"tenant": tenant}):
                app.put(session, Slow(key))

    assert tenants(simple) == list(TENANTS.items())


def test_collected_events_get_no_other_blocks_headers(app, sessions):
    collecting(app, sessions)

    with Harness(app) as harness, sessions() as session, chain_headers({"request": "7"}):
        with chain_headers({"tenant": "acme"}):
            session.add(Order("a"))
        with chain_headers({"tenant": "globex", "region": "eu"}):
            session.add(Order("b"))
            session.commit()

        assert [chain_headers_of(each.headers) for each in harness.messages] == [
            {"request": "7"},
            {"request": "7", "tenant": "globex", "region": "eu"},
        ]


@pytest.mark.parametrize(("commits", "expected"), [("b", [None, None]), ("ab", ["a", "b"])])
def test_an_object_that_was_loaded_before_the_blocks_gets_no_wrong_tenant(
    app, sessions, commits, expected
):
    collecting(app, sessions)
    with Harness(app) as harness, sessions() as session:
        orders = {key: Order(key) for key in "ab"}
        session.add_all(orders.values())
        session.commit()
        harness.clear()
        session.scalars(sa.select(Order)).all()

        for key, order in orders.items():
            with chain_headers({"tenant": key}):
                order.change()
                if key in commits:
                    session.commit()

        assert [each.headers.get("tenant") for each in harness.messages] == expected


def defer_each(app, task):
    with app.begin() as session:
        for key, tenant in TENANTS.items():
            with chain_headers({"tenant": tenant}):
                task.defer(session, key)


@pytest.mark.parametrize("how", ["session", "context", "collected", "savepoint", "call"])
async def test_a_worker_that_started_in_a_block_keeps_the_chains_of_a_batch_apart(
    simple,  # noqa: F811
    app,
    sessions,
    how,
):
    collecting(simple, sessions)
    app.consumer("tasks", broker=None, concurrency=1, batch=1 if how == "call" else 8, retry=ONCE)
    used = set()

    @app.task(transaction=how != "call")
    def place_order(context, key: str):
        session = getattr(context, "connection", None)
        used.add(session)
        if how == "savepoint":
            session.begin_nested().commit()
        if how in ("collected", "savepoint"):
            session.add(Order(key))
        elif how == "session" and key != "c":  # whose put writes those that wait for the commit
            app.put(session, OrderPlaced(key))
        else:
            context.put(OrderPlaced(key))

    defer_each(app, place_order)
    with chain_headers({"tenant": "initech"}):
        async with app, app.running_consumer(app.consumers[0]):
            await until(lambda: len(tenants(simple)) == len(TENANTS))

    assert len(used) == 1
    assert sorted(tenants(simple)) == list(TENANTS.items())


async def test_an_async_batch_collects_the_events_of_each_handler(simple):  # noqa: F811
    factory = async_sessionmaker(simple.async_engine(poolclass=sa.NullPool))
    collecting(simple, factory)
    app = Postroom.from_engine(factory, broker="memory:")
    app.consumer("tasks", broker=None, concurrency=1, batch=8, retry=ONCE)
    used = set()

    @app.task
    async def place_order(context, key: str):
        used.add(context.connection)
        context.connection.add(Order(key))

    async with app.begin() as session:
        for key, tenant in TENANTS.items():
            with chain_headers({"tenant": tenant}):
                place_order.defer(session, key)
    async with app, app.running_consumer(app.consumers[0]):
        await until(lambda: len(tenants(simple)) == len(TENANTS))

    assert (len(used), tenants(simple)) == (1, list(TENANTS.items()))


@pytest.mark.parametrize("transaction", [True, False])
def test_a_drain_in_a_block_gives_its_headers_to_no_handler(app, transaction):
    @app.task(transaction=transaction)
    def place_order(context, key: str):
        context.put(OrderPlaced(key))

    with Harness(app) as harness:
        defer_each(app, place_order)
        with chain_headers({"tenant": "initech"}):
            harness.drain()
        placed = [each for each in harness.messages if each.key]

    assert {each.key: each.headers.get("tenant") for each in placed} == TENANTS


async def test_an_observer_does_not_see_the_block_of_the_workers_start(app):
    seen = []

    def observe(event):
        if isinstance(event, ConsumerStarted):
            seen.append(put())

    shop = Shop(app)
    with chain_headers({"tenant": "initech"}), app.observing(observe):
        async with app, app.running_consumer(shop.ship.consumer):
            pass

    assert seen == [{}]


async def test_a_handlers_block_can_end_the_chain_for_a_put_after_a_call(simple, app):  # noqa: F811
    @app.consumer("billing").on(OrderPlaced, transaction=False)
    def bill(_order, context):
        with chain_headers({"tenant": None}):
            context.put(OrderPlaced("b"))
        context.put(OrderPlaced("c"))

    async with app:
        await deliver(app.consumers[0], encode(OrderPlaced("a"), headers=ACME))

    assert tenants(simple) == [("b", None), ("c", "acme")]


async def test_a_failure_hook_has_the_headers_of_its_call(app):
    shop = Shop(app)
    with chain_headers({"tenant": "acme"}):
        shop.order()

    await run_all(app)

    assert [chain_headers_of(hook.message.headers) for hook in shop.refunds] == [{"tenant": "acme"}]


def test_a_debounced_call_belongs_to_one_tenant(app):
    shop = Shop(app)

    with Harness(app) as harness:
        for tenant in ("acme", "globex", "acme"):
            with chain_headers({"tenant": tenant}), app.begin() as session:
                shop.ship.using(unique="a", unique_for="until_start").defer(session, "ann")

        assert [each.headers["tenant"] for each in harness.messages] == ["acme", "globex"]


def test_a_webhook_has_them_but_does_not_send_them(app):
    requests = []
    webhooks = sender(app, lambda request: requests.append(request) or httpx.Response(204))

    with Harness(app) as harness:
        with chain_headers({"tenant": "acme"}):
            send(app, webhooks)
        harness.drain()

        assert [each.headers["tenant"] for each in harness.messages] == ["acme"]
    assert ["tenant" in request.headers for request in requests] == [False]


@pytest.mark.parametrize("is_eager", [False, True])
def test_a_celery_task_gets_those_that_celery_does_not_use(app, is_eager):
    with Celery(broker="memory://", set_as_current=False, fixups=[]) as celery:
        celery.conf.update(task_default_queue=uuid4().hex, task_always_eager=is_eager)
        tasks = CeleryOutbox(app, celery)
        seen = []

        @celery.task(name="ship", bind=True, shared=False)
        def ship(task):
            seen.append(task.request.headers)

        with Harness(app) as harness:
            with chain_headers({"tenant": "acme", "is_eager": "1"}), app.begin() as session:
                tasks.send(session, ship.s())
            harness.drain()
        if not is_eager:
            with celery.connection() as connection:
                queue = Queue(celery.conf.task_default_queue)(connection.default_channel)
                seen.append(queue.get(no_ack=True).headers)

    assert [(headers["tenant"], "is_eager" in headers) for headers in seen] == [("acme", False)]


@pytest.mark.soak
async def test_they_cross_a_broker_to_a_service_without_a_setting(sessions, broker):  # noqa: F811
    url, topic = broker
    app = Postroom.from_engine(sessions, settings=Settings(broker=url))
    billing = app.consumer("billing")
    seen = []

    @message("chain.hop", topic=topic)
    @dataclass
    class Hop:
        number: int

    @billing.on(Hop)
    def pass_on(hop, context):
        seen.append(chain_headers_of(context.message.headers))
        if hop.number < 2:
            context.put(Hop(hop.number + 1))

    headers = {"X-Tenant": "Müller & Co", "request_id": "7"}
    with chain_headers(headers), app.begin() as session:
        app.put(session, Hop(0))
    async with app:
        await create_topology(app, [billing])
        async with app.running_consumer(billing), app.running_relay():
            await until(lambda: len(seen) == 3)

    assert seen == [headers] * 3
