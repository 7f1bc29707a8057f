"""Celery tasks through the outbox, on kombu's memory transport."""

import socket
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from celery import Celery, Task, chord, group
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from kombu import Exchange, Queue, binding
from sqlalchemy import NullPool

from postroom import Postroom
from postroom.errors import InvalidMessage, PutRefused, RefusedForNow, Undecodable
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.flask import FlaskPostroom
from postroom.testing.harness import Harness
from tests.integrations.conftest import OrderPlaced
from tests.support.celery_calls import VALUES, send
from tests.support.waiting import until

pytestmark = pytest.mark.filterwarnings(r"ignore:\s*The 'priority' task attribute")


@pytest.fixture
def celery():
    with Celery(broker="memory://", set_as_current=False, fixups=[]) as celery:
        celery.conf.task_default_queue = uuid4().hex
        yield celery


@pytest.fixture
def ship(celery):
    @celery.task(name="ship", priority=4, time_limit=9, shared=False, calls=[])
    def ship(order):
        ship.calls.append(order)

    return ship


@pytest.fixture
def app(simple):
    return Postroom.from_engine(simple.engine(poolclass=NullPool), broker="memory:")


@pytest.fixture
def tasks(app, celery):
    return CeleryOutbox(app, celery)


def received(celery, queue=None):
    with celery.connection() as connection:
        bound = Queue(queue or celery.conf.task_default_queue)(connection.default_channel)
        return list(iter(lambda: bound.get(no_ack=True, accept={"application/json"}), None))


@pytest.mark.parametrize(
    "options", [{}, {"serializer": "pickle"}, {"compression": "zlib", "ignore_result": True}]
)
def test_the_message_equals_that_of_apply_async(app, tasks, celery, ship, options):
    name = uuid4().hex
    exchange = Exchange(name, "topic")
    celery.conf.task_queues = [Queue(name, [binding(exchange, "eu.*")])]
    celery.conf.task_routes = {"ship": {"queue": name, "exchange": exchange, "routing_key": "eu.a"}}
    celery.conf.task_send_sent_event = True
    options = {**options, "link": ship.s(), "headers": {"tenant": "eu"}, "expires": VALUES[0]}

    task_id = send(app, tasks, ship.s(VALUES), **options)
    ship.apply_async((VALUES,), task_id=task_id, **options)

    ours, theirs = received(celery, name)
    assert (ours.body, ours.content_type) == (theirs.body, theirs.content_type)
    assert ours.headers == theirs.headers
    varying = {"delivery_tag": None, "expiration": None}
    assert {**theirs.properties, **ours.properties, **varying} == theirs.properties | varying
    assert ours.properties["priority"] == 4


def test_rollbacks_handlers_and_countdowns(app, tasks, celery, ship):
    @app.consumer("billing").on(OrderPlaced)
    def bill(order, context):
        context.put(tasks.message(celery.signature("elsewhere", [order.order_id])))

    with Harness(app) as harness:
        with suppress(KeyError), app.begin() as session:
            tasks.send(session, ship.s("rolled back"))
            raise KeyError
        with app.begin() as session:
            app.put(session, OrderPlaced("42"))
            later = tasks.send(session, ship.s("later").set(countdown=3600))
            cancelled = tasks.send(session, ship.s("x"), eta=datetime.now(UTC) + timedelta(days=1))
        with app.begin() as session:
            assert app.cancel(session, cancelled) == 1

        harness.drain()
        assert [message.decode()[0] for message in received(celery)] == [["42"]]
        harness.drain(scheduled=True)

    (message,) = received(celery)
    assert (message.headers["id"], message.headers["eta"]) == (later, None)


def test_invalid_tasks_fail_at_the_call(tasks, celery, ship):
    commit_hooks = []

    def defer(task, *args, **options):
        commit_hooks.append(lambda: Task.apply_async(task, *args, **options))

    @celery.task(shared=False, apply_async=defer)
    def deferred():
        pass

    @celery.task(shared=False, apply_async=lambda task, *_, **__: Task.apply_async(task))
    def overridden():
        pass

    other = Celery(broker="memory://", set_as_current=False, fixups=[])
    for signature, reason in [
        (ship, "pass a signature"),
        (ship.s(), "missing 1 required"),
        (ship.s(object()), "not JSON serializable"),
        (ship.s(1).set(eta=5), "use countdown"),
        (ship.s(1).set(unique="ship:1"), "Celery would ignore unique"),
        (ship.s(1) | ship.s(), "a chain cannot"),
        (group(ship.s(1)), "a group cannot"),
        (chord([ship.s(1)], ship.s()), "a chord cannot"),
        (overridden.s(), "did not publish"),
        (deferred.s(), "did not publish"),
        (other.signature("ship"), "another Celery app"),
    ]:
        with pytest.raises(InvalidMessage, match=reason):
            tasks.message(signature)


def test_properties_that_rabbitmq_would_refuse_fail_at_the_call(tasks, celery, ship):
    with socket.create_server(("127.0.0.1", 0)) as broker:
        celery.conf.broker_url = f"amqp://127.0.0.1:{broker.getsockname()[1]}"

        tasks.message(ship.s(1), headers={"a": "b"})
        for options in ({"a": "b" * 200_000}, {"a": uuid4()}):
            with pytest.raises(InvalidMessage, match="ship cannot be sent"):
                tasks.message(ship.s(1), headers=options)


def test_a_frozen_result_backend_is_not_contacted(app, tasks, celery, ship):
    with socket.create_server(("127.0.0.1", 0)) as backend:
        celery.conf.result_backend = f"redis://127.0.0.1:{backend.getsockname()[1]}"
        backend.settimeout(0)

        send(app, tasks, ship.s(1))

        with pytest.raises(BlockingIOError):
            backend.accept()
    assert [message.headers["ignore_result"] for message in received(celery)] == [False]


def test_eager_tasks_run_in_the_consumer_if_their_content_is_accepted(app, tasks, celery, ship):
    celery.conf.task_always_eager = True

    tasks.message(ship.s("never put"))
    send(app, tasks, ship.s(VALUES))
    with pytest.raises(Undecodable, match="accept_content"):
        send(app, tasks, ship.s("refused"), serializer="pickle")
    celery.conf.accept_content = ["pickle"]
    send(app, tasks, ship.s({1}), serializer="pickle")

    assert ship.calls == [VALUES, {1}]


async def test_async_sessions_and_connections(simple, celery, ship):
    engine = simple.async_engine(poolclass=NullPool)
    app = Postroom.from_engine(engine, broker="memory:")
    tasks = CeleryOutbox(app, celery)

    with Harness(app) as harness:
        async with app.begin() as session:
            tasks.send(session, ship.s(1))
        async with engine.begin() as connection:
            with pytest.raises(PutRefused, match="await app"):
                tasks.send(connection, ship.s(2))
            await app.put(connection, tasks.message(ship.s(3)))
        await harness.drain_async()

    assert sorted(message.decode()[0] for message in received(celery)) == [[1], [3]]


def test_flask(simple, celery, ship):
    db, flask = SQLAlchemy(engine_options={"poolclass": NullPool}), Flask("shop")
    postroom = FlaskPostroom(db)
    tasks = CeleryOutbox(postroom, celery)
    flask.config.update(SQLALCHEMY_DATABASE_URI=simple.engine().url, POSTROOM_BROKER="memory:")
    db.init_app(flask)
    postroom.init_app(flask)

    with Harness(postroom.for_app(flask)) as harness, flask.app_context():
        task_id = tasks.send(db.session, ship.s(1))
        db.session.commit()
        harness.drain()

    assert [message.headers["id"] for message in received(celery)] == [task_id]


@pytest.mark.parametrize("returns_first", [False, True])
def test_a_task_class_may_skip_duplicates(app, tasks, celery, returns_first):
    results = []

    class Once(Task):
        def apply_async(self, *args, **options):
            if results:
                return results[0] if returns_first else None
            results.append(super().apply_async(*args, **options))
            return results[0]

    @celery.task(base=Once, shared=False)
    def rebuild():
        pass

    first = send(app, tasks, rebuild.s())
    second = send(app, tasks, rebuild.s())

    assert [message.headers["id"] for message in received(celery)] == [first]
    assert (second == first) is returns_first


@pytest.mark.parametrize("kind", ["direct", "topic", "fanout"])
def test_a_task_that_kombu_would_drop_fails(app, tasks, ship, kind, monkeypatch):
    monkeypatch.setattr("kombu.transport.memory.Channel.supports_fanout", False)
    name = uuid4().hex
    queue = Queue(name, Exchange(name, kind), "eu")

    with pytest.raises(RefusedForNow, match=name):
        send(app, tasks, ship.s(1), queue=queue, exchange=name, routing_key="us")


@pytest.fixture
def rebuild(celery, monkeypatch):
    """A task that is skipped while it is locked."""
    monkeypatch.setattr("postroom.integrations.celery.skips._COMMIT_SECONDS", 0)

    class Once(Task):
        holder, returns_holder = None, True

        def apply_async(self, *args, **options):
            if self.holder is not None:
                return self.holder if self.returns_holder else None
            self.holder = super().apply_async(*args, **options)
            return self.holder

    @celery.task(base=Once, shared=False, lazy=False)
    def rebuild(order):
        pass

    return rebuild


@pytest.mark.parametrize("returns_holder", [False, True])
@pytest.mark.parametrize("options", [{}, {"task_id": "chosen"}])
def test_a_skipped_task_replaces_a_rolled_back_one(
    app, tasks, celery, rebuild, returns_holder, options
):
    rebuild.returns_holder = returns_holder
    with suppress(KeyError), app.begin() as session:
        holder_id = tasks.send(session, rebuild.s(1), **options)
        raise KeyError

    for _ in range(2):
        send(app, tasks, rebuild.s(1))

    assert [message.headers["id"] for message in received(celery)] == [holder_id]


def test_another_process_replaces_it_with_the_committed_arguments(app, tasks, celery, rebuild):
    CeleryOutbox(app, celery, name="other").message(rebuild.s("rolled back"))

    send(app, tasks, rebuild.s("committed"))

    assert [message.payload[0] for message in received(celery)] == [["committed"]]


def test_a_lock_from_a_direct_call_is_respected(app, tasks, celery, rebuild, caplog):
    direct = rebuild.delay(1)

    send(app, tasks, rebuild.s(1))

    assert [message.headers["id"] for message in received(celery)] == [direct.id]
    assert "an unknown call" in caplog.text


def test_a_second_override_is_not_bypassed(app, tasks, celery, rebuild):
    class WithTenant(type(rebuild)):
        def apply_async(self, *args, **options):
            return super().apply_async(*args, headers={"tenant": "acme"}, **options)

    @celery.task(base=WithTenant, shared=False)
    def task():
        pass

    tasks.message(task.s())

    with pytest.raises(Undecodable, match="release the task class's lock"):
        send(app, tasks, task.s())


@pytest.mark.soak
@pytest.mark.parametrize("is_committed", [False, True])
async def test_restarted_senders_send_a_locked_task_once(simple, celery, rebuild, is_committed):
    for commits in (is_committed, True, True):
        app = Postroom.from_engine(simple.engine(poolclass=NullPool), broker="memory:")
        tasks = CeleryOutbox(app, celery)
        with suppress(KeyError), app.begin() as session:
            tasks.send(session, rebuild.s(1))
            if not commits:
                raise KeyError
        async with app, app.running_consumer(tasks.consumer):
            await until(lambda: not simple.rows("state"))

    assert len(received(celery)) == 1
