"""Code that runs once in a process, before its first handler and after its last."""

import asyncio
import shutil
import threading

import pytest
from flask import Flask, current_app
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from postroom import Outboxes, Postroom, Settings, TenantConsumer, worker_lifespan
from postroom.connections import sqlite3_transactions
from postroom.consumer import lifespans
from postroom.errors import SettingsError
from postroom.integrations.asgi import Lifespan
from tests.cli.service import service
from tests.cli.shop import Shop

SETTINGS = Settings(broker="memory:")


@pytest.fixture(autouse=True)
def _no_lifespans(monkeypatch):
    monkeypatch.setattr(lifespans, "_lifespans", [])


@pytest.fixture
def steps():
    return []


@pytest.fixture
async def app(tmp_path):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", settings=SETTINGS)
    async with app:
        await app.store.migrate()
    return app


@pytest.fixture
def recorded(steps):
    @worker_lifespan
    async def pool():
        steps.append("start")
        yield
        steps.append("stop")


def idle_consumer(app, name):
    consumer = app.consumer(name, broker=None)
    consumer.on("shop.unused")(lambda _message: None)
    return consumer


async def test_they_surround_the_handlers_of_all_consumers(app, steps):
    ran, threads, tasks = threading.Event(), [], []

    @worker_lifespan
    def blocking():
        threads.append(threading.current_thread())
        steps.append("start sync")
        yield
        threads.append(threading.current_thread())
        steps.append("stop sync")

    @worker_lifespan
    async def awaited():
        tasks.append(asyncio.current_task())
        await asyncio.sleep(0.05)  # a handler would start meanwhile
        steps.append("start async")
        yield
        tasks.append(asyncio.current_task())
        steps.append("stop async")

    @app.task
    def greet():
        steps.append("task")
        ran.set()

    idle_consumer(app, "other")
    with app.begin() as session:
        greet.defer(session)

    async with Lifespan(app)():
        assert await asyncio.to_thread(ran.wait, 30)

    assert steps == ["start sync", "start async", "task", "stop async", "stop sync"]
    assert threads[0] is threads[1] is not threading.current_thread()
    assert tasks[0] is tasks[1]


@pytest.mark.usefixtures("recorded")
async def test_they_last_until_the_last_consumer_stops_and_start_again_later(app, steps):
    first, second = idle_consumer(app, "first"), idle_consumer(app, "second")

    async with app:
        async with app.running_relay():
            assert steps == []
        async with app.running_consumer(first):
            async with app.running_consumer(second):
                pass
            assert steps == ["start"]
        async with app.running_consumer(second):
            pass

    assert steps == ["start", "stop", "start", "stop"]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("error", [KeyError("TOKEN"), SystemExit("TOKEN")])
@pytest.mark.usefixtures("recorded")
async def test_a_failed_start_stops_the_worker_and_the_earlier_ones(
    app, steps, caplog, is_async, error
):
    def broken():
        raise error
        yield

    async def broken_async():
        raise error
        yield

    worker_lifespan(broken_async if is_async else broken)
    idle_consumer(app, "jobs")

    with pytest.raises(SettingsError, match=r"lifespan broken\w* failed to start.*TOKEN"):
        async with Lifespan(app)():
            pytest.fail("it has started")

    assert steps == ["start", "stop"]
    assert "raise error" in caplog.text


@pytest.mark.usefixtures("app")
async def test_many_outboxes_do_not_retry_a_failed_start(tmp_path):
    @worker_lifespan
    async def broken():
        raise KeyError("TOKEN")
        yield

    path = tmp_path / "shop.db"
    outboxes = Outboxes(Settings(broker="memory:", outboxes={"acme": f"sqlite:///{path}"}))
    jobs = TenantConsumer("jobs", begin_for=lambda _: sqlite3_transactions(path), broker=None)
    jobs.on("shop.unused")(lambda _message: None)

    async with outboxes:
        with pytest.raises(SettingsError, match="broken failed to start"):
            await outboxes.run_consumer(jobs)
        with pytest.raises(SettingsError, match="broken failed to start"):
            async with outboxes.running_consumer(jobs):
                pytest.fail("it has started")


@pytest.mark.usefixtures("recorded")
async def test_a_failed_stop_is_logged_and_the_others_stop(app, steps, caplog):
    @worker_lifespan
    def broken():
        yield
        raise KeyError("TOKEN")

    async with app, app.running_consumer(idle_consumer(app, "jobs")):
        pass

    assert steps == ["start", "stop"]
    assert "worker lifespan broken failed to stop" in caplog.text


@pytest.mark.usefixtures("recorded")
async def test_a_stop_ends_a_start_that_hangs(app, steps):
    stop = asyncio.Event()

    @worker_lifespan
    async def hanging():
        stop.set()
        await asyncio.Event().wait()
        yield

    async with app:
        await app.run_consumer(idle_consumer(app, "jobs"), stop)

    assert steps == ["start", "stop"]


async def test_one_that_ends_early_replaces_the_process(app, caplog):
    may_fail = asyncio.Event()

    async def refresh():
        await may_fail.wait()
        raise KeyError("TOKEN")

    @worker_lifespan
    async def refreshing():
        async with asyncio.TaskGroup() as group:
            group.create_task(refresh())
            yield

    async with app, app.running_consumer(idle_consumer(app, "jobs")), asyncio.timeout(30):
        may_fail.set()
        while app.health.report().live:
            await asyncio.sleep(0)

    assert "restart this process: worker lifespan refreshing has failed" in caplog.text


async def test_one_that_is_declared_too_late_is_reported(app, caplog):
    def late():
        yield 1

    async with app, app.running_consumer(idle_consumer(app, "jobs")):
        block = worker_lifespan(late)

    assert "worker lifespan late does not run" in caplog.text
    with block() as value:
        assert value == 1


@pytest.mark.parametrize("function", [lambda: None, lambda _app: (yield), asyncio.sleep])
def test_other_functions_are_refused(function):
    with pytest.raises(SettingsError, match="cannot be a worker lifespan"):
        worker_lifespan(function)


DJANGO = """
import os
from django.db import connection
from postroom import worker_lifespan

@worker_lifespan
def pool():
    connection.cursor().execute("select 1")
    print("start", os.environ["REGION"], flush=True)
    yield
    print("stop pool", flush=True)
"""


@pytest.mark.soak
def test_under_django_each_worker_runs_it_and_a_failure_ends_the_command(tmp_path, pytestconfig):
    shutil.copytree(pytestconfig.rootpath / "examples/django_shop", tmp_path, dirs_exist_ok=True)
    with next(tmp_path.glob("*/consumers.py")).open("a") as module:
        module.write(DJANGO)
    shop = Shop(tmp_path)
    with service(shop, "migrate", ["manage.py"]) as migrating:
        assert migrating.process.wait(120) == 0

    with service(shop, "postroom run --workers 1", ["manage.py"]) as failing:
        assert failing.process.wait(120) == 2
    command = "postroom run --workers 2 --listen 127.0.0.1:0"
    with service(shop, command, ["manage.py"], REGION="north") as running:
        running.ready_workers()
        assert running.stop() == 0

    assert "failed to start, so no handlers run: KeyError: 'REGION'" in failing.output
    assert (running.output.count("north"), running.output.count("stop pool")) == (2, 2)


async def test_a_sync_one_has_the_application_context_of_flasks_command(steps):
    @worker_lifespan
    def client():
        steps.append(current_app.name)
        yield

    with Flask("factory").app_context():
        async with lifespans.within_lifespans(asyncio.Event()):
            assert steps == ["factory"]


@pytest.mark.usefixtures("app")
async def test_a_sync_one_keeps_no_transaction_open():
    session = Session(create_engine("sqlite://", poolclass=NullPool))

    @worker_lifespan
    def settings():
        session.execute(text("select 1"))
        yield

    async with lifespans.within_lifespans(asyncio.Event()):
        assert not session.in_transaction()
