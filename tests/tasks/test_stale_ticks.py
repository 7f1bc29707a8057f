"""Ticks that cannot start in time, and an operator's control over a periodic task."""

import asyncio
import re
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import httpx
import pytest

from postroom import Postroom, Query, RetryPolicy, Settings, State
from postroom.cli.views.status import status_document
from postroom.consumer.scheduler import Scheduler
from postroom.errors import InvalidOperation, StoreError
from postroom.events.observers import Observers
from postroom.inbox import Inbox
from postroom.operations import Operations, Selection
from postroom.policies.retry import Backoff
from postroom.store import Kept, periodic_route
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.web import Console, User
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

HOUR = timedelta(hours=1)
UNFINISHED = Query(states=(State.READY, State.WAITING, State.HELD))


class Reports:
    """An application with one hourly task; `hours` lists the ticks that it has run."""

    def __init__(self, app, consumer, **options):
        self.app, self.store, self.consumer = app, app.store, consumer
        self.operations = Operations(app)
        self.hours = []
        self.error = None
        self.release = asyncio.Event()
        self.release.set()

        @app.periodic("1h", consumer=consumer, transaction=False, **options)
        async def report(at: datetime):
            self.hours.append(at.hour)
            await self.release.wait()
            if self.error:
                raise self.error

        self._scheduler = Scheduler(consumer, Observers([]))

    async def put_due_ticks(self):
        """Take the steps of a running process."""
        while not await self._scheduler.step():
            pass

    async def store_as_released(self, ticks):
        """Store ticks as release 0.4.0 did, which put each one however many were waiting."""
        await self.put_due_ticks()
        (record,) = await self.store.schedules()
        (rules,) = self.consumer.handlers.tasks.values()
        kept = [Kept("tasks", rules.tick_message(record, tick)) for tick in ticks]
        record = replace(record, last_tick=ticks[-1])
        assert await self.store.advance_schedule(record, kept, ())

    async def drain(self):
        async def is_empty():
            return not await self.store.find(UNFINISHED, limit=1)

        async with self.app.running_consumer(self.consumer):
            await until(is_empty)
            await self.put_due_ticks()
            await until(is_empty)

    async def skips(self):
        audit = await self.store.audit(limit=99)
        return [record.count for record in reversed(audit) if record.action == "skip"]

    async def shown(self):
        status = await self.operations.status()
        (task,) = status_document(status)["periodic"]
        return task | {"codes": {finding.code for finding in status.findings}}


@pytest.fixture
def clock():
    return ManualClock()  # at 12:00


@pytest.fixture
def open_reports(clock):
    @asynccontextmanager
    async def opened(**options):
        store = MemoryStore(clock=clock)
        app = Postroom(Settings(broker="memory:"), store=store, observers=())
        consumer = app.consumer("tasks", broker=None, begin=store.begin, poll=0.02, lease=1)
        declared = Reports(app, consumer, **options)
        async with app:
            await declared.put_due_ticks()
            yield declared

    return opened


@pytest.mark.soak_except("sqlite", ("postgresql", "skip"))
@pytest.mark.parametrize(("missed", "runs"), [("skip", 0), ("latest", 1)])
async def test_stored_ticks_are_judged_when_they_start_but_a_replay_runs(store_url, missed, runs):
    app = Postroom.from_url(engine_url(store_url), settings=Settings(broker="memory:"))
    consumer = app.consumer("tasks", broker=None, poll=0.02, keep_handled=True)
    reports = Reports(app, consumer, missed=missed, retry=RetryPolicy(max_attempts=1))
    ticks = [datetime.now(UTC) - number * HOUR for number in range(20, 0, -1)]
    async with app:
        await app.store.migrate()
        await reports.store_as_released(ticks)
        await reports.drain()
        assert reports.hours == [tick.hour for tick in ticks[20 - runs :]]
        skips = await reports.skips()
        assert (sum(skips), len(skips) < 5) == (20 - runs, True)
        status = await reports.operations.status()
        counts = [(each.reason, each.count) for each in status.consumers[0].skipped]
        assert counts == [("stale", 20 - runs)]
        assert "skip_advice" not in [notice.code for notice in status.warnings]

        # The first tick is reprocessed and dies, and is then replayed.
        (first,) = await app.store.find(Query(), limit=1)
        selection = Selection(consumer="tasks", ids=[first.message.id])
        for change in (reports.operations.reprocess, reports.operations.replay_dead):
            reports.error = None if reports.error else ValueError("no data")
            await change(selection).apply(actor="tester")
            await reports.drain()

    assert reports.hours[runs:] == [ticks[0].hour] * 2


@pytest.mark.parametrize(
    ("missed", "stored", "hours"),
    [("skip", 1, []), ("latest", 1, [17]), ("all", 5, [13, 14, 15, 16, 17])],
)
async def test_ticks_do_not_pile_up_during_a_pause(open_reports, clock, missed, stored, hours):
    async with open_reports(missed=missed) as reports:
        await reports.operations.pause("tasks", actor="tester")
        for _ in range(5):
            clock.advance(HOUR)
            await reports.put_due_ticks()
        clock.advance(HOUR / 2)
        assert len(await reports.store.find(UNFINISHED, limit=9)) == stored
        shown = await reports.shown()
        assert (shown["state"], "tick_late" in shown["codes"]) == ("late", True)

        await reports.operations.resume("tasks", actor="tester")
        await reports.drain()

        assert reports.hours == hours
        assert sum(await reports.skips()) == 5 - len(hours)
        assert (await reports.shown())["state"] == "on time"


async def test_a_failing_tick_is_retried_however_late_it_is(open_reports, clock):
    retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial=4 * HOUR, maximum=4 * HOUR))
    async with open_reports(missed="skip", retry=retry) as reports:
        reports.error = ValueError("no data")
        clock.advance(HOUR)
        async with reports.app.running_consumer(reports.consumer):
            await until(lambda: reports.store.find(Query(states=(State.WAITING,)), limit=1))
        shown = await reports.shown()
        assert (shown["state"], shown["last_result"]) == ("failing", "failed")
        clock.advance(1.5 * HOUR)
        await reports.put_due_ticks()
        assert (await reports.shown())["state"] == "late"

        clock.advance(8 * HOUR)
        await reports.drain()

        assert reports.hours == [13, 13]
        assert (await reports.shown())["state"] == "failed"


async def test_a_long_run_is_late_only_once_it_delays_a_tick(open_reports, clock):
    async def is_listed():
        return (await reports.shown())["state"] == "running"

    async with open_reports() as reports:
        reports.release.clear()
        clock.advance(HOUR)
        async with reports.app.running_consumer(reports.consumer):
            await until(is_listed)
            clock.advance(HOUR / 2)
            await until(is_listed)
            clock.advance(2 * HOUR)
            assert (await reports.shown())["state"] == "late"
            reports.release.set()
        await reports.drain()

        assert reports.hours == [13, 15]
        shown = await reports.shown()
        assert (shown["state"], shown["last_result"]) == ("on time", "succeeded")


async def test_behind_a_lasting_backlog_the_latest_tick_still_runs(
    open_reports, clock, monkeypatch
):
    async def put_long_ago():
        await reports.put_due_ticks()
        clock.advance(1.5 * HOUR)

    async def is_empty():
        return not await reports.store.find(UNFINISHED, limit=1)

    monkeypatch.setattr(Scheduler, "run", lambda *_: asyncio.sleep(0))
    async with open_reports() as reports, reports.app.running_consumer(reports.consumer):
        clock.advance(HOUR)
        for _ in range(2):
            await put_long_ago()
            await until(is_empty)

    assert reports.hours == [14]


async def test_a_task_that_gets_the_headers_of_a_tick_has_its_own_arguments(clock):
    store = MemoryStore(clock=clock)
    app = Postroom(Settings(broker="memory:"), store=store, observers=())
    consumer = app.consumer("tasks", broker=None, begin=store.begin, poll=0.02)
    languages = []

    @app.task
    def mail(language: str = "en"):
        languages.append(language)

    @app.periodic("1h")
    def remind(context):
        mail.using(headers=context.message.headers).defer(context, "de")

    async with app:
        await Scheduler(consumer, Observers([])).catch_up()
        clock.advance(HOUR)
        async with app.running_consumer(consumer):
            await until(lambda: languages)

    assert languages == ["de"]


async def test_a_tick_that_was_skipped_just_before_a_crash_stays_skipped(open_reports, clock):
    async with open_reports(missed="skip", inbox=False) as reports:
        clock.advance(HOUR)
        await reports.put_due_ticks()
        clock.advance(HOUR / 2)
        (row,) = await reports.store.find(UNFINISHED, limit=1)
        with reports.store.begin() as transaction:
            Inbox(reports.store, "tasks").first(transaction, row.message.id)
        await reports.drain()

        assert (reports.hours, await reports.skips()) == ([], [])


@pytest.mark.parametrize("cause", ["successor", "pause"])
async def test_a_skipped_tick_without_an_inbox_does_not_run_after_a_refused_settle(
    clock, monkeypatch, cause
):
    store = MemoryStore(clock=clock)
    app = Postroom(Settings(broker="memory:"), store=store, observers=())
    consumer = app.consumer("tasks", broker=None, begin=store.begin, poll=0.02, lease=1)
    settle, runs = store.settle, []

    @app.periodic("1h", name="report", inbox=False)
    async def report(at: datetime):
        runs.append(at)

    async def refuse_once(*_, **__):
        monkeypatch.setattr(store, "settle", settle)
        await store.resume(periodic_route("tasks", "report"), actor="tester", reason="")
        return frozenset()

    async def is_empty():
        clock.advance(0.1)
        return not await store.find(UNFINISHED, limit=1)

    monkeypatch.setattr(Scheduler, "run", lambda *_: asyncio.sleep(0))
    monkeypatch.setattr(store, "settle", refuse_once)
    async with app:
        scheduler = Scheduler(consumer, Observers([]))
        await scheduler.catch_up()
        clock.advance(HOUR)
        await scheduler.catch_up()
        if cause == "pause":
            await store.pause(periodic_route("tasks", "report"), actor="tester", reason="")
        else:
            clock.advance(1.5 * HOUR)
        async with app.running_consumer(consumer):
            await until(is_empty)

        assert [record.action for record in await store.audit(limit=9)].count("skip") == 1
        assert runs == []


async def test_a_tick_that_cannot_be_audited_runs(open_reports, clock, monkeypatch):
    async def refuse(*_, **__):
        raise StoreError("permission denied for table postroom_audit")

    async with open_reports(missed="skip") as reports:
        clock.advance(HOUR)
        await reports.put_due_ticks()
        clock.advance(HOUR / 2)
        monkeypatch.setattr(reports.store, "record", refuse)
        await reports.drain()

    assert reports.hours == [13]


@pytest.mark.parametrize(
    ("missed", "has_worker", "hours"),
    [("latest", True, [18]), ("all", True, [13, 18]), ("all", False, [13, 18])],
)
async def test_a_paused_task_has_no_ticks_to_catch_up(
    open_reports, clock, has_worker, missed, hours
):
    async with open_reports(missed=missed) as reports:
        clock.advance(HOUR)
        await reports.put_due_ticks()
        clock.advance(1)
        await reports.operations.pause(task="report", actor="tester")
        for _ in range(4):
            clock.advance(1.1 * HOUR)
            if has_worker:
                await reports.drain()
        shown = await reports.shown()
        assert (shown["state"], shown["late"]) == ("paused", False)
        assert "operator_paused" in shown["codes"]
        assert not (await reports.operations.status()).routes

        await reports.operations.resume(task="report", actor="tester")
        await reports.drain()
        clock.advance(0.6 * HOUR)
        await reports.drain()

    assert reports.hours == hours


@pytest.mark.parametrize("is_paused", [False, True])
async def test_a_triggered_run_never_precedes_a_due_tick(open_reports, clock, is_paused):
    async with open_reports(missed="all") as reports:
        clock.advance(1.5 * HOUR)
        if is_paused:
            await reports.operations.pause(task="report", actor="tester")
        with pytest.raises(InvalidOperation, match=r"already due: its tick of .*T13:00"):
            await reports.operations.trigger("report", actor="tester")

        await reports.put_due_ticks()
        if is_paused:
            clock.advance(HOUR)  # a tick of the pause is no obstacle
        await reports.operations.trigger("report", actor="tester")
        await reports.drain()

    assert reports.hours == [13, 14 if is_paused else 13]


async def test_an_operator_runs_a_task_now_in_the_console(open_reports, clock):
    async def submit(label):
        console = Console(reports.app, authorize=lambda _: User("tester", role="operator"))
        transport = httpx.ASGITransport(console)
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            overview = (await client.get("/")).text
            (link,) = re.findall(f'href="([^"]+)" aria-label="{label}"', overview)
            link = link.replace("&amp;", "&")
            form = (await client.get(link)).text
            fields = dict(re.findall('type="hidden" name="(.+?)" value="(.+?)"', form))
            origin = {"origin": "http://localhost"}
            return (await client.post(link, data=fields, headers=origin)).text

    async with open_reports(missed="skip") as reports:
        assert "Periodic task report is paused" in await submit("Pause report")
        assert "A run of report is queued" in await submit("Run report now")
        clock.advance(2 * HOUR)
        await reports.drain()
        assert "Periodic task report is resumed" in await submit("Resume report")

        assert reports.hours == [12]
        audit = await reports.store.audit(limit=9)
        assert [record.action for record in audit] == ["resume", "trigger", "pause"]
        with pytest.raises(InvalidOperation, match="did you mean"):
            await reports.operations.trigger("reprot", actor="tester")
