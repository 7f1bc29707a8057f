"""The programs that a stopped handler has started outside the threads that Postroom tracks."""

import asyncio
import os
import signal
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from fastapi.concurrency import run_in_threadpool

from postroom._internal.logs import warn_once
from postroom.consumer.attempts import stopping
from postroom.operations import Operations
from postroom.process import replacement
from tests.support.running_tasks import defer, drained
from tests.support.stopping import COMMAND, application, is_running, on_linux, pids, working
from tests.support.tasks import async_application
from tests.support.waiting import until

pytestmark = [on_linux, pytest.mark.soak, pytest.mark.timeout(300)]

SLEEP = ["/bin/sleep", "600"]
WORKER = """
import asyncio, os, psutil, subprocess, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from asgiref.sync import async_to_sync
from postroom import Postroom, RetryPolicy, worker_lifespan

app = Postroom.from_url("sqlite+aiosqlite:///shop.db")
once = RetryPolicy(max_attempts=1)
app.consumer("tasks", broker=None, concurrency=4, retry=once, on_dead="continue")
limited = app.task(transaction=False, time_limit="2s")

def note(name, value=None):
    with open(name, "a") as file:
        print(os.getpid() if value is None else value, file=file)

def start(name="programs"):
    program = subprocess.Popen(["/bin/sleep", "600"])
    note(name, program.pid)
    return program

def run_program():
    start().wait()
    note("continued")

@worker_lifespan
def lifespan():
    note("workers")
    shared = start("shared")
    time.sleep(0.05)  # the start of a process is known to a hundredth of a second
    yield
    note("shared-was-running", shared.poll() is None)
    shared.kill()

async def polling(_name: str):
    program = start()
    while program.poll() is None:
        await asyncio.sleep(0.05)
    note("continued")

limited(polling)
app.task(name="in_transaction", time_limit="2s")(polling)
app.task(name="unlimited", transaction=False)(polling)

@limited
async def waiting_in_thread(_name: str):
    program = start()
    await asyncio.to_thread(lambda: (program.wait(), note("continued")))

def in_pool(_name: str):
    with ThreadPoolExecutor(1) as pool:
        for _ in range(3):
            pool.submit(run_program)

limited(in_pool)
app.task(name="unlimited_pool", transaction=False)(in_pool)

@limited
def in_own_loop(_name: str):
    asyncio.run(asyncio.to_thread(run_program))

@limited
def in_async_to_sync(_name: str):
    async def call():
        run_program()

    async_to_sync(call)()

@app.task(transaction=False)
async def neighbour(_name: str):
    program = start("neighbours")
    while not Path("release").exists():
        await asyncio.sleep(0.05)
    note("neighbours-was-running", program.poll() is None)
    program.kill()
    program.wait()

@app.task(transaction=False)
async def busy(context, _name: str):
    await asyncio.sleep(0.5)
    await busy.defer(context, "again")

@app.task(transaction=False)
async def publish(_name: str):
    note("was-running", any(map(is_running, Path("programs").read_text().split())))

def is_running(pid):
    try:
        return psutil.Process(int(pid)).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
"""


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return application(f"sqlite:///{tmp_path}/shop.db", on_dead="continue")


@pytest.fixture
async def send(app):
    """Defers a task of `WORKER` by its name."""
    async with app:
        await app.store.migrate()
        yield lambda name, key: defer(app, app.task(name=name)(lambda _name: None), "a", key=key)


@contextmanager
def running(*options):
    Path("shop.py").write_text(WORKER)
    with subprocess.Popen([*COMMAND, *options], start_new_session=True) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize(
    "task",
    [
        *("polling", "in_transaction", "waiting_in_thread"),
        *("in_pool", "in_own_loop", "in_async_to_sync"),
    ],
)
async def test_a_worker_kills_the_program_before_the_key_continues(send, task):
    send(task, "video")
    send("publish", "video")

    with running("run"):
        await until(lambda: pids("was-running") and len(pids("workers")) == 2, within=120)
        await until(lambda: not is_running(int(pids("workers")[0])), within=120)

        assert pids("was-running") == ["False"]
        assert not any(is_running(int(pid)) for pid in pids("programs"))
        assert (pids("continued"), pids("shared-was-running")) == ([], ["True"])


async def test_the_program_outlasts_the_handlers_that_may_own_it(app, send):
    message_id = send("unlimited", "video")
    send("publish", "video")

    with running("run"):
        await until(lambda: pids("programs"))
        send("neighbour", "other")
        await until(lambda: pids("neighbours"))
        await Operations(app).cancel(message_id, actor="ann")
        await until(lambda: len(pids("workers")) == 2)
        assert pids("was-running") == []
        await asyncio.to_thread(Path("release").touch)

        assert await until(lambda: pids("was-running")) == ["False"]
        assert pids("neighbours-was-running") == ["True"]


@pytest.mark.parametrize("command", ["consume", "run --until-empty"])
async def test_a_worker_without_a_supervisor_kills_the_program_and_exits(send, command):
    send("polling", "video")

    with running(*command.split()) as process:
        assert await until(process.poll, within=120) == 75

        assert not is_running(int(pids("programs")[0]))


async def test_a_busy_worker_without_a_supervisor_stops_taking_work_to_kill_the_program(send):
    send("busy", "other")
    send("polling", "video")

    with running("consume") as process:
        assert await until(process.poll, within=120) == 75

        assert not is_running(int(pids("programs")[0]))


async def test_the_end_of_grace_kills_the_program(send, monkeypatch):
    monkeypatch.setenv("POSTROOM_GRACE", "100ms")
    send("neighbour", "other")
    send("polling", "video")

    with running("run") as process:
        await until(lambda: len(pids("workers")) == 2, within=120)
        process.terminate()
        await until(lambda: process.poll() is not None)

        assert not is_running(int(pids("programs")[0]))


async def test_a_shutdown_kills_the_programs_of_a_handlers_own_pool(send, monkeypatch):
    monkeypatch.setenv("POSTROOM_GRACE", "100ms")
    send("unlimited_pool", "video")

    with running("consume") as process:
        await until(lambda: pids("programs"))
        process.terminate()
        await until(lambda: process.poll() is not None)

        assert not any(is_running(int(pid)) for pid in pids("programs"))
        assert pids("continued") == []


# A consumer inside another program, such as a web server


@pytest.fixture
def programs():
    started = []
    yield started
    for program in started:
        program.kill()
        program.wait()


@pytest.mark.parametrize("transaction", [False, True], ids=["call", "transaction"])
@pytest.mark.parametrize("stop", ["time limit", "cancellation"])
@pytest.mark.parametrize("start", ["anyio", "asyncio"])
async def test_a_tracked_program_is_killed_before_the_key_continues(
    tmp_path, app, programs, start, stop, transaction
):
    worker = async_application(f"sqlite:///{tmp_path}/shop.db", on_dead="continue")
    started, was_running = [], []

    @worker.task(transaction=transaction, time_limit=1 if stop == "time limit" else None)
    async def convert(_name: str):
        if start == "anyio":
            programs.append(program := await run_in_threadpool(subprocess.Popen, SLEEP))
        else:
            program = await asyncio.create_subprocess_exec(*SLEEP)
        started.append(program)
        await asyncio.Event().wait()

    @worker.task(transaction=False)
    async def publish(_name: str):
        was_running.append(is_running(started[0].pid))

    async with working(worker), app:
        message_id = defer(app, app.task(name="convert")(lambda _name: None), "a", key="video")
        defer(app, app.task(name="publish")(lambda _name: None), "b", key="video")
        await until(lambda: started)
        if stop == "cancellation":
            await Operations(app).cancel(message_id, actor="ann")
        await until(lambda: was_running)
        if start == "asyncio":
            await started[0].wait()

    assert (was_running, replacement.replacement_reason()) == ([False], None)


@pytest.mark.parametrize("end", ["program", "patience"])
async def test_the_key_waits_for_a_program_that_may_be_the_hosts(
    app, programs, monkeypatch, caplog, end
):
    warn_once.cache_clear()
    was_running = []

    @app.task(transaction=False, time_limit=1)
    async def convert(_name: str):
        programs.append(subprocess.Popen(SLEEP))  # noqa: ASYNC220 - it is the case under test
        await asyncio.Event().wait()

    @app.task(transaction=False)
    def publish(_name: str):
        was_running.append(programs[0].poll() is None)

    async with working(app):
        defer(app, convert, "a", key="video")
        defer(app, publish, "b", key="video")
        await until(lambda: "has no known owner" in caplog.text)
        assert (was_running, programs[0].poll()) == ([], None)
        if end == "program":
            programs[0].kill()
        else:
            monkeypatch.setattr(stopping, "_UNTRACKED_WAIT", 0)
        await drained(app)

    must_restart = "may have left the process" in (replacement.replacement_reason() or "")
    assert was_running == [must_restart] == [end == "patience"]


@pytest.mark.parametrize("start", ["thread", "asyncio"])
async def test_the_program_of_another_handler_delays_no_key(tmp_path, programs, start):
    app = application(f"sqlite:///{tmp_path}/shop.db", concurrency=2)
    started, has_begun = [], asyncio.Event()

    @app.task(transaction=False)
    async def hang(_name: str):
        has_begun.set()
        await asyncio.Event().wait()

    @app.task(transaction=False)
    async def launch(_name: str):
        if start == "thread":
            programs.append(program := await asyncio.to_thread(subprocess.Popen, SLEEP))
        else:
            program = await asyncio.create_subprocess_exec(*SLEEP)
        started.append(program)

    async with working(app):
        message_id = defer(app, hang, "a", key="first")
        await has_begun.wait()
        defer(app, launch, "b", key="second")
        await until(lambda: started)
        await Operations(app).cancel(message_id, actor="ann")
        await drained(app)

    assert is_running(started[0].pid)
    assert replacement.replacement_reason() is None
    if start == "asyncio":
        started[0].kill()
        await started[0].wait()
