"""Outboxes in the schemas of one PostgreSQL database share a pool and a watcher.

Every interval is an hour, so a message is sent only if the watcher reports it.
"""

import asyncio
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import psycopg
import pytest

from postroom import Backoff, Message, Outboxes, RelayOptions, Settings, events
from postroom.brokers.memory import MemoryBroker
from postroom.errors import BrokerUnavailable
from postroom.relay.dispatcher import Dispatcher
from postroom.stores.postgresql.shared_pool import POOL_SIZE
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

HOUR = timedelta(hours=1)
OPTIONS = RelayOptions(
    idle_poll=HOUR,
    sweep=timedelta(milliseconds=50),
    probe=Backoff(initial=timedelta(milliseconds=10), maximum=timedelta(milliseconds=200)),
)


class Server:
    def __init__(self, url):
        self.url = url
        self.events = []

    @asynccontextmanager
    async def relaying(self, *names):
        urls = {name: f"{self.url}?schema={name}" for name in names}
        settings = Settings(outboxes=urls, broker="memory:", relay=OPTIONS)
        async with Outboxes(settings, observers=[self.events.append]) as self.outboxes:
            await self.outboxes.migrate()
            async with self.outboxes.running_relay():
                await self.watched(*names)
                yield

    async def watched(self, *names):
        stores = [self.outboxes[name].store for name in names]
        await until(lambda: all(one.watched and one._watch.position is not None for one in stores))

    def connect(self, **options):
        return psycopg.connect(self.url, **options)

    def put(self, name, connection=None, **fields):
        if connection is None:
            with self.connect() as own:
                return self.put(name, own, **fields)
        connection.execute("select 1")
        return self.outboxes[name].sync_outbox.put(
            connection, Message(type="placed", payload=b"{}", **fields)
        )

    def seen(self, kind):
        return [event.outbox for event in self.events if isinstance(event, kind)]

    async def sent(self, *names):
        await until(lambda: self.seen(events.Sent) == list(names))

    def execute(self, sql):
        with self.connect(autocommit=True) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else None

    def connections(self):
        others = "datname = current_database() and pid <> pg_backend_pid()"
        clients = f"from pg_stat_activity where {others} and backend_type = 'client backend'"
        return len(self.execute(f"select pid {clients}"))


def locks(connection, sql):
    """Run DDL, which can lose a deadlock against a query that the relay has under way."""
    try:
        return connection.execute(sql)
    except psycopg.errors.DeadlockDetected:
        return connection.rollback()


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
def server(request):
    with database(request.param.url) as url:
        yield Server(url)


@pytest.mark.soak
async def test_many_schemas_share_few_connections_and_close_them(server):
    names = [f"tenant_{number}" for number in range(POOL_SIZE + 4)]

    async with server.relaying(*names):
        with server.connect() as connection:
            for name in names:
                server.put(name, connection)
        await until(lambda: sorted(server.seen(events.Sent)) == sorted(names))

        assert server.connections() <= POOL_SIZE + 1
    await until(lambda: server.connections() == 0)


async def test_a_late_commit_is_sent_although_a_later_put_committed_first(server, monkeypatch):
    async with server.relaying("acme"):
        with server.connect() as late:
            server.put("acme", late)
            server.put("acme")
            await server.sent("acme")
            watch = server.outboxes["acme"].store._watch
            await until(lambda: watch.position == 2 and len(watch.writers) == 1)
            signal = Mock(wraps=watch.signal)
            monkeypatch.setattr(watch, "signal", signal)
        # The sequence does not move again, so only the end of the writer can cause this.
        await until(lambda: signal.called)
        await server.sent("acme", "acme")

    assert server.seen(events.Sent) == ["acme", "acme"]


async def test_a_scheduled_message_is_sent_when_it_is_due(server):
    async with server.relaying("acme"):
        server.put("acme", deliver_at=datetime.now(UTC) + timedelta(seconds=0.5))
        await server.sent("acme")

    assert server.seen(events.Swept) == ["acme"]


@pytest.mark.parametrize(
    "lock",
    ["drop schema acme cascade", "lock table acme.postroom_outbox, acme.postroom_lane"],
    ids=["sequence", "tables"],
)
async def test_a_locked_tenant_stops_no_other(server, lock):
    async with server.relaying("acme", "globex"):
        with server.connect() as locking:
            await until(lambda: asyncio.to_thread(locks, locking, lock))
            server.put("globex")
            await server.sent("globex")
            await server.watched("globex")
            locking.rollback()
        server.put("acme")
        await server.sent("globex", "acme")

    assert "globex" not in server.seen(events.StoreLost)


async def test_a_dropped_schema_is_reported_and_served_again_once_recreated(server):
    async with server.relaying("acme", "globex"):
        with server.connect() as dropping:
            await until(lambda: asyncio.to_thread(locks, dropping, "drop schema acme cascade"))
        await until(lambda: server.seen(events.StoreLost))
        server.put("globex")
        await server.sent("globex")

        await server.outboxes.migrate()
        server.put("acme")
        await server.sent("globex", "acme")

    assert set(server.seen(events.StoreLost)) == {"acme"}


async def test_a_schema_that_replaces_another_is_watched(server):
    async with server.relaying("acme"):
        schema = server.outboxes["acme"].store.schema()
        server.execute(f"alter schema acme rename to old; {schema}")
        # Until a renewal has created the new lanes, only the idle poll would find a message.
        await until(lambda: server.execute("select 1 from acme.postroom_lane"))
        server.put("acme")
        await server.sent("acme")

    assert server.execute("select state::text from acme.postroom_outbox") == [("sent",)]


async def test_slow_statements_leave_the_relay_a_connection(server):
    async with server.relaying("acme"):
        release = asyncio.Event()
        read = server.outboxes["acme"].store._database.read
        slow = asyncio.gather(*(read(lambda _: release.wait(), slow=True) for _ in range(2)))
        server.put("acme")
        await server.sent("acme")
        release.set()

        assert await slow == [True, True]


async def test_a_slow_publish_that_fails_is_retried_after_its_backoff(server, monkeypatch):
    publish, wait_for_work, waiting = MemoryBroker.publish, Dispatcher.wait_for_work, set()

    def record(dispatcher, longest):
        waiting.add(dispatcher)
        return wait_for_work(dispatcher, longest)

    def waits_for_the_idle_poll():
        later = asyncio.get_running_loop().time() + HOUR.total_seconds() / 2
        return any(one._timer and one._timer.when() > later for one in waiting)

    async def fail_once(broker, messages, **options):
        if server.seen(events.Paused):
            return await publish(broker, messages, **options)
        await until(waits_for_the_idle_poll)  # the relay's other loop
        return [BrokerUnavailable("down")] * len(messages)

    monkeypatch.setattr(Dispatcher, "wait_for_work", record)
    monkeypatch.setattr(MemoryBroker, "publish", fail_once)
    async with server.relaying("acme"):
        server.put("acme")
        await server.sent("acme")

    assert server.seen(events.Paused) == ["acme"]


async def test_it_recovers_when_the_server_ends_every_connection(server):
    async with server.relaying("acme", "globex"):
        server.execute(
            "select pg_terminate_backend(pid) from pg_stat_activity"
            " where datname = current_database() and pid <> pg_backend_pid()"
        )
        server.put("acme")
        await server.sent("acme")
        await server.watched("acme", "globex")
        server.put("globex")
        await server.sent("acme", "globex")

    assert not server.seen(events.OutboxFailed)
