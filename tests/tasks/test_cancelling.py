"""Cancelling and discarding calls that wait, and what a cancellation does to a key."""

import asyncio
from datetime import timedelta
from unittest.mock import AsyncMock

import pytest

from postroom import Postroom, Query, State
from postroom.consumer.attempts.calls import Calls
from postroom.consumer.attempts.stopping import HandlerStopper
from postroom.consumer.failures import CancelledByRequest
from postroom.desk.desk import Desk
from postroom.operations import Operations, Selection
from postroom.store.reserved_ids import all_workers
from tests.support.hung_handlers import running
from tests.support.operating import operating
from tests.support.running_tasks import Jobs, defer, drained, recorded, rows
from tests.support.waiting import until

PATIENT = timedelta(minutes=1)
TASKS = Selection(consumer="tasks")


@pytest.fixture
def jobs(store_url):
    return Jobs(store_url)


def defer_three(app, *, key=None):
    """The worker reads all three at once, and runs the first."""
    with app.begin() as session:
        names = ("first", "second", "third")
        return [app.long.using(key=key).defer(session, name)[0].id for name in names]


@pytest.mark.soak_except("sqlite")
async def test_a_cancelled_call_blocks_no_key_and_runs_after_its_replay(jobs):
    async with jobs.worker() as app, operating(app) as operations:
        placed = defer(app, app.long, "placed", key="k")
        defer(app, app.quick, "paid", key="k")
        await recorded(app)
        result = await operations.cancel(placed, actor="ann", timeout=PATIENT)
        (dead,) = await rows(app, State.DEAD)
        await until(lambda: "paid" in jobs.names())
        jobs.release.set()
        bulk = await operations.replay_dead(TASKS, allow_duplicates=True).apply(actor="ann")
        in_console = await operations.preview("replay", TASKS)
        await operations.replay_dead(Selection(ids=[placed])).apply(actor="ann")
        await drained(app)

    assert (bulk.count, in_console.total) == (0, 0)
    assert [notice.code for notice in bulk.warnings] == ["cancelled_skipped"]
    assert (result.outcome, dead.blocks) == ("cancelled", False)
    assert [name for name in jobs.names() if name != "follow-up"] == ["placed", "paid", "placed"]


@pytest.mark.soak_except("sqlite")
async def test_a_call_that_a_worker_has_read_runs_only_after_a_replay(jobs):
    async with jobs.worker(concurrency=1, is_async=True) as app, operating(app) as operations:
        ids = dict(zip(("first", "second", "third"), defer_three(app), strict=True))
        (started,) = await until(jobs.names)
        name = min(ids.keys() - {started})
        result = await operations.cancel(ids[name], actor="ann", timeout=PATIENT)
        jobs.release.set()
        await drained(app)

        assert (result.outcome, result.attempt) == ("cancelled", None)
        assert set(jobs.names()) == ids.keys() - {name}
        assert [row.error for row in await rows(app, State.DEAD)] == ["cancelled by ann"]
        await Desk(app.store).replay(Query())
        await until(lambda: name in jobs.names())


async def test_a_delayed_call_is_cancelled_without_a_worker_and_its_hook_runs(jobs):
    errors = []
    async with jobs.app() as app:
        app.quick.on_failure(lambda error, name: errors.append((error, name)))
        await app.store.migrate()
        with app.begin() as session:
            (call,) = app.quick.using(delay="1d").defer(session, "tomorrow")

        result = await Operations(app).cancel(call.id, actor="ann")

        assert result.outcome == "cancelled"
        timeline = await Operations(app).timeline(call.id)
        assert "cancelled" in {wait.code for wait in timeline.waits}
        async with running(app.consumers[0], None):
            await until(lambda: errors)
        await Operations(app).discard_dead(TASKS).apply(actor="ann")
        assert await app.store.cancellations("tasks") == {}
    assert (errors, jobs.names()) == ([("cancelled by ann", "tomorrow")], [])


@pytest.mark.soak_cases("mysql", "True")
@pytest.mark.parametrize("transaction", [False, True])
async def test_a_discarded_call_without_an_inbox_does_not_run(jobs, transaction):
    if transaction and jobs.store_url.startswith("sqlite"):
        pytest.skip("the handler has SQLite's only write lock")
    options = {"concurrency": 1, "lease": 60, "transaction": transaction, "task": {"inbox": False}}
    async with jobs.worker(**options) as app, operating(app) as operations:
        _, second, _ = defer_three(app, key="k")
        await until(jobs.names)
        selection = Selection(consumer="tasks", ids=[second])
        assert (await operations.discard_waiting(selection).apply(actor="ann")).count == 1
        jobs.release.set()
        await drained(app)

    assert [name for name in jobs.names() if name != "follow-up"] == ["first", "third"]


async def cancel_and_read(app, message_id, cancellations):
    await app.store.request_cancel(all_workers("tasks"), message_id, actor="ann")
    await cancellations.refresh(0)


async def test_a_cancellation_during_the_lookup_keeps_a_call_from_starting(tmp_path, monkeypatch):
    async def cancel_meanwhile(calls, leased):
        await cancel_and_read(app, leased.row.entry.message.id, calls._cancellations)
        return True

    monkeypatch.setattr(Calls, "_is_new", cancel_meanwhile)
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with jobs.worker() as app:
        defer(app, app.quick, "quick")
        await drained(app)

        assert (jobs.names(), len(await rows(app, State.DEAD))) == ([], 1)


async def test_a_late_cancellation_is_not_charged_to_the_next_message_of_a_batch(tmp_path):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker="memory:")
    consumer = app.consumer("tasks", broker=None, batch=2, poll=0.05)
    started = []

    @app.task
    def step(context):
        started.append(context.message.id)
        if len(started) == 2:
            raise CancelledByRequest(started[0], "ann")

    async with app:
        await app.store.migrate()
        with app.begin() as session:
            for _ in range(2):
                step.using(key="k").defer(session)
        async with running(consumer, None):
            await drained(app)

        assert [row.message.id for row in await rows(app, State.DEAD)] == started[:1]


async def test_a_consumer_fails_if_it_can_no_longer_stop_handlers(tmp_path, monkeypatch):
    monkeypatch.setattr(HandlerStopper, "enforce_limits", AsyncMock(side_effect=RuntimeError("x")))
    async with Jobs(f"sqlite:///{tmp_path}/shop.db").app() as app:
        await app.store.migrate()
        with pytest.raises(RuntimeError, match="x"):
            await app.consumers[0].run(None, asyncio.Event())
