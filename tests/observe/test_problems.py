"""The problems of workers and periodic tasks, as a monitor in another process reports them."""

import time
from datetime import timedelta

import pytest
from prometheus_client import CollectorRegistry

from postroom import Backoff, Postroom, RetryPolicy, Settings
from postroom.consumer.scheduler import Scheduler
from postroom.events.observers import Observers
from postroom.observe.health import Health
from postroom.operations import Monitor, Operations
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from tests.observe.monitored import monitored, problems, samples
from tests.support.waiting import until

MINUTE = timedelta(minutes=1)
NO_WORKER = "no_worker,consumer=tasks"


@pytest.fixture
def clock():
    return ManualClock()  # at 12:00


@pytest.fixture
async def app(clock):
    store = MemoryStore(clock=clock)
    app = Postroom(Settings(broker="memory:"), store=store, observers=())
    app.consumer("tasks", broker=None, begin=store.begin)
    async with app:
        yield app


@pytest.fixture
def scheduler(app):
    second_retry_after_an_hour = Backoff(initial="1ms", factor=3_600_000, maximum="1h")

    @app.periodic("1h", retry=RetryPolicy(backoff=second_retry_after_an_hour))
    def report():
        raise LookupError("no such report")

    return Scheduler(app.consumers[0], Observers([]))


async def heartbeat(app, lease):
    await app.store.lease("worker", routes={"inbox:tasks": True}, lease=lease, renewal=lease)


async def reported(app):
    async with monitored(app) as endpoint:
        return problems(await endpoint.metrics())


async def test_a_periodic_task_without_a_worker_is_reported_before_it_is_late(
    app, scheduler, clock
):
    await heartbeat(app, MINUTE)
    await scheduler.catch_up()
    assert await reported(app) == set()

    await app.store.leave("worker")

    status = await Operations(app).status()
    assert (status.health, [notice.code for notice in status.warnings]) == (
        "healthy",
        ["no_worker"],
    )
    assert await reported(app) == {NO_WORKER}
    clock.advance(62 * MINUTE)
    assert await reported(app) == {NO_WORKER, "tick_late,consumer=tasks,task=report"}


async def test_a_monitor_without_the_application_knows_the_recorded_tasks(app, scheduler):
    await scheduler.catch_up()

    async with Postroom(Settings(broker="memory:"), store=app.store) as bare:
        assert await reported(bare) == {NO_WORKER}


async def test_a_periodic_task_that_no_worker_has_ever_started(app, scheduler):
    assert await reported(app) == {NO_WORKER}

    await heartbeat(app, MINUTE)
    assert await reported(app) == {"schedule_unrecorded,consumer=tasks"}

    await scheduler.catch_up()
    assert await reported(app) == set()


async def test_a_tick_that_keeps_failing(app, scheduler, clock):
    await scheduler.catch_up()
    clock.advance(60 * MINUTE)
    await scheduler.catch_up()

    async def problems_after_a_moment():
        clock.advance(timedelta(milliseconds=1))
        return await reported(app) - {NO_WORKER}

    async with app.running_consumer(app.consumers[0]):
        assert await until(problems_after_a_moment) == {"handler_failing,consumer=tasks"}


async def test_an_idle_consumer_needs_a_worker_only_if_its_last_one_vanished(app, clock):
    await heartbeat(app, MINUTE)
    clock.advance(2 * MINUTE)
    assert await reported(app) == {NO_WORKER}

    await app.store.leave("worker")
    assert await reported(app) == set()


async def test_a_pause_names_its_route_or_consumer(app):
    for route in ("default", "inbox:tasks"):
        await app.store.pause(route, actor="ann", reason="")

    assert await reported(app) == {
        "operator_paused,route=default",
        "operator_paused,consumer=tasks",
    }


def test_three_restarts_within_fifteen_minutes_are_a_problem():
    clock = ManualClock()
    health, is_problem = Health(elapsed=clock.elapsed), []

    for minutes in (0, 8, 8, 1):
        clock.advance(minutes * MINUTE)
        health.note_restart()
        is_problem.append(bool(health.restart_problem()))
    clock.advance(7 * MINUTE)

    assert is_problem == [False, False, False, True]
    assert health.restart_problem() is None


@pytest.mark.usefixtures("scheduler")
async def test_restarts_degrade_the_health_and_join_the_other_problems(app):
    for _ in range(3):
        app.health.note_restart()

    async with monitored(app) as endpoint:
        code, status, (reason,) = await endpoint.health()
        assert problems(await endpoint.metrics()) == {"worker_restarts", NO_WORKER}

    assert (code, status) == (200, "degraded")
    assert reason.startswith("workers were restarted at least 3 times")


@pytest.mark.parametrize(("address", "is_reported"), [("127.0.0.1:0", True), (None, False)])
async def test_the_start_time_is_left_out_where_workers_share_a_port(
    app, monkeypatch, tmp_path, address, is_reported
):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    monitor, before = Monitor(app, registry=CollectorRegistry()), time.time()

    async with monitor.running(address):
        values = samples((await monitor.metrics()).decode())

    assert (before <= values.get("process_start_time_seconds", 0) <= time.time()) == is_reported
