"""A deploy or an attempt within its limit raises no alarm, and the output says what runs."""

import asyncio
import gc
import threading
from contextlib import asynccontextmanager
from datetime import timedelta
from functools import partial

import pytest
from rich.console import Console

from postroom import Message, Postroom, Settings, events
from postroom._internal.tasks import to_its_end
from postroom.broker import QueueStatus
from postroom.cli.views.status import tables
from postroom.consumer.attempts import running, turns
from postroom.operations import Operations
from postroom.stores.memory import MemoryStore
from postroom.stores.sql.group_commit import GroupCommit
from postroom.testing.clock import ManualClock
from tests.observe.monitored import monitored, problems
from tests.support import postgresql, servers
from tests.support.waiting import until
from tests.support.workers import ROUTE, attempt_at, record, store_messages
from tests.tasks.conftest import engine_url
from tests.web.visitor import console_of, visiting

MINUTE = timedelta(minutes=1)


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
async def app(clock):
    store = MemoryStore(clock=clock)
    async with Postroom(Settings(broker="memory:"), store=store, observers=()) as app:
        await store.lease("w", routes={ROUTE: True}, lease=1000 * MINUTE, renewal=MINUTE)
        yield app


async def start(app, *keys, limit):
    """Store a message for each key, and return an attempt at the first."""
    messages = [Message(type="t", key=key, payload=b"") for key in keys]
    await store_messages(app.store, messages)
    return attempt_at(await app.store.now(), messages[0], limit=limit)


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(running, "LONG", 0.05)


@asynccontextmanager
async def exporting(calls=1, cron=None, **options):
    """Yield an application whose worker lists this many calls of `export`."""
    store = MemoryStore()
    shop = Postroom(Settings(broker="memory:"), store=store)
    consumer = shop.consumer("tasks", broker=None, begin=store.begin, lease=6)
    release = threading.Event()
    declare = partial(shop.periodic, cron) if cron else shop.task

    @declare(name="export", consumer=consumer, transaction=False, **options)
    def export():
        release.wait()

    @export.on_failure
    def refund(error):
        pass

    async with shop, shop.running_consumer(consumer):
        try:
            with store.begin() as transaction:
                for _ in range(calls):
                    export.defer(transaction)
            await status_with(shop, lambda status: len(status.attempts) >= calls)
            yield shop
        finally:
            release.set()


async def status_with(shop, condition):
    async def read():
        status = await Operations(shop).status()
        return condition(status) and status

    return await until(read)


def screen(status):
    console = Console(width=200)
    with console.capture() as capture:
        console.print(*tables(status))
    return " ".join(capture.get().replace("─", "").split())


@pytest.mark.parametrize(
    ("options", "longest", "is_ready"),
    [
        ({"time_limit": "1h"}, timedelta(0), True),
        ({"timeout": "1h"}, timedelta(0), True),
        ({}, timedelta(0), False),
        ({"timeout": "10ms"}, timedelta(hours=1), False),
    ],
)
async def test_readiness_and_status_apply_the_same_limit(options, longest, is_ready):
    async with exporting(**options) as shop:
        shop.health.longest_handler = longest
        status = await Operations(shop).status(max_age=longest)

        assert shop.health.report().ready is is_ready
        assert all(finding.code != "handler_slow" for finding in status.findings) is is_ready


@pytest.mark.parametrize(("keys", "concurrency"), [(["k"] * 150, 8), (["k", "other", None], 1)])
async def test_stored_messages_do_not_age_behind_a_call(app, clock, keys, concurrency):
    attempt = await start(app, *keys, limit=3600)
    clock.advance(30 * MINUTE)
    await record(app.store, attempt, concurrency=concurrency)

    assert (await Operations(app).status()).problems == ()


@pytest.mark.parametrize(("minutes_before", "is_behind"), [(0, False), (20, True), (None, False)])
async def test_a_queue_does_not_age_behind_a_call(app, clock, minutes_before, is_behind):
    attempt = await start(app, "k", limit=3600)
    since = None if minutes_before is None else clock.now() - minutes_before * MINUTE
    clock.advance(30 * MINUTE)
    await record(app.store, attempt)
    queue = QueueStatus(
        group="tasks", topic="t", ready=0, out=1, delayed=0, dead=0, oldest_at=since
    )

    async def queues():
        return [queue]

    app.broker.queues = queues
    async with monitored(app) as endpoint:
        values = await endpoint.metrics()

    assert problems(values) == ({"consumer_behind,consumer=tasks"} if is_behind else set())
    assert (values["consumer_lag_seconds{broker=default,consumer=tasks}"] > 900) is is_behind


async def test_status_counts_running_calls_apart_from_ready_ones_and_workers():
    async with exporting(calls=7) as shop:
        text = screen(await Operations(shop).status())

    assert "ready running waiting held dead oldest workers handled ids tasks 0 7 0 0 0" in text
    assert "scheduled" not in text


async def test_status_counts_delayed_calls():
    app = Postroom(Settings(broker="memory:"), store=MemoryStore())

    @app.task(consumer=app.consumer("tasks", broker=None, begin=app.store.begin))
    def remind():
        pass

    async with app:
        with app.store.begin() as transaction:
            remind.defer(transaction)
            remind.using(delay="24h").defer(transaction)
            remind.using(delay="48h").defer(transaction)
        text = screen(await Operations(app).status())

    assert "consumer tasks: 2 scheduled for later" in text


async def test_a_triggered_run_is_shown_as_running():
    async with exporting(calls=0, cron="0 0 29 2 *") as shop:
        await status_with(shop, lambda status: status.schedules)
        await Operations(shop).trigger("export", actor="ann")
        status = await status_with(shop, lambda status: status.attempts)

    assert status.state_of(status.schedules[0]) == "running"
    assert "running now" in screen(status)


@pytest.mark.parametrize(("time_limit", "is_late"), [("1h", False), (None, True)])
async def test_a_tick_is_not_late_behind_a_run_within_its_limit(time_limit, is_late):
    async with exporting(calls=0, cron="1s", time_limit=time_limit) as shop:
        status = await status_with(shop, lambda status: status.attempts)

    assert (status.runs_of(status.schedules[0]).due_since is not None) is is_late


async def test_the_confirmation_of_a_cancel_names_the_hook():
    async with exporting() as shop, visiting(console_of(shop)) as operator:
        confirmation = await operator.follow(await operator.get("workers"), "Cancel")

    assert "the on_failure hook of export runs" in confirmation.text


async def test_status_says_why_suspects_of_a_crash_wait(monkeypatch):
    store = MemoryStore()
    shop = Postroom(Settings(broker="memory:"), store=store)
    consumer = shop.consumer("tasks", broker=None, begin=store.begin, lease=6, starts=1)
    release = asyncio.Event()
    monkeypatch.setattr(turns, "_MAX_HOLD", 0.01)

    @shop.task(consumer=consumer, transaction=False)
    async def export():
        await release.wait()

    async with shop:
        with store.begin() as transaction:
            ids = {export.defer(transaction)[0].id for _ in range(3)}
        moment = timedelta(milliseconds=1)
        await store.lease("crashed", routes={"inbox:tasks": True}, lease=moment, renewal=moment)
        async with shop.running_consumer(consumer):
            try:
                status = await status_with(
                    shop, lambda status: status.attempts and "2 messages" in str(status.warnings)
                )
                waiting = ids - {status.attempts[0].message_id}
                (wait,) = (await Operations(shop).timeline(waiting.pop())).waits
            finally:
                release.set()

    assert "crashes" in status.warnings[0].message
    assert "crashes" in wait.text


@pytest.mark.parametrize("is_grouped", [False, True])
async def test_a_write_that_fails_after_its_caller_was_cancelled_logs_nothing(is_grouped, caplog):
    has_begun = asyncio.Event()
    may_fail = asyncio.Event()

    async def write(_requests=()):
        has_begun.set()
        try:
            await may_fail.wait()
        finally:
            raise OSError("the database has stalled")

    caller = asyncio.create_task(
        GroupCommit().submit(1, write) if is_grouped else to_its_end(write())
    )
    await has_begun.wait()
    caller.cancel()
    may_fail.set()
    await asyncio.gather(caller, return_exceptions=True)
    del caller
    await asyncio.sleep(0)
    gc.collect()

    assert "never retrieved" not in caplog.text


@pytest.mark.parametrize("mode", ["direct", pytest.param("broker", marks=pytest.mark.soak)])
@pytest.mark.parametrize("server", servers.needed(servers.postgresql_servers()[:1], "PostgreSQL"))
async def test_a_rolling_deploy_during_a_long_handler_is_healthy(server, mode, tmp_path):
    release = threading.Event()
    started = []
    seen = []

    def worker(url):
        settings = Settings(broker=f"sqlite:///{tmp_path}/broker.db")
        shop = Postroom.from_url(engine_url(url), settings=settings, observers=[seen.append])
        # With one slot, "other" starts only after the new worker has tried the redelivery.
        consumer = shop.consumer(
            "billing", mode=mode, concurrency=1, lease=6, poll=0.05, time_limit="1h"
        )

        @consumer.on("t")
        def charge(message, _context):
            started.append(message.id)
            if message.id == "long":
                release.wait()

        return shop

    async def publish(message_id, key):
        message = Message(id=message_id, type="t", topic="t", key=key, payload=b"")
        await old.broker.publish([message], timeout=MINUTE)

    with postgresql.database(server.url) as url:
        async with worker(url) as old, worker(url) as new:
            await old.store.migrate()
            stop = asyncio.Event()
            serving = asyncio.create_task(old.run_consumer(old.consumers[0], stop))
            try:
                await publish("long", "ann")
                await publish("next", "ann")
                await status_with(new, lambda status: status.attempts)
                async with new.running_consumer(new.consumers[0]):
                    await until(
                        lambda: sum(type(event) is events.Subscribed for event in seen) == 2
                    )
                    stop.set()
                    await status_with(
                        new, lambda status: status.brokers[0].queues[0].consumers == 1
                    )
                    await publish("other", "bob")
                    await until(lambda: "other" in started)
                    if mode == "direct":
                        await until(lambda: sum(type(e) is events.Stored for e in seen) == 2)
                    status = await Operations(new).status()
                    timeline = await Operations(new).timeline("long")
                    report = new.health.report()
                    release.set()
                    await until(lambda: "next" in started)
            finally:
                release.set()
                stop.set()
                await serving

    assert status.problems == ()
    assert [wait.code for wait in timeline.waits] == ["running"]
    assert (report.reasons, report.warnings) == ((), ())
    assert not any(isinstance(event, events.LockWait | events.AcknowledgeFailed) for event in seen)
    assert started == ["long", "other", "next"]
