"""The programs that a stopped handler has started outside the threads that Postroom tracks."""

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from asgiref.sync import async_to_sync
from fastapi.concurrency import run_in_threadpool

from postroom._internal.logs import warn_once
from postroom.consumer.attempts import stopping
from postroom.operations import Operations
from tests.support.running_tasks import defer, drained
from tests.support.stopping import application, is_running, on_linux, working
from tests.support.tasks import async_application
from tests.support.waiting import until

pytestmark = [on_linux, pytest.mark.soak]

SLEEP = ["/bin/sleep", "600"]


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    monkeypatch.setattr(stopping, "request_replacement", lambda *_, **__: None)
    return application(f"sqlite:///{tmp_path}/shop.db")


class Programs(list):
    """The programs that a test has started."""

    def start(self):
        self.append(subprocess.Popen(SLEEP))
        return self[-1]

    async def wait_for_end(self, index=0):
        await until(lambda: self[index:] and not is_running(self[index].pid), within=20)


@pytest.fixture
def programs():
    started = Programs()
    yield started
    for program in started:
        program.kill()
        program.wait()


async def polling(programs):
    program = programs.start()
    await until(program.poll)


async def in_list(programs):
    started = [programs.start()]
    await until(lambda: all(program.poll() for program in started))


async def in_subtask(programs):
    await asyncio.gather(polling(programs))


async def waiting_in_thread(programs):
    await asyncio.to_thread(programs.start().wait)


async def from_threadpool(programs):
    program = await run_in_threadpool(programs.start)
    await until(program.poll)


@pytest.mark.parametrize("transaction", [False, True], ids=["call", "transaction"])
@pytest.mark.parametrize("use", [polling, in_list, in_subtask, waiting_in_thread, from_threadpool])
async def test_a_time_limit_kills_the_program_of_a_coroutine(
    tmp_path, app, programs, use, transaction
):
    worker = async_application(f"sqlite:///{tmp_path}/shop.db")

    @worker.task(transaction=transaction, time_limit=1)
    async def convert(_name: str):
        await use(programs)

    async with working(worker), app:
        defer(app, app.task(name="convert")(lambda _name: None), "a")

        await programs.wait_for_end()


@pytest.mark.parametrize("transaction", [False, True], ids=["call", "transaction"])
@pytest.mark.parametrize("stop", ["time limit", "cancellation"])
@pytest.mark.parametrize("start", ["popen", "asyncio"])
async def test_the_key_waits_for_the_end_of_the_program(
    tmp_path, app, programs, monkeypatch, start, stop, transaction
):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 1)
    worker = async_application(f"sqlite:///{tmp_path}/shop.db")
    started, was_running = [], []

    @worker.task(transaction=transaction, time_limit=1 if stop == "time limit" else None)
    async def convert(_name: str):
        if start == "popen":
            program = programs.start()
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

    assert was_running == [False]


async def test_a_cancellation_kills_the_program_of_a_coroutine(app, programs):
    @app.task(transaction=False)
    async def convert(_name: str):
        await polling(programs)

    async with working(app):
        message_id = defer(app, convert, "a")
        await until(lambda: programs)
        await Operations(app).cancel(message_id, actor="ann")

        await programs.wait_for_end()


@pytest.mark.parametrize("sharing", ["earlier call", "attribute", "global"])
async def test_a_time_limit_spares_a_shared_program(app, programs, monkeypatch, caplog, sharing):
    warn_once.cache_clear()

    @app.task(transaction=False)
    async def launch(_name: str):
        if sharing == "earlier call":
            programs.start()

    @app.task(transaction=False, time_limit=1)
    async def convert(_name: str):
        if sharing != "earlier call":
            programs.start()
        shared = None if sharing == "attribute" else programs[0]
        if sharing == "global":
            monkeypatch.setattr(sys.modules[__name__], "SHARED", shared, raising=False)
        await polling(programs)

    async with working(app):
        defer(app, launch, "a", key="k")
        defer(app, convert, "b", key="k")

        await programs.wait_for_end(1)
        await drained(app)

    assert programs[0].poll() is None
    assert caplog.text.count("a global variable holds it") == (sharing == "global")


def in_pool(function):
    with ThreadPoolExecutor(1) as pool:
        for _ in range(3):
            pool.submit(function)


def in_pool_after_interruption(function):
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(function)
        while not done.done():
            time.sleep(0.01)


def in_own_loop(function):
    asyncio.run(asyncio.to_thread(function))


def in_async_to_sync(function):
    async def call():
        function()

    async_to_sync(call)()


@pytest.mark.parametrize(
    "run", [in_pool, in_pool_after_interruption, in_own_loop, in_async_to_sync]
)
async def test_a_time_limit_kills_the_program_of_a_handlers_own_thread(app, programs, run):
    steps = []

    def run_program():
        try:
            programs.start().wait()
            steps.append("continued")
        finally:
            steps.append("ended")

    @app.task(transaction=False, time_limit=1)
    def convert(_name: str):
        run(run_program)

    async with working(app):
        defer(app, convert, "a")
        await until(lambda: "ended" in steps)
        await drained(app)

    assert steps == ["ended"]
    (program,) = programs
    assert not is_running(program.pid)


async def test_a_time_limit_spares_the_programs_of_a_shared_pool(app, programs):
    has_ended = threading.Event()

    @app.task(transaction=False, time_limit=1)
    def convert(_name: str):
        shared = pool
        try:
            while shared:
                time.sleep(0.01)
        finally:
            has_ended.set()

    with ThreadPoolExecutor(1) as pool:
        async with working(app):
            defer(app, convert, "a")
            pool.submit(programs.start)
            await until(has_ended.is_set)
            await drained(app)

    assert programs[0].poll() is None
