"""Calls that hang or block the event loop, in real workers."""

import asyncio
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from postroom import Query, State
from postroom.drivers import open_store
from tests.support.stopping import COMMAND, is_running, pids
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

pytestmark = pytest.mark.soak

PROGRAM = """
import asyncio, os, re, subprocess, sys, time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from asgiref.sync import async_to_sync
from postroom import Backoff, Postroom, RetryPolicy, worker_lifespan

app = Postroom.from_url({url!r})
twice = RetryPolicy(max_attempts=2, backoff=Backoff(maximum=1))
app.consumer("tasks", broker=None, lease="3s", retry=twice)

def note(name):
    with open(name, "a") as file:
        print(os.getpid(), file=file)

@app.task(transaction=False, time_limit="2s")
def hang():
    note("hang")
    time.sleep(600)

@hang.on_failure
def hang_failed(error):
    note("hook")

@app.task(transaction=False)
def neighbour():
    note("neighbour")
    time.sleep(25)  # longer than `grace`
    note("neighbour-done")

@app.task(transaction=False, time_limit="2s")
async def spin():
    note("spin")
    time.sleep(600)

@app.task(transaction=False, time_limit="2s")
def match():
    note("match")
    re.match("(a+)+$", "a" * 99 + "b")

def convert():
    note("convert")
    subprocess.run(["sh", "-c", "echo $$ >> child; exec sleep 600"])
    note("converted")

@app.task(transaction=False, time_limit="2s")
async def offload():
    await asyncio.to_thread(convert)

@app.task(transaction=False)
async def export():
    await asyncio.gather(asyncio.to_thread(time.sleep, 600), asyncio.to_thread(convert))

@app.task(transaction=False, time_limit="2s")
def swallow(context):
    child = subprocess.Popen(["sh", "-c", "echo $$ >> child; exec sleep 600"])
    with suppress(Exception):
        while child.poll() is None:
            context.raise_if_cancelled()
            time.sleep(0.05)

@app.task(transaction=False, time_limit="2s", retry=RetryPolicy(max_attempts=1))
def fan_out():
    with ThreadPoolExecutor(1) as pool:
        for _ in range(200):
            pool.submit(lambda: note("item") or time.sleep(1))

async def items():
    for _ in range(200):
        note("item")
        await asyncio.sleep(1)

@app.task(transaction=False, time_limit="2s", retry=RetryPolicy(max_attempts=1))
def bridge():
    async_to_sync(items)()

pools = []

@worker_lifespan
def processes():
    with ProcessPoolExecutor(1) as pool:
        if "WARM_POOL" in os.environ:
            pool.submit(int).result()
        pools.append(pool)
        yield

@app.task(transaction=False, time_limit="2s", retry=RetryPolicy(max_attempts=1))
def compute():
    pools[0].submit(time.sleep, 600).result()

@app.task(transaction=False)
def chain(context, left: int = 30):
    note("chain")
    time.sleep(0.3)
    if left > 1:
        chain.defer(context, left - 1)

@app.task(transaction=False)
async def mail():
    note("mail")
    time.sleep(9)
    await asyncio.sleep(0.1)

if __name__ == "__main__":
    with app.begin() as session:
        for name in sys.argv[1:]:
            globals()[name].defer(session)
"""


def prepare(store_url, *tasks):
    Path("shop.py").write_text(PROGRAM.format(url=engine_url(store_url)))
    Path("postroom.toml").write_text('grace = "10s"\n')
    subprocess.run([*COMMAND, "init"], check=True)
    subprocess.run([sys.executable, "shop.py", *tasks], check=True)


@contextmanager
def workers(store_url, count, *tasks):
    prepare(store_url, *tasks)
    with subprocess.Popen([*COMMAND, "run", "--workers", str(count)]) as supervisor:
        try:
            yield
        finally:
            supervisor.terminate()


async def finished_rows(store_url):
    """Wait until only dead letters are left, and return them."""
    store = open_store(store_url)
    await store.open()
    try:
        async with asyncio.timeout(240):
            while True:
                rows = await store.find(Query(), limit=10)
                if all(row.state is State.DEAD for row in rows):
                    return rows
                await asyncio.sleep(0.2)
    finally:
        await store.close()


async def test_a_time_limit_ends_a_thread_and_spares_its_neighbour(store_url):
    with workers(store_url, 1, "hang", "neighbour"):
        await until(lambda: pids("hook"), within=120)
        (dead,) = await finished_rows(store_url)

    assert (dead.attempts, len(set(pids("hang")))) == (2, 2)
    assert "exceeded its time limit of 2 s" in dead.error
    assert pids("neighbour") == pids("neighbour-done") == pids("hang")[:1]


async def test_a_time_limit_ends_a_coroutines_thread_and_its_child(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    store_url = f"sqlite:///{tmp_path}/shop.db"
    with workers(store_url, 1, "offload"):
        (dead,) = await finished_rows(store_url)
        children = [int(pid) for pid in pids("child")]
        await until(lambda: not any(map(is_running, children)), within=10)

    assert (dead.attempts, len(set(pids("convert"))), len(children)) == (2, 2, 2)
    assert pids("converted") == []


def test_a_hung_call_does_not_end_a_run_until_empty_early(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    prepare(f"sqlite:///{tmp_path}/shop.db", "hang", "chain")

    result = subprocess.run([*COMMAND, "run", "--until-empty"], check=False, timeout=120)

    assert (result.returncode, len(pids("chain"))) == (75, 30)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("task", ["spin", "match"])
async def test_a_time_limit_ends_a_process_that_stands_still(tmp_path, monkeypatch, capfd, task):
    monkeypatch.chdir(tmp_path)
    store_url = f"sqlite:///{tmp_path}/shop.db"
    with workers(store_url, 1, task):
        (dead,) = await finished_rows(store_url)

    assert f"in {task}" in "".join(capfd.readouterr())
    assert len(set(pids(task))) == 3
    assert "started 3 times" in dead.error


@pytest.mark.timeout(400)
async def test_a_call_that_blocks_each_worker_beyond_its_lease_is_not_repeated_for_ever(store_url):
    with workers(store_url, 2, "mail"):
        rows = await finished_rows(store_url)

    assert len(pids("mail")) <= 3
    assert all("blocked the event loop" in row.error for row in rows)


def child_has_ended():
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(int(pids("child")[0])).status() == psutil.STATUS_ZOMBIE
    return True


@pytest.fixture
def sqlite_url(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return f"sqlite:///{tmp_path}/shop.db"


async def test_grace_ends_a_coroutines_threads_and_their_subprocesses(sqlite_url):
    await asyncio.to_thread(prepare, sqlite_url, "export")
    worker = await asyncio.create_subprocess_exec(*COMMAND, "run")
    try:
        await until(lambda: pids("child"))
        worker.terminate()

        assert await asyncio.wait_for(worker.wait(), 60) == 0
    finally:
        with suppress(ProcessLookupError):
            worker.kill()
    assert child_has_ended()
    assert not pids("converted")


async def test_a_caught_time_limit_fails_the_attempt_and_kills_its_subprocess(sqlite_url):
    with workers(sqlite_url, 1, "swallow"):
        (dead,) = await finished_rows(sqlite_url)
        await until(child_has_ended)

    assert "exceeded its time limit" in dead.error


def test_a_hung_job_in_a_lifespans_pool_does_not_prevent_the_exit(sqlite_url, monkeypatch):
    monkeypatch.setenv("WARM_POOL", "1")
    prepare(sqlite_url, "compute")

    assert subprocess.run([*COMMAND, "consume"], check=False, timeout=120).returncode == 75


@pytest.mark.parametrize("task", ["fan_out", "bridge"])
async def test_the_work_in_a_calls_own_pool_ends_with_the_process(sqlite_url, task):
    with workers(sqlite_url, 1, task):
        await finished_rows(sqlite_url)
        await until(lambda: not is_running(int(pids("item")[0])))

    assert 0 < len(pids("item")) < 200


async def test_a_job_that_ends_when_empty_resumes_the_call_of_a_killed_worker(sqlite_url, capfd):
    await asyncio.to_thread(prepare, sqlite_url, "chain")
    with closing(sqlite3.connect("shop.db")) as database, database:
        database.execute(
            "update postroom_outbox set state = 'waiting', blocks = 1, due_at = 1, "
            "error = 'it is running', wait_reason = 'running', wait_detail = 'a killed worker'"
        )

    await asyncio.to_thread(subprocess.run, [*COMMAND, "run", "--until-empty"], check=True)

    assert len(pids("chain")) == 30
    assert "runs again, because a killed worker" in capfd.readouterr().err


async def test_other_tasks_pass_the_backlog_of_one_that_always_hangs(store_url):
    with workers(store_url, 1, *["hang"] * 200, "chain"):
        await until(lambda: pids("chain"), within=120)

    assert len(pids("hang")) <= 40
