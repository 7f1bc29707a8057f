"""What ends with a handler that is stopped, and what does not, in a consumer of another program."""

import asyncio
import multiprocessing
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest
from asgiref.sync import sync_to_async
from fastapi.concurrency import run_in_threadpool

from postroom import Backoff, RetryPolicy, State
from postroom.consumer.attempts import calls, stopping
from postroom.process import replacement
from postroom.process.handler_work import work_of
from tests.support.running_tasks import defer, drained, rows
from tests.support.stopping import application, on_linux, working
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _interrupt_soon(monkeypatch):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)


@pytest.fixture
def app(tmp_path):
    return application(f"sqlite:///{tmp_path}/shop.db")


@pytest.fixture
def checks(monkeypatch):
    """Has an item for each check of the time limits."""
    made = []
    check = stopping.HandlerStopper._check
    monkeypatch.setattr(
        stopping.HandlerStopper, "_check", lambda *arguments: made.append(check(*arguments))
    )
    return made


def wait_for_cancellation(context):
    while True:
        context.raise_if_cancelled()
        time.sleep(0.01)


async def test_a_call_that_catches_its_timeout_has_failed(app):
    @app.task(transaction=False, timeout=0.05)
    def mail(context, _name: str):
        with suppress(Exception):
            wait_for_cancellation(context)

    async with working(app):
        defer(app, mail, "a")
        await drained(app)
        (dead,) = await rows(app, State.DEAD)

    assert "exceeded its timeout" in dead.error


@pytest.mark.soak
async def test_a_stalled_record_does_not_count_towards_the_time_limit(app, monkeypatch, checks):
    record = calls.Calls._record_together

    async def stalled(original, *arguments):
        await until(lambda: len(checks) > 8)
        return await original(*arguments)

    try_record = calls.Calls._try_record
    monkeypatch.setattr(calls.Calls, "_record_together", lambda *args: stalled(record, *args))
    monkeypatch.setattr(calls.Calls, "_try_record", lambda *args: stalled(try_record, *args))

    @app.task(transaction=False, time_limit=2)
    def mail(_name: str):
        checks.clear()

    async with working(app):
        defer(app, mail, "a")
        await drained(app)

    assert replacement.replacement_reason() is None


@pytest.mark.parametrize(
    "offload",
    [
        asyncio.to_thread,
        run_in_threadpool,
        lambda *arguments: asyncio.get_running_loop().run_in_executor(None, *arguments),
        lambda function, name: sync_to_async(function)(name),
    ],
    ids=["to_thread", "anyio", "run_in_executor", "sync_to_async"],
)
async def test_a_key_waits_for_a_thread_that_instrumentation_has_wrapped(app, monkeypatch, offload):
    submit, threads_of = ThreadPoolExecutor.submit, calls.threads_of
    effects, looks = [], []
    has_started, release = threading.Event(), threading.Event()

    def instrumented(executor, function, *arguments):
        return submit(executor, lambda: function(*arguments))

    monkeypatch.setattr(ThreadPoolExecutor, "submit", instrumented)
    monkeypatch.setattr(calls, "threads_of", lambda scope: looks.append(1) or threads_of(scope))

    def slow(name):
        has_started.set()
        release.wait(60)
        effects.append(name)

    @app.task(transaction=False, retry=RetryPolicy(backoff=Backoff(initial=0.01)))
    async def send(name: str):
        if not has_started.is_set():
            sending = asyncio.ensure_future(offload(slow, name))
            await until(has_started.is_set)
            sending.cancel()
            raise TimeoutError
        effects.append(name)

    async with working(app):
        defer(app, send, "1", key="k")
        defer(app, send, "2", key="k")
        await until(lambda: len(looks) > 2 or "2" in effects)
        release.set()
        await until(lambda: len(effects) == 3)

    assert effects == ["1", "1", "2"]


async def test_a_handler_uses_the_default_executor_of_its_host(app):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2, "host"))
    threads = []

    @app.task(transaction=False)
    async def look(_name: str):
        threads.append(await asyncio.to_thread(threading.current_thread))

    async with working(app):
        defer(app, look, "a")
        await drained(app)

    assert threads[0].name.startswith("host")


@on_linux
@pytest.mark.parametrize("kind", ["call", "transaction", "to_thread"])
async def test_a_time_limit_kills_only_the_programs_of_its_attempt(app, monkeypatch, kind):
    monkeypatch.setattr(stopping, "request_replacement", lambda *_, **__: None)
    programs = SimpleNamespace()

    def start(name: str):
        setattr(programs, name, subprocess.Popen(["/bin/sleep", "600"]))

    def convert(context, name: str):
        start(name)
        wait_for_cancellation(context)

    async def offload(name: str):
        await asyncio.to_thread(start, name)
        await asyncio.Event().wait()

    transaction = kind == "transaction"
    launch = app.task(transaction=transaction)(start)
    declare = app.task(transaction=transaction, time_limit=1)
    limited = declare(offload if kind == "to_thread" else convert)
    try:
        async with working(app):
            defer(app, launch, "daemon", key="k")
            defer(app, limited, "own", key="k")
            await drained(app)
            await until(programs.own.poll, within=20)

        assert (programs.own.poll(), programs.daemon.poll()) == (-signal.SIGKILL, None)
    finally:
        for program in vars(programs).values():
            program.kill()
            program.wait()


@on_linux
@pytest.mark.soak
async def test_a_call_that_succeeds_after_its_limit_keeps_its_program(app, monkeypatch):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 3)
    programs = {}

    @app.task(transaction=False, time_limit=0.5)
    def launch(context, name: str):
        programs[name] = subprocess.Popen(["/bin/sleep", "600"])
        while not work_of(context._scope.await_check).must_stop:
            time.sleep(0.01)
        if name == "failed":
            context.raise_if_cancelled()

    try:
        async with working(app):
            defer(app, launch, "succeeded", key="k")
            defer(app, launch, "failed", key="k")
            await drained(app)
            await until(programs["failed"].poll, within=20)

        assert programs["succeeded"].poll() is None
    finally:
        for program in programs.values():
            program.kill()
            program.wait()


@on_linux
async def test_a_time_limit_kills_the_program_of_a_shell_that_the_handler_has_killed(
    app, monkeypatch
):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 2)  # the handler must end first
    shells = []

    @app.task(transaction=False, time_limit=1)
    async def convert(_name: str):
        shell = await asyncio.create_subprocess_shell("sleep 40; true", stdout=subprocess.PIPE)
        shells.append(shell)
        try:
            await shell.wait()
        finally:
            shell.kill()

    async with working(app):
        defer(app, convert, "a")
        await drained(app)

        # The pipe stays open for as long as the shell's child lives.
        assert await asyncio.wait_for(shells[0].stdout.read(), 20) == b""


@on_linux
@pytest.mark.soak
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
async def test_a_time_limit_spares_a_pool_that_its_attempt_has_used_first(app, method):
    pids = []
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:

        @app.task(transaction=False, time_limit=10)  # a fork server starts slowly
        def compute(_name: str):
            pids.append(pool.submit(os.getpid))
            while True:
                time.sleep(0.01)

        async with working(app):
            defer(app, compute, "a")
            await until(replacement.replacement_reason)

        assert pool.submit(os.getpid).result() == pids[0].result()
