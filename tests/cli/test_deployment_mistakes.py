"""Mistakes of a deployment are repaired or reported, in the log and by `doctor`."""

import asyncio
import signal
from dataclasses import dataclass
from datetime import timedelta
from uuid import uuid4

import psycopg
import pytest

from postroom import (
    Consumer,
    Message,
    ParkGaps,
    Postroom,
    Settings,
    Source,
    events,
    message,
)
from postroom.connections import sqlite3_transactions
from postroom.consumer.receiving.checks import SubscriptionChecks, split_keys
from postroom.drivers import open_broker
from postroom.errors import StoreError
from postroom.events.observers import Observers
from postroom.policies.route import Route, Routes
from postroom.store import Query
from postroom.stores.sqlite import SqliteStore
from tests.support import servers
from tests.support.waiting import until
from tests.system.matrix.brokers import place

KAFKA = servers.needed(servers.kafka_servers(), "Kafka")
BROKERS = [
    pytest.param(kind, *one.values, marks=one.marks, id=one.id)
    for kind, found in {
        "rabbitmq": servers.rabbitmq_servers(),
        "nats": servers.nats_servers(),
    }.items()
    for one in servers.needed(found, kind)
]
MODULE = """
import threading
from dataclasses import dataclass
from postroom import Consumer, Postroom, message
from postroom.connections import sqlite3_transactions

store = Postroom.from_settings().store
consumer = Consumer("billing", begin=sqlite3_transactions("shop.db"), store=store)

def hang(event, context):
    print("began", flush=True)
    threading.Event().wait()

for name in {types}:
    consumer.on(message(name, key="number")(dataclass(type("Event", (), {{}}))))(hang)
"""


def module(shop, *types):
    name = f"billing_{uuid4().hex}"
    (shop.path / f"{name}.py").write_text(MODULE.format(types=types))
    return f"{name}:consumer"


def consume(url, messages, handler=lambda _message, _context: None):
    """Start a consumer of their topics, send the messages; return its events and stored rows."""
    seen = []

    async def main():
        settings = Settings(store="sqlite:///shop.db", broker=url)
        async with Postroom(settings, observers=[seen.append]) as app:
            begin = sqlite3_transactions("shop.db")
            consumer = Consumer("billing", begin=begin, store=app.store, errors={Exception: "dead"})
            consumer.on(*{one.topic for one in messages})(handler)
            async with app.running_consumer(consumer):
                assert not any(await app.broker.publish(messages, timeout=timedelta(seconds=60)))
                await until(lambda: len(of(seen, events.Acknowledged)) >= len(messages))
            return await app.store.find(Query(), limit=10)

    return seen, asyncio.run(main())


def of(seen, kind):
    return [one for one in seen if isinstance(one, kind)]


def sent_to(*topics):
    return [Message(type=topic, topic=topic, key="42", payload=b"{}") for topic in topics]


@pytest.mark.soak
@pytest.mark.parametrize(("kind", "server"), BROKERS)
def test_a_new_handler_receives_its_type_without_topology_apply(shop, kind, server):
    with place(kind, server, shop.path) as where:
        new = f"{where.topic}-paid"
        where.do(lambda broker: broker.apply_topology({"shipping": [new]}))
        path = module(shop, where.topic, new)

        before = shop.cli("doctor", path, POSTROOM_BROKER=where.url)
        seen, _ = consume(where.url, sent_to(where.topic, new))
        after = shop.cli("doctor", path, POSTROOM_BROKER=where.url)

    assert before.code == 1
    assert new in before.out
    assert "--apply" in before.out
    assert [one.message.topic for one in of(seen, events.Committed)] == [where.topic, new]
    assert "consumer billing" not in after.out


@pytest.mark.parametrize("server", KAFKA)
def test_a_key_on_two_kafka_topics_is_refused(shop, server):
    with place("kafka", server, shop.path) as where:
        topics = where.topic, f"{where.topic}-paid"
        where.do(lambda broker: broker.apply_topology({"billing": topics}))
        where.do(lambda broker: broker.publish(sent_to(*topics), timeout=timedelta(seconds=60)))
        doctor = shop.cli("doctor", module(shop, *topics), POSTROOM_BROKER=where.url)
        run = shop.cli("consume", module(shop, *topics), POSTROOM_BROKER=where.url)
        rehearse = shop.cli("rehearse", module(shop, *topics), POSTROOM_BROKER=where.url)

    assert (doctor.code, run.code, rehearse.code) == (1, 2, 2)
    assert "only within a topic" in rehearse.err
    assert "only within a topic" in doctor.out
    assert f"topic={topics[0]!r}" in run.err
    assert "ordered=False" in run.err
    assert "began" not in run.out


def keyed_consumer(keys=("order", "order"), topics=(None, None), route=None, **options):
    routes = [
        Route(name=name, types=(name,), topic=topic, **(route or {}))
        for name, topic in zip("ab", topics, strict=True)
    ]
    store = Postroom().store
    consumer = Consumer("billing", begin=print, store=store, routes=Routes(routes), **options)
    for name, key in zip("ab", keys, strict=True):
        consumer.on(message(name, key=key)(dataclass(type("Event", (), {}))))(print)
    return consumer


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [
        ({}, True),
        ({"topics": ("orders", None)}, True),
        ({"topics": ("a", "b")}, False),
        ({"topics": ("orders", "orders")}, False),
        ({"topics": ("b", None)}, False),
        ({"keys": ("order", "user")}, False),
        ({"keys": ("order", None)}, False),
        ({"ordered": False}, False),
        ({"versions": ParkGaps()}, False),
        ({"source": Source(topics=["orders"])}, False),
        ({"route": {"consumers": ("billing",), "publish": True}}, False),
    ],
)
def test_only_a_default_topic_that_splits_a_key_is_refused(options, is_refused):
    consumer = keyed_consumer(**options)

    for url in ("kafka://127.0.0.1", "redis://127.0.0.1", "sqs://eu-west-1", "servicebus://shop"):
        assert bool(split_keys(consumer, open_broker(url))) == is_refused
    for url in ("amqp://127.0.0.1", "nats://127.0.0.1", "sqs://eu-west-1?fifo=false", "memory:"):
        assert split_keys(consumer, open_broker(url)) is None


@pytest.mark.parametrize(
    ("keys", "topics", "warnings"),
    [("777", (None, None), 1), ("787", (None, None), 0), ("777", "ab", 0)],
)
def test_a_key_from_put_that_arrives_on_two_default_topics_is_reported(keys, topics, warnings):
    seen = []
    consumer = keyed_consumer(keys=(None, None), topics=topics)
    checks = SubscriptionChecks(
        consumer, open_broker("kafka://127.0.0.1"), Observers([seen.append]), None
    )

    for name, key in zip("aba", keys, strict=True):
        checks.received(Message(type=name, topic=name, key=key, payload=b"{}"))

    assert ["one key arrived on the topics a and b" in one.problem for one in seen] == [
        True
    ] * warnings


def test_doctor_compares_a_raised_payload_limit_with_the_brokers(empty_shop):
    limit = {"POSTROOM_LIMITS__MAX_PAYLOAD_BYTES": "4000000"}
    assert empty_shop.cli("init").code == 0

    lower = empty_shop.cli("doctor", **limit)
    raised = empty_shop.cli(
        "doctor", POSTROOM_BROKER="sqlite:///postroom-broker.db?max_message_bytes=4000000", **limit
    )

    assert (lower.code, raised.code) == (1, 0)
    assert "max_message_bytes" in lower.out


@pytest.mark.soak
@pytest.mark.parametrize("server", KAFKA)
def test_a_dead_letter_from_kafka_shows_partition_and_offset(shop, server):
    with place("kafka", server, shop.path) as where:
        _, (row,) = consume(where.url, sent_to(where.topic), lambda *_: 1 / 0)
        none = shop.cli("dead", "list", "--from=billing", "--key=7", POSTROOM_BROKER=where.url)

    assert "not searched: kafka" in none.out
    shown = shop.cli("dead", "show", row.message.id).out
    assert f"topic {where.topic}, partition " in shown
    assert "offset 0" in shown


@pytest.mark.soak
@pytest.mark.parametrize("named", [False, True])
def test_a_database_server_without_a_broker_is_reported(empty_shop, postgresql, named):
    environ = {"POSTROOM_STORE": postgresql}
    if named:
        environ["POSTROOM_BROKER"] = "sqlite:///postroom-broker.db"

    async def relay():
        async with Postroom(Settings.load(environ=environ)) as app:
            await app.store.migrate()
            with psycopg.connect(postgresql) as connection, connection.transaction():
                app.put(connection, {}, type="ordered")
            if named:
                async with app.running_relay():
                    pass

    asyncio.run(relay())
    status = empty_shop.cli("status", "--check", **environ)

    assert named or status.code == 1
    for text in (status.out, empty_shop.cli("doctor", **environ).out):
        assert ("no broker is configured" in text) != named


def test_doctor_reports_schema_drift(shop, postgresql):
    assert shop.cli("init", POSTROOM_STORE=postgresql).code == 0
    with psycopg.connect(postgresql) as connection:
        connection.execute("alter table postroom_inbox drop constraint postroom_inbox_pkey")
        connection.execute("drop index postroom_outbox_ready")

    done = shop.cli("doctor", POSTROOM_STORE=postgresql)

    assert done.code == 1
    assert "postroom_inbox_pkey" in done.out
    assert "postroom_outbox_ready" in done.out


@pytest.mark.soak
def test_sigterm_ends_a_process_whose_handler_never_returns(shop):
    shop.put(shop.order())
    assert shop.cli("relay", "--until-empty").code == 0
    path = module(shop, "shop.order-placed")

    with shop.process("consume", path, POSTROOM_GRACE="100ms") as process:
        try:
            assert process.stdout.readline() == "began\n"
            process.send_signal(signal.SIGTERM)
            _, log = process.communicate(timeout=60)
        finally:
            process.kill()

    assert process.returncode == 0
    assert "grace period" in log
    assert "Traceback" not in log
    (queue,) = shop.cli("status", "--json").json["broker"]["queues"]
    assert queue["ready"] == 1


def test_until_empty_outlives_a_database_error(shop, monkeypatch):
    shop.put(shop.order())
    find, errors = SqliteStore.find, [StoreError("max client connections reached")]

    async def failing_once(*args, **kwargs):
        if errors:
            raise errors.pop()
        return await find(*args, **kwargs)

    monkeypatch.setattr(SqliteStore, "find", failing_once)

    assert shop.cli("relay", "--until-empty", "--json").json["sent"] == 1
    assert not errors


def test_init_says_that_it_left_the_password_out(empty_shop, rabbitmq):
    assert "has no passwords" in empty_shop.cli("init", POSTROOM_BROKER=rabbitmq).out
