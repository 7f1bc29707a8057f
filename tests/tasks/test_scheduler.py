"""Putting each tick once: several processes, restarts, deploys, and the status."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import datetime, timedelta

import httpx
import pytest
from rich.console import Console as Terminal

from postroom import Postroom, Query, Settings
from postroom.cli.outbox_runs import consume_outbox
from postroom.cli.run_until import RunUntil
from postroom.cli.views.status import status_document, tables
from postroom.consumer.scheduler import Scheduler
from postroom.drivers import open_store
from postroom.events import Warned
from postroom.events.observers import Observers
from postroom.operations import Operations
from postroom.store.tasks import TICK
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.web import Console, User
from tests.support.waiting import until


@pytest.fixture
def clock():
    return ManualClock()  # at 12:00


@pytest.fixture
def store(clock):
    return MemoryStore(clock=clock)


def application(store, when, *, consumer="tasks", **options):
    app = Postroom(Settings(broker="memory:"), store=store)
    own = app.consumer(consumer, broker=None, begin=lambda: store.begin())  # noqa: PLW0108
    declare = (
        app.task(consumer=own) if when is None else app.periodic(when, consumer=own, **options)
    )
    declare(report)
    return app


def report(): ...


def process(store, when, **options):
    return Scheduler(application(store, when, **options).consumers[0], Observers([]))


async def catch_up(*schedulers):
    await asyncio.gather(*map(Scheduler.catch_up, schedulers))


async def ticks(store):
    rows = await store.find(Query(), limit=5000)
    return [f"{datetime.fromisoformat(row.message.headers[TICK]):%d %H:%M}" for row in rows]


async def test_processes_that_start_together_put_each_tick_once(store_url, clock, monkeypatch):
    async def now():
        return clock.now()

    stores = [open_store(store_url) for _ in range(3)]
    for store in stores:
        monkeypatch.setattr(store, "now", now)
        await store.open()
    try:
        await stores[0].migrate()
        schedulers = [process(store, "0 * * * *") for store in stores]
        for hours in (0, 1, 1, 3.5):
            clock.advance(timedelta(hours=hours))
            await catch_up(*schedulers)

        assert await ticks(stores[0]) == ["01 13:00", "01 14:00", "01 17:00"]
        (record,) = await stores[0].schedules()
        assert (record.name, record.last_tick.hour, record.next_tick.hour) == ("report", 17, 18)
        (audit,) = await stores[0].audit(limit=10)
        assert (audit.action, audit.count) == ("skip", 2)
        assert "report, 2030-01-01T15:00:00+00:00 to 2030-01-01T16:00:00+00:00" in audit.detail
    finally:
        for store in stores:
            await store.close()


@pytest.mark.parametrize(("missed", "count"), [("all", 2500), ("latest", 1), ("skip", 0)])
async def test_an_outage_of_more_ticks_than_one_transaction_takes(store, clock, missed, count):
    await catch_up(process(store, "1h", missed=missed))
    clock.advance(timedelta(hours=2500.5))

    await catch_up(process(store, "1h", missed=missed))

    assert len(await ticks(store)) == count
    assert sum(record.count for record in await store.audit(limit=10)) == 2500 - count


@pytest.mark.parametrize(("missed", "early"), [("latest", 1), ("skip", 0), ("all", 4)])
async def test_ticks_resume_after_the_clock_was_ahead(store_url, clock, monkeypatch, missed, early):
    async def now():
        return clock.now()

    store = open_store(store_url)
    monkeypatch.setattr(store, "now", now)
    await store.open()
    try:
        await store.migrate()
        scheduler = process(store, "30 * * * *", missed=missed)
        await catch_up(scheduler)
        clock.advance(timedelta(hours=4))
        await catch_up(scheduler)
        assert len(await ticks(store)) == early

        clock.set_back(timedelta(hours=4))
        await catch_up(scheduler)
        (record,) = await store.schedules()
        assert f"{record.next_tick:%H:%M}" == "12:30"
        for minutes in (30, 60, 60, 60, 60):
            clock.advance(timedelta(minutes=minutes))
            await catch_up(scheduler)

        assert sorted(await ticks(store)) == [f"01 {hour}:30" for hour in range(12, 17)]
    finally:
        await store.close()


async def test_a_changed_schedule_finishes_the_old_one_and_has_no_past(store, clock):
    await catch_up(process(store, "0 13 * * *"))
    clock.advance(timedelta(hours=3))

    new = process(store, "0 14 * * *")
    await catch_up(new)
    clock.advance(timedelta(hours=23))
    await catch_up(new)

    assert await ticks(store) == ["01 13:00", "02 14:00"]


async def test_during_a_rolling_deploy_both_schedules_apply_and_share_their_ticks(store, clock):
    old, new = process(store, "*/20 * * * *"), process(store, "0,30 * * * *")
    for _ in range(9):
        await catch_up(old, new)
        clock.advance(timedelta(minutes=10))
    await catch_up(new)

    expected = ["12:20", "12:30", "12:40", "13:00", "13:20", "13:30"]
    assert await ticks(store) == [f"01 {time}" for time in expected]


async def test_the_record_follows_the_process_that_is_left(store, clock):
    daily = process(store, "0 3 * * *")
    await catch_up(daily)
    await catch_up(process(store, "* * * * *"))  # a deploy that is rolled back
    clock.advance(95)

    await catch_up(daily)

    (record,) = await store.schedules()
    assert (record.expression, record.next_tick.hour) == ("0 3 * * *", 3)


async def test_processes_that_disagree_on_a_schedule_warn_once(store):
    events = []
    first = Scheduler(application(store, "7 * * * *").consumers[0], Observers([events.append]))
    second = process(store, "41 * * * *")

    for scheduler in (first, second, first, first):
        await catch_up(scheduler)

    (warning,) = events
    assert "7 * * * * (UTC) here, but 41 * * * * (UTC) in another process" in warning.problem


@pytest.mark.parametrize("missed", ["latest", "all"])
@pytest.mark.parametrize("when", ["@monthly", "0 0 2 * *"])
async def test_a_task_that_is_declared_again_much_later_begins_anew(store, clock, when, missed):
    await catch_up(process(store, "@monthly"))
    clock.advance(timedelta(days=70))
    await catch_up(process(store, None))

    again = process(store, when, missed=missed)
    await catch_up(again)
    assert await ticks(store) == []
    assert [(record.action, record.count) for record in await store.audit(limit=9)] == [("skip", 2)]

    clock.advance(timedelta(days=25))
    await catch_up(again)
    assert len(await ticks(store)) == 1


async def test_a_task_that_was_missing_briefly_is_not_late_and_resumes(store, clock):
    await catch_up(process(store, "1h"))
    without = process(store, None)
    await catch_up(without)
    assert (await store.schedules())[0].next_tick is not None  # the old release may still run
    clock.advance(timedelta(hours=1.5))

    await catch_up(without)
    assert (await store.schedules())[0].next_tick is None
    await catch_up(process(store, "1h"))

    assert await ticks(store) == ["01 13:00"]


@pytest.mark.parametrize(
    ("own_tasks", "is_shared"), [(("bill", "ship"), True), (("", "ship"), False)]
)
async def test_two_services_with_a_task_of_the_same_name_warn(store, own_tasks, is_shared):
    async def count_workers():
        return len(await store.workers())

    async def both_report():
        return await count_workers() == 2

    events = []
    apps = [
        Postroom(Settings(broker="memory:"), store=store, observers=[events.append]) for _ in "ab"
    ]
    for app, name in zip(apps, own_tasks, strict=True):
        app.consumer("tasks", broker=None, begin=store.begin, lease=1)
        app.periodic("1h")(report)
        if name:
            app.task(name=name)(lambda: None)
    first, second = apps

    async with first, second, first.running_consumer(first.consumers[0]):
        await until(count_workers)
        async with second.running_consumer(second.consumers[0]):
            await until(both_report)
            status = await Operations(first).status()

    assert any("another service" in getattr(event, "problem", "") for event in events) == is_shared
    assert ("schedule_shared" in {notice.code for notice in status.warnings}) == is_shared


async def test_consumers_and_databases_do_not_share_ticks(store, clock):
    other = MemoryStore(clock=clock)
    schedulers = [process(store, "1h"), process(store, "1h", consumer="mail")]
    await catch_up(*schedulers)
    clock.advance(1)
    schedulers.append(process(other, "1h"))
    await catch_up(*schedulers)
    clock.advance(3600)

    await catch_up(*schedulers)

    rows = [*await store.find(Query(), limit=9), *await other.find(Query(), limit=9)]
    assert len({row.message.id for row in rows}) == 3


async def test_the_status_and_the_console_show_the_ticks_and_a_late_one(store, clock):
    await catch_up(process(store, "0 * * * *", timezone="Europe/Berlin"))
    app = application(store, "0 * * * *")
    async with app:
        assert not (await Operations(app).status()).problems
        clock.advance(timedelta(minutes=65))
        status = await Operations(app).status()
        transport = httpx.ASGITransport(Console(app, authorize=lambda _request: User("tester")))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            page = (await client.get("/")).text

    assert status.problems[0].startswith("periodic task report: its tick is 5m late")
    (shown,) = status_document(status)["periodic"]
    assert (shown["last_tick"], shown["next_tick"].hour, shown["late"]) == (None, 13, True)
    terminal = Terminal(width=200)
    with terminal.capture() as screen:
        terminal.print(*tables(status))
    assert "0 * * * * (Europe/Berlin)  none yet" in screen.get()
    assert "2030-01-01 13:00:00Z  late" in screen.get()
    assert ">late</span>" in page
    assert 'datetime="2030-01-01T13:00:00+00:00"' in page


async def test_until_empty_runs_only_the_ticks_that_are_due_at_its_start(store, clock):
    app = Postroom(Settings(broker="memory:"), store=store)
    app.consumer("tasks", broker=None, begin=store.begin)
    hours = []

    @app.periodic("1h", missed="all")
    def slow(at: datetime):
        hours.append(at.hour)
        clock.advance(timedelta(hours=2))

    async with app:
        for _ in range(2):
            until_empty = RunUntil("1m", until_empty=True)
            await consume_outbox(app, app.consumers, until_empty, until_empty=True)
            clock.advance(timedelta(hours=2))

    assert hours == [13, 14]


async def test_while_its_table_fails_other_tasks_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    events, done = [], []
    app = Postroom.from_url("sqlite:///shop.db", observers=[events.append])
    app.periodic("1h")(report)
    other = app.task(name="other", transaction=False)(lambda: done.append(1))
    async with app:
        await app.store.migrate()
        with closing(sqlite3.connect("shop.db")) as connection:
            connection.execute("drop table postroom_schedule")
        with app.begin() as session:
            other.defer(session)

        async with app.running_consumer(app.consumers[0]):
            await until(lambda: done and any(isinstance(event, Warned) for event in events))
        status = await Operations(app).status()

    assert any("postroom_schedule" in getattr(event, "problem", "") for event in events)
    assert "its periodic tasks do not run" in status.problems[0]
