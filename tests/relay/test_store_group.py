"""The relays and consumers of one store share their renewals, their listener and their polls."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from datetime import timedelta

import pytest
import sqlalchemy as sa

from postroom import Message, Route, Routes, SyncOutbox, events
from postroom._internal.clock import SystemClock
from postroom._internal.tasks import in_background
from postroom.brokers.memory import MemoryBroker
from postroom.drivers import open_store
from postroom.errors import StoreUnavailable
from postroom.relay import Relay, RelayOptions, store_group
from postroom.relay.new_rows import NewRows
from postroom.stores.sql import leases
from tests.support.servers import mysql_servers, needed
from tests.support.waiting import until
from tests.tasks.conftest import DATABASES, engine_url, store_url  # noqa: F401

ROUTES = [Route(name=name, types=[name]) for name in "abcde"]
NO_POLLS = {"poll": "1h", "sweep": "1h"}
ONLY_SHARED_POLLS = {"poll": "100ms", "sweep": "1h", "idle_poll": "1h"}


class Process:
    """A relay for each route, all on one store."""

    def __init__(self, store, engine, stack):
        self.store, self.engine = store, engine
        self.outbox = SyncOutbox(store, routes=Routes(ROUTES))
        self.reads = Counter()
        self.sent = []
        self.renewals = self.waits = 0
        self.stops = {}
        self._stack = stack
        self._needs_idle_flag = False
        read, wait = store.read, store.wait

        async def counted_read(lanes, **options):
            entries = await read(lanes, **options)
            self.reads[lanes[0].route] += 1
            return entries

        async def counted_wait(timeout):
            self.waits += 1
            await wait(timeout)

        store.read, store.wait = counted_read, counted_wait

    def observe(self, event):
        self.renewals += isinstance(event, events.Renewed)
        if isinstance(event, events.Sent):
            self.sent.append(event.entry.route)

    async def start(self, **options):
        self._needs_idle_flag = options == NO_POLLS and self.engine.name == "postgresql"
        broker = MemoryBroker()
        await broker.open()
        for route in ROUTES:
            relay = Relay(
                self.store,
                broker,
                routes=[route],
                options=RelayOptions(overlap=1, **options),
                observers=[self.observe],
            )
            running = await self._stack.enter_async_context(AsyncExitStack())
            await running.enter_async_context(in_background(relay.run))
            self.stops[route.name] = running.aclose
        await until(lambda: len(self.reads) == len(ROUTES))

    def put(self, connection, route, **fields):
        self.outbox.put(connection, Message(type=route, topic=route, payload=b"", **fields))

    async def commit(self, route, **fields):
        def write():
            with self.engine.begin() as connection:
                self.put(connection, route, **fields)

        if self._needs_idle_flag:
            await until(lambda: asyncio.to_thread(self._is_idle_flag_set))
        await asyncio.to_thread(write)

    def _is_idle_flag_set(self):
        """A put before that sends no notification, and only a poll finds it if it commits late."""
        with self.engine.connect() as connection:
            return connection.scalar(sa.text("select last_value > 0 from postroom_asleep"))

    async def send(self, route, **fields):
        before = len(self.sent)
        await self.commit(route, **fields)
        await until(lambda: route in self.sent[before:], within=20)

    async def wait_for_polls(self, count):
        enough = self.waits + count
        await until(lambda: self.waits >= enough)

    def disable_wakeups(self):
        async def only_sleep(timeout):
            self.waits += 1
            await asyncio.sleep(timeout.total_seconds())
            self.store.last_wait = type(self.store.last_wait).TIMEOUT

        self.store.wait = only_sleep


@pytest.fixture
async def process(store_url):  # noqa: F811
    store = open_store(store_url)
    engine = sa.create_engine(engine_url(store_url))
    async with AsyncExitStack() as stack:
        stack.callback(engine.dispose)
        await store.open()
        stack.push_async_callback(store.close)
        await store.migrate()
        yield Process(store, engine, stack)


on_servers = pytest.mark.parametrize("store_url", DATABASES[1:], indirect=True)


async def test_renewals_share_a_transaction(process, monkeypatch):
    await process.start(share="50ms")
    transactions, extend = [], leases.extend

    def counted(tx, *args, **options):
        transactions.append(tx)
        return extend(tx, *args, **options)

    monkeypatch.setattr(leases, "extend", counted)
    process.renewals = 0
    await until(lambda: process.renewals >= 10 * len(ROUTES))

    assert 0 < len(transactions) < process.renewals / 2


async def test_a_delayed_message_waits_for_no_sweep(process):
    await process.start(**NO_POLLS)
    await process.send("a")

    await process.send("b", deliver_at=await process.store.now() + timedelta(seconds=0.4))

    assert process.sent == ["a", "b"]


@on_servers
async def test_a_commit_wakes_only_its_route(process):
    await process.start(**NO_POLLS)
    await process.send("a")
    process.reads.clear()

    for _ in range(10):
        await process.send("a")

    assert process.reads["a"] >= 10
    assert process.reads["b"] < 8  # a notification of a row that was seen already wakes all


@on_servers
async def test_a_put_that_commits_after_a_later_one_wakes_its_route(process):
    await process.start(**NO_POLLS)

    with process.engine.begin() as slow:
        process.put(slow, "b")
        await process.send("a")
    await process.send("a")

    await until(lambda: "b" in process.sent, within=20)


@pytest.mark.parametrize("store_url", DATABASES[1:2], indirect=True)
async def test_the_first_put_of_a_large_transaction_is_not_overlooked(process):
    new_rows = NewRows(process.store, SystemClock())
    with process.engine.begin() as large:
        process.put(large, "b", key="first")
        for _ in range(140):
            process.put(large, "b", key="other")
        await new_rows.read()

    rows, is_complete = await new_rows.read()

    assert len(rows) < 141
    assert not is_complete
    await process.commit("a")
    assert (await new_rows.read())[1]


@pytest.mark.soak_cases("mysql")
async def test_another_member_listens_after_one_has_stopped(process):
    await process.start(**NO_POLLS)

    for route in "abcd":
        await process.stops[route]()
        await process.send("e")

    assert process.sent == ["e"] * 4


@on_servers
@pytest.mark.soak
async def test_idle_routes_do_not_read(process):
    await process.start(poll="500ms", sweep="500ms")
    await process.wait_for_polls(6)
    process.reads.clear()

    await process.wait_for_polls(8)

    assert process.reads.total() < 8


@pytest.mark.parametrize("store_url", needed(mysql_servers(), "MySQL"), indirect=True)
async def test_a_held_row_makes_only_its_own_route_sweep(process):
    store, minute = process.store, timedelta(minutes=1)
    lanes = (
        await store.lease("r", routes={"a": True, "b": True}, lease=minute, renewal=minute)
    ).lanes
    await process.commit("a", key="k")

    await store.hold(lanes, await store.read(lanes, limit=1, per_lane=1, max_bytes=999))

    assert (await store.pending_work(lanes)).needs_sweeps == {"a"}


@on_servers
async def test_the_shared_poll_finds_what_nothing_announces(process):
    process.disable_wakeups()
    await process.start(**ONLY_SHARED_POLLS)
    await process.wait_for_polls(2)

    await process.send("a")
    await process.send("b", deliver_at=await process.store.now() + timedelta(seconds=0.3))

    assert process.sent == ["a", "b"]


@on_servers
@pytest.mark.soak_cases("mysql")
@pytest.mark.parametrize("fault", ["error", "hang"])
async def test_routes_poll_by_themselves_without_the_shared_poll(process, fault):
    process.disable_wakeups()
    await process.start(**ONLY_SHARED_POLLS)
    await process.wait_for_polls(2)

    async def fail(_lanes):
        if fault == "hang":
            await asyncio.Event().wait()
        raise StoreUnavailable("injected")

    process.store.pending_work = fail
    await process.send("a")

    assert process.sent == ["a"]


async def test_frequent_commits_without_puts_cause_few_reads(tmp_path):
    store = open_store(url := f"sqlite:///{tmp_path}/shop.db")
    engine = sa.create_engine(url)
    async with AsyncExitStack() as stack:
        await store.open()
        stack.push_async_callback(store.close)
        stack.callback(engine.dispose)
        await store.migrate()
        process, pauses = Process(store, engine, stack), []
        await process.start(**NO_POLLS)

        async def commit_at_once(_timeout):
            pauses.append(asyncio.get_running_loop().time())

        store.new_rows = lambda *, after, **_: asyncio.sleep(0, ((), after))
        store.wait = commit_at_once
        with engine.begin() as connection:
            connection.exec_driver_sql("create table other (n)")
        await until(lambda: len(pauses) > 20)

    assert pauses[20] - pauses[0] > 0.05


async def test_a_change_amid_frequent_commits_is_found_by_one_late_read(tmp_path, monkeypatch):
    monkeypatch.setattr(store_group, "_FREQUENT", 60)  # however slowly the machine reads
    monkeypatch.setattr(store_group, "_LONGEST_PAUSE", 0.005)
    store = open_store(url := f"sqlite:///{tmp_path}/shop.db")
    engine = sa.create_engine(url)
    async with AsyncExitStack() as stack:
        await store.open()
        stack.push_async_callback(store.close)
        stack.callback(engine.dispose)
        await store.migrate()
        process, commits = Process(store, engine, stack), []
        await process.start(**NO_POLLS)
        await process.send("a")
        await until(lambda: asyncio.to_thread(make_sent_rows_ready, engine))
        await until(lambda: len(process.sent) == 2)

        async def commit_at_once(_timeout):
            commits.append(process.reads["b"])

        store.wait = commit_at_once
        with engine.begin() as connection:
            connection.exec_driver_sql("create table other (n)")
        await until(lambda: len(commits) > 40)
        await until(lambda: asyncio.to_thread(make_sent_rows_ready, engine))
        await until(lambda: len(process.sent) == 3)
        group = store_group._groups[asyncio.get_running_loop(), id(store)]

    assert commits[40] - commits[0] < 25
    assert group._late_wake.cancelled()  # it would raise in a group without members


def make_sent_rows_ready(engine):
    with engine.begin() as connection:
        replay = (
            "update postroom_outbox set state = 'ready', settled_at = null where state = 'sent'"
        )
        return connection.exec_driver_sql(replay).rowcount
