"""Handlers that start processes."""

import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import psutil
import pytest

from tests.support.servers import missing

pytestmark = pytest.mark.soak
APPLICATION = """
import gc, multiprocessing, os, subprocess, time
from postroom import Postroom

app = Postroom.from_url(os.environ["DATABASE_URL"], broker=os.environ["BROKER_URL"])
jobs = app.consumer("jobs")
forking = multiprocessing.get_context("fork")

def work():
    gc.collect()  # must not close the parent's connections
    started.set()
    time.sleep(60)  # the parent terminates it; the limit only ends a child that survives

@jobs.on("fork", transaction=False)
def fork(message):
    global started
    started = forking.Event()
    with forking.Pool(1) as pool:
        pool.apply_async(work)
        started.wait()
    codes = []
    for _ in range(5):
        child = forking.Process(target=time.sleep, args=[60])
        child.start()
        child.terminate()  # while it is still starting
        child.join()
        codes.append(child.exitcode)
    child = forking.Process(target=int)
    child.start()
    child.join()
    print(*set(codes), child.exitcode, flush=True)

@jobs.on("orphan", transaction=False)
def orphan(message):
    shell = subprocess.run("sleep 0.1 & echo $!; exit 7", shell=True, capture_output=True)
    try:
        for _ in range(300):
            os.kill(int(shell.stdout), 0)
            time.sleep(0.01)
        print(shell.returncode, "zombie", flush=True)
    except ProcessLookupError:
        print(shell.returncode, "reaped", flush=True)

def prepare(kind):
    with app.begin() as session:
        app.put(session, {}, {}, type=kind, key="a")
"""
POSTROOM = (sys.executable, "-m", "postroom", "--app=jobs:app")
AS_INIT = ("unshare", "--pid", "--fork")


@pytest.fixture
def put(empty_shop, monkeypatch):
    def put_two(kind, database="sqlite:///shop.db", broker="sqlite:///broker.db"):
        monkeypatch.setenv("DATABASE_URL", database)
        monkeypatch.setenv("BROKER_URL", broker)
        monkeypatch.delitem(sys.modules, "jobs", raising=False)  # that of another test
        (empty_shop.path / "jobs.py").write_text(APPLICATION)
        assert empty_shop.cli("--app=jobs:app", "init").code == 0
        assert empty_shop.cli("--app=jobs:app", "topology", "--apply").code == 0
        jobs = sys.modules.pop("jobs")
        jobs.prepare(kind)
        with jobs.app.begin() as session:
            session.get_bind().dispose()

    return put_two


@contextmanager
def started(*command):
    with psutil.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            with suppress(psutil.NoSuchProcess):
                for member in (process, *process.children(recursive=True)):
                    member.kill()


def assert_children_end(loop):
    with started(*POSTROOM, "run", "--until-empty", "--loop", loop) as process:
        assert process.communicate(timeout=20)[0] == "-15 0\n" * 2
        assert process.returncode == 0


def test_a_forked_child_can_be_terminated(put):
    put("fork")
    assert_children_end("asyncio")


def test_a_forked_child_leaves_the_connections_to_servers_usable(put, postgresql, rabbitmq):
    put("fork", postgresql, rabbitmq)
    assert_children_end("auto")


@pytest.mark.parametrize("options", [(), ("--workers", "1")], ids=["alone", "workers"])
def test_as_pid_1_it_reaps_orphans_and_keeps_signals_and_exit_codes(put, options):
    if not shutil.which("unshare") or subprocess.call([*AS_INIT, "true"]):
        missing("unshare with PID namespaces")
    put("orphan")

    with started(*AS_INIT, *POSTROOM, "run", *options) as process:
        assert process.stdout.readline() == "7 reaped\n"
        process.children()[0].send_signal(signal.SIGTERM)
        process.communicate(timeout=20)
        assert process.returncode == 0

    assert subprocess.call([*AS_INIT, *POSTROOM, "run", "--unknown"]) == 2


SLOW_IMPORT = """
import time

print("importing", flush=True)
time.sleep(3600)
"""


@pytest.mark.parametrize("command", ["run", "monitor", "console", "status"])
@pytest.mark.parametrize("module", ["typer", "jobs"], ids=["command line", "application"])
def test_as_pid_1_it_ends_at_a_sigterm_during_imports(empty_shop, module, command):
    if not shutil.which("unshare") or subprocess.call([*AS_INIT, "true"]):
        missing("unshare with PID namespaces")
    (empty_shop.path / f"{module}.py").write_text(SLOW_IMPORT)

    with started(*AS_INIT, *POSTROOM, command) as process:
        assert process.stdout.readline() == "importing\n"
        process.children()[0].send_signal(signal.SIGTERM)
        process.communicate(timeout=20)

        assert process.returncode == 128 + signal.SIGTERM
