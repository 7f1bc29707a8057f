"""A consumer whose database loses its last commits, on real servers."""

import asyncio
from contextlib import AsyncExitStack, ExitStack
from functools import partial

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from postroom import Consumer, Message, Postroom, Route, Settings, events
from postroom.lab.servers.postgresql import PostgresqlServer, installed
from postroom.lab.servers.proxy import Proxy
from postroom.operations import Operations
from postroom.store import Query
from tests.support import mysql, postgresql
from tests.support.servers import missing, mysql_servers, needed, postgresql_servers
from tests.support.waiting import until


class Service(AsyncExitStack):
    """Handles numbered messages of one key; the handler of `slow` waits for `proceed`."""

    def __init__(self, url, *, is_local=True, inbox=True, **options):
        super().__init__()
        driver = "+asyncpg://" if url.startswith("postgresql") else "+asyncmy://"
        self.engine = create_async_engine(url.replace("://", driver, 1), pool_pre_ping=True)
        self.events = []
        self.slow = None
        self.is_waiting = asyncio.Event()
        self.proceed = asyncio.Event()
        routes = (Route(consumers=("billing",) if is_local else ()),)
        settings = Settings(store=url, broker="memory:", routes=routes)
        self.app = Postroom(settings, observers=[self.events.append])
        self.consumer = Consumer(
            "billing",
            begin=self.engine.begin,
            store=self.app.store,
            broker=None if is_local else "default",
            lease=3,
            **options,
        )
        self.consumer.on("order", inbox=inbox)(self._handle)
        self.app.add_consumer(self.consumer)
        self.operations = Operations(self.app)

    async def __aenter__(self):
        self.push_async_callback(self.engine.dispose)
        await self.enter_async_context(self.app)
        await self.app.store.migrate()
        await self.sql("create table effects (place serial, number int)")
        return self

    async def _handle(self, message, context):
        number = int(message.payload)
        if number == self.slow:
            self.is_waiting.set()
            await self.proceed.wait()
        insert = sa.text("insert into effects (number) values (:number)")
        await context.connection.execute(insert, {"number": number})

    async def sql(self, text):
        async with self.engine.begin() as connection:
            result = await connection.execute(sa.text(text))
            return result.scalars().all() if result.returns_rows else None

    async def put(self, *numbers):
        async with self.engine.begin() as connection:
            for number in numbers:
                message = Message(type="order", key="a", payload=b"%d" % number)
                await self.app.outbox.put(connection, message)

    async def effects(self):
        return await self.sql("select number from effects order by place")

    async def has_handled(self, number):
        return number in await self.effects()

    async def is_drained(self):
        return not await self.app.store.find(Query(route="inbox:billing"), limit=1)

    async def status_warnings(self):
        status = await self.operations.status()
        return [notice.message for notice in status.warnings if notice.code == "server_changed"]

    def warnings(self):
        return [event.problem for event in self.events if isinstance(event, events.Warned)]


@pytest.mark.parametrize(
    "server", [*needed(postgresql_servers(), "PostgreSQL"), *needed(mysql_servers(), "MySQL")]
)
async def test_a_message_whose_commit_is_lost_before_its_settle_runs_again(server, monkeypatch):
    database = postgresql.database if server.url.startswith("postgresql") else mysql.database
    with database(server.url) as url:
        async with Service(url) as service:
            settle = service.app.store.settle

            async def lose_commits_and_settle(*arguments, **options):
                monkeypatch.undo()
                await service.sql("delete from effects")
                await service.sql("delete from postroom_inbox")
                return await settle(*arguments, **options)

            monkeypatch.setattr(service.app.store, "settle", lose_commits_and_settle)
            await service.put(1)
            async with service.app.running_consumer(service.consumer):
                await until(service.is_drained)

            assert await service.effects() == [1]
            assert "has lost commits" in str(service.warnings())
            assert "has lost commits" in str((await service.operations.checks()).warnings)
            assert "reconcile" in (await service.status_warnings())[0]


class Cluster(ExitStack):
    """Two PostgreSQL servers behind one address."""

    def __enter__(self):
        if not installed():
            missing("PostgreSQL")
        self.old = PostgresqlServer(installed()[0])
        self.new = PostgresqlServer(installed()[0])
        self.callback(self.old.remove)
        self.callback(self.new.remove)
        self.old.start()
        self.proxy = self.enter_context(Proxy("127.0.0.1", self.old.port))
        self.url = self.old.url.replace(str(self.old.port), str(self.proxy.port))
        return self

    async def copy(self, *, promote=True):
        """What commits after this is the lost tail."""
        await asyncio.to_thread(self.new.follow, self.old)
        if promote:
            await asyncio.to_thread(self.query, self.new, "select pg_promote()")

    def lead_to(self, server):
        """Open connections stay where they are."""
        self.proxy._target = ("127.0.0.1", server.port)

    def query(self, server, sql):
        with psycopg.connect(server.url, autocommit=True) as connection:
            return [row[0] for row in connection.execute(sql)]

    def effects(self):
        return self.query(self.new, "select number from effects order by place")


@pytest.fixture
def cluster():
    with Cluster() as started:
        yield started


@pytest.mark.soak_except("begin")
@pytest.mark.parametrize(("moves_first", "inbox"), [("begin", True), ("neither", False)])
async def test_stored_messages_keep_their_order_when_a_proxy_hides_a_failover(
    cluster, moves_first, inbox
):
    async with Service(cluster.url, inbox=inbox) as service:
        await service.put(1, 2, 3, 4)
        await cluster.copy()
        await service.put(5)
        service.slow = 3
        async with service.app.running_consumer(service.consumer):
            await service.is_waiting.wait()
            cluster.lead_to(cluster.new)
            if moves_first == "begin":
                service.push_async_callback(sa.util.greenlet_spawn, service.engine.pool.dispose)
                await service.engine.dispose()
            service.proceed.set()
            await until(lambda: 4 in cluster.effects(), within=30)
            await until(service.is_drained)

        assert cluster.effects() == [1, 2, 3, 4]
        assert "timeline 2" in str(service.warnings())
        assert "timeline 2" in (await service.status_warnings())[0]


@pytest.mark.soak
@pytest.mark.parametrize("options", [{}, {"on_failover": "pause"}], ids=["default", "pause"])
@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_a_consumer_that_pauses_itself_is_repaired_in_order(cluster, mode, options):
    async with Service(cluster.url, is_local=False, mode=mode, **options) as service:
        await service.put(1, 2)
        relay = service.app.relay()
        while not (await relay.step()).idle:
            pass
        await relay.leave()
        await cluster.copy()
        async with service.app.running_relay(), service.app.running_consumer(service.consumer):
            await until(partial(service.has_handled, 2))
            cluster.lead_to(cluster.new)
            cluster.proxy.reset()
            await service.put(3)
            await until(service.app.store.pauses)
            assert cluster.effects() == []

            report = await service.operations.reconcile(include_in_flight=True)
            await service.operations.repair(report).apply(actor="ops")
            await service.operations.resume("billing", actor="ops")
            await until(partial(service.has_handled, 3))

        assert cluster.effects() == [1, 2, 3]


@pytest.mark.soak
async def test_without_a_lost_commit_neither_a_restart_nor_a_failover_pauses(cluster):
    async with Service(cluster.url, is_local=False) as service:
        app, consumer = service.app, service.consumer
        async with app.running_relay(), app.running_consumer(consumer):
            await service.put(1)
            await until(partial(service.has_handled, 1))
            await asyncio.to_thread(cluster.old.stop)
            await asyncio.to_thread(cluster.old.start)
            await service.put(2)
            await until(partial(service.has_handled, 2))
            await cluster.copy()
            cluster.lead_to(cluster.new)
            cluster.proxy.reset()
            await service.put(3)
            await until(partial(service.has_handled, 3))

        assert cluster.effects() == [1, 2, 3]
        assert not any(isinstance(event, events.OperatorPaused) for event in service.events)


@pytest.mark.soak
async def test_a_restart_is_no_failover_and_a_later_process_notices_one(cluster):
    async with Service(cluster.url, on_failover="pause") as service:
        async with service.app.running_consumer(service.consumer):
            await service.put(1)
            await until(partial(service.has_handled, 1))
            await asyncio.to_thread(cluster.old.stop)
            await asyncio.to_thread(cluster.old.start)
            await service.put(2)
            await until(partial(service.has_handled, 2))
        assert await service.status_warnings() == []

        await cluster.copy()
        cluster.lead_to(cluster.new)
        cluster.proxy.reset()
        assert len(await service.status_warnings()) == 1
        async with service.app.running_consumer(service.consumer):
            (pause,) = await until(service.app.store.pauses)

        assert pause.actor == "on_failover"


@pytest.mark.soak
@pytest.mark.parametrize("other", ["old primary", "standby"])
async def test_the_read_connection_stays_off_another_server_with_the_same_name(cluster, other):
    async with Service(cluster.url, is_local=False) as service:
        store = service.app.store
        await cluster.copy(promote=other == "old primary")
        if other == "standby":
            cluster.query(cluster.new, "select pg_wal_replay_pause()")
            wrong = cluster.new
        else:
            cluster.lead_to(cluster.new)
            cluster.proxy.reset()
            wrong = cluster.old
        await service.put(1)
        await asyncio.gather(*(store.now() for _ in range(8)))  # fills the pool
        cluster.lead_to(wrong)
        store._reader.open()
        await store._reader._opening

        assert (await service.app.relay().step()).sent == 1
