"""A route with `consumers` and `publish`: one message id, one row per destination."""

from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from postroom import Backoff, Consumer, Message, Postroom, RetryPolicy, Route, Settings, events, ids
from postroom.checks.broker import uses_default_broker
from postroom.checks.consumer import mismatch_after_commit
from postroom.cli.commands.workers import _check_routes
from postroom.connections import sqlite3_transactions
from postroom.consumer import Result
from postroom.errors import SettingsError
from postroom.operations import Operations, Search, Selection
from postroom.store import Addressed, Query
from postroom.stores.memory import MemoryStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.delivering import deliver
from postroom.testing.scripted import ScriptedBroker
from tests.observe.monitored import monitored
from tests.stores.mysql import fixtures as mysql
from tests.support.mysql import database
from tests.support.postgresql import reused_sandbox
from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.support.waiting import until

BOTH = Route(name="orders", types=("order",), consumers=("mail",), publish=True)
ONCE = RetryPolicy(max_attempts=1)
DAY = timedelta(days=1)
LOCAL = "inbox:mail"


def order(**fields):
    return Message(type="order", payload=b"{}", **fields)


class Service:
    def __init__(self, store, begin):
        self.store, self.begin = store, begin
        self.events, self.calls, self.failing = [], [], set()

    def postroom(self, broker=None):
        return Postroom(
            Settings(broker="memory:", routes=(BOTH,)),
            store=self.store,
            broker=broker,
            observers=[self.events.append],
        )

    def consumer(self, name="mail", **options):
        options = {"retry": ONCE, "poll": timedelta(milliseconds=20), **options}
        consumer = Consumer(name, begin=self.begin, store=self.store, **options)

        @consumer.on("order")
        def handle(message, _context):
            self.calls.append((name, message.id))
            if message.id in self.failing:
                raise ValueError("broken")

        return consumer

    def put(self, postroom, *messages):
        with self.begin() as connection:
            postroom.sync_outbox.put(connection, *messages)

    def seen(self, name="mail"):
        return [one for consumer, one in self.calls if consumer == name]

    def count(self, kind):
        return sum(isinstance(one, kind) for one in self.events)

    async def states(self):
        return {one.route: str(one.state) for one in await self.store.find(Query(), limit=100)}

    async def reaches(self, states):
        async def reached():
            return await self.states() == states

        await until(reached, within=20)


@pytest.fixture(params=["memory", "sqlite", *list(needed(postgresql_servers(), "PostgreSQL"))[:1]])
async def service(request, tmp_path):
    with ExitStack() as stack:
        if request.param == "memory":
            store = MemoryStore()
            yield Service(store, store.begin)
        elif request.param == "sqlite":
            store = SqliteStore(tmp_path / "shop.db")
            await store.open()
            await store.migrate()
            await store.close()
            yield Service(store, sqlite3_transactions(tmp_path / "shop.db"))
        else:
            made = stack.enter_context(reused_sandbox(request.param.url))

            @contextmanager
            def begin():
                with psycopg.connect(made.url) as connection, connection.transaction():
                    yield connection

            yield Service(made.store, begin)


async def relay_once(postroom):
    relay = postroom.relay()
    for _ in range(3):
        await relay.step()
    await relay.leave()


@pytest.mark.soak_cases("memory", ("postgresql", "{'mode': 'store-first'}"))
@pytest.mark.parametrize("options", [{}, {"mode": "store-first"}, {"batch": 10}], ids=str)
async def test_a_local_subscriber_handles_each_message_once_and_in_order(service, options):
    messages = [order(key="a") for _ in range(8)]
    async with (
        service.postroom() as postroom,
        postroom.running_consumer(service.consumer(**options)),
        postroom.running_consumer(service.consumer("remote")),
        postroom.running_relay(),
    ):
        service.put(postroom, *messages)
        await until(lambda: service.count(events.Acknowledged) == 16)
        await service.reaches({"orders": "sent"})

    assert service.seen() == service.seen("remote") == [one.id for one in messages]


@pytest.mark.soak_except("sqlite")
@pytest.mark.parametrize(("batch", "transaction"), [(1, True), (10, True), (1, False)])
async def test_a_handler_without_an_inbox_skips_the_brokers_copy(service, batch, transaction):
    messages = [order(key="a") for _ in range(3)]
    handled = []
    consumer = Consumer("mail", begin=service.begin, store=service.store, batch=batch, poll=0.02)

    @consumer.on("order", inbox=False, transaction=transaction)
    def handle(message):
        handled.append(message.id)

    async with service.postroom() as postroom, postroom.running_consumer(consumer):
        service.put(postroom, *messages)
        await service.reaches({"orders": "ready"})
        await relay_once(postroom)
        await until(lambda: service.count(events.Acknowledged) == 3)
        await service.reaches({"orders": "sent"})

    assert handled == [message.id for message in messages]


async def test_the_brokers_copy_neither_revives_nor_hurries_a_local_row(service):
    dead, after, waiting = order(key="a"), order(key="a"), order()
    slow = RetryPolicy(backoff=Backoff(initial=DAY, maximum=DAY))
    async with service.postroom() as postroom:
        service.failing = {dead.id, waiting.id}
        service.put(postroom, dead, after)
        async with postroom.running_consumer(service.consumer(broker=None, on_dead="continue")):
            await until(lambda: after.id in service.seen())
        service.put(postroom, waiting)
        async with postroom.running_consumer(service.consumer(broker=None, retry=slow)):
            await until(lambda: waiting.id in service.seen())
        service.failing = set()

        results = await deliver(await postroom.prepare(service.consumer()), dead, after, waiting)

    assert results == [Result.DUPLICATE] * 3
    assert service.seen() == [dead.id, after.id, waiting.id]


async def test_the_same_type_from_another_producer_is_handled(service):
    foreign = order(key="a", topic="order")
    async with service.postroom() as postroom, postroom.running_consumer(service.consumer()):
        await postroom.broker.publish([foreign, foreign], timeout=DAY)
        await until(lambda: service.count(events.Acknowledged) == 2 and service.seen())
        await service.reaches({})

    assert service.seen() == [foreign.id]


async def test_cancel_and_move_count_messages_and_change_all_rows(service):
    later = datetime.now(UTC) + DAY
    first, second = order(deliver_at=later), order(deliver_at=later)
    async with service.postroom() as postroom:
        service.put(postroom, first, second)

        with service.begin() as connection:
            outbox = postroom.sync_outbox.bind(connection)
            assert outbox.move(first.id, "unknown", deliver_at=later + DAY) == 1
            assert outbox.cancel(second.id, "unknown") == 1

        rows = await service.store.find(Query(), limit=10)
    assert [(one.route, one.message.id, one.due_at) for one in rows] == [
        (route, first.id, later + DAY) for route in ("orders", LOCAL)
    ]


async def test_a_late_cancel_or_move_changes_no_row(service):
    message = order(deliver_at=datetime.now(UTC) + DAY)
    async with service.postroom() as postroom:
        service.put(postroom, message)
        with service.begin() as connection:
            postroom.sync_outbox.move(connection, message.id, deliver_at=datetime.now(UTC) - DAY)
        async with postroom.running_consumer(service.consumer(broker=None)):
            await service.reaches({"orders": "scheduled"})

        with service.begin() as connection:
            assert postroom.sync_outbox.cancel(connection, message.id) == 0
            later = message.deliver_at
            assert postroom.sync_outbox.move(connection, message.id, deliver_at=later) == 0

        assert (service.seen(), await service.states()) == ([message.id], {"orders": "scheduled"})


async def test_the_local_consumer_does_not_wait_for_the_broker(service):
    broker = ScriptedBroker()
    async with service.postroom(broker) as postroom:
        broker.down()
        service.put(postroom, order())

        async with postroom.running_consumer(service.consumer(broker=None)):
            await relay_once(postroom)
            await service.reaches({"orders": "ready"})

    assert len(service.seen()) == 1


async def test_operators_change_each_row_separately(service):
    broker, message = ScriptedBroker(), order(key="a")
    by_id = Selection(ids=[message.id])
    async with service.postroom(broker) as postroom:
        operations = Operations(postroom)
        broker.refuse_for_good(message.id)
        service.failing = {message.id}
        service.put(postroom, message)
        await relay_once(postroom)
        async with postroom.running_consumer(service.consumer(broker=None)):
            await service.reaches({"orders": "dead", LOCAL: "dead"})

        timeline = await operations.timeline(message.id)
        assert [one.route for one in timeline.entries] == ["orders", LOCAL]
        assert [one.route for one in timeline.waits if one.code == "dead"] == ["orders", LOCAL]
        assert len((await operations.dead_letters(by_id)).messages) == 2
        assert len((await operations.find(Search(key="a"))).entries) == 2
        assert (await operations.replay_dead(by_id).preview()).count == 2

        await operations.replay_dead(replace(by_id, route="orders")).apply(actor="test")
        assert await service.states() == {"orders": "ready", LOCAL: "dead"}
        await operations.discard_dead(replace(by_id, consumer="mail")).apply(actor="test")
        assert await service.states() == {"orders": "ready"}


async def test_replay_and_prune_leave_the_local_row_alone(service):
    message = order()
    async with service.postroom() as postroom:
        operations = Operations(postroom)
        service.put(postroom, message)
        await relay_once(postroom)

        timeline = await operations.timeline(message.id, service.consumer("remote"))
        assert [(one.consumer, one.state) for one in timeline.consumers] == [
            ("mail", "waiting"),
            ("remote", "no_record"),
        ]
        replayed = await operations.replay_sent(Selection(ids=[message.id])).apply(actor="test")
        assert (replayed.count, await service.states()) == (1, {"orders": "ready", LOCAL: "ready"})
        await relay_once(postroom)
        await operations.prune(sent_older_than=timedelta(0)).apply(actor="test")
        assert await service.states() == {LOCAL: "ready"}


@pytest.mark.parametrize("options", [{"mode": "broker"}, {"ids": ids.every_delivery}])
async def test_options_that_cannot_skip_the_copy_are_refused(options):
    store = MemoryStore()
    service = Service(store, store.begin)

    async with service.postroom() as postroom:
        await postroom.prepare(service.consumer("remote", **options))
        with pytest.raises(SettingsError, match="cannot skip the broker's copies"):
            await postroom.prepare(service.consumer(**options))


@pytest.mark.parametrize("publish", [True, False])
def test_the_option_in_the_file_makes_the_broker_necessary(publish, tmp_path):
    path = tmp_path / "postroom.toml"
    path.write_text(
        'store = "postgresql://localhost/shop"\n'
        f'[[routes]]\nconsumers = ["mail"]\npublish = {str(publish).lower()}\n'
    )

    assert uses_default_broker(Settings.load(path, {})) == publish


@pytest.mark.parametrize("publish", [True, False])
async def test_the_monitor_and_the_relay_command_count_a_publishing_route(publish, capsys):
    routes = (Route(consumers=("mail",), publish=publish),)

    async with Postroom(Settings(broker="memory:", routes=routes), store=MemoryStore()) as postroom:
        _check_routes(postroom)
        async with monitored(postroom) as endpoint:
            series = await endpoint.metrics()

    assert any("route=default" in one for one in series) == publish
    assert ("all routes lead to consumers" in capsys.readouterr().err) != publish


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
async def test_mysql_counts_the_scheduled_rows_that_are_due(server):
    message = order(deliver_at=datetime.now(UTC) + DAY)
    with database(server.url) as url:
        async with Postroom(Settings(store=url, broker="memory:")) as postroom:
            store = postroom.store
            await store.migrate()
            async with mysql.transaction(url) as execute:
                await execute(store.insert([Addressed(place, message) for place in BOTH.places]))
                assert await execute(store.overdue(message.id, BOTH.places)) == 0
                await execute(store.move([message.id], datetime.now(UTC) - DAY))
                assert await execute(store.overdue(message.id, BOTH.places)) == 2
                assert await execute(store.overdue(message.id, ["other"])) == 0


@pytest.mark.soak_except("sqlite")
async def test_a_handler_without_an_inbox_is_not_taken_for_another_database(service, monkeypatch):
    first_commits = []

    def record(consumer, first_commit):
        first_commits.append(first_commit)
        return mismatch_after_commit(consumer, first_commit)

    monkeypatch.setattr("postroom.app.runner.mismatch_after_commit", record)
    consumer = Consumer("mail", begin=service.begin, store=service.store, broker=None, poll=0.02)
    consumer.on("order", inbox=False)(lambda _message: None)
    async with service.postroom() as postroom, postroom.running_consumer(consumer):
        service.put(postroom, order())
        await service.reaches({"orders": "ready"})

    assert not [event for event in service.events if isinstance(event, events.Warned)]
    assert not first_commits[0].is_set()
