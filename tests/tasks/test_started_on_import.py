"""A plain `run` with a time limit keeps nothing in its supervisor that the import has started."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.running_tasks import defer
from tests.support.stopping import application, is_running, on_linux, pids
from tests.support.waiting import until

pytestmark = [on_linux, pytest.mark.soak, pytest.mark.timeout(300)]

HEAD = """
import fcntl, multiprocessing, os, signal, socket, subprocess, threading, time
from postroom import Postroom, RetryPolicy, worker_lifespan

def note(name, value=None):
    with open(name, "a") as file:
        print(value or os.getpid(), file=file)

note("imports")
"""
PLAIN = """
app = Postroom.from_url("sqlite:///shop.db")
task = app.task
"""
FLASK = """
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from postroom.integrations.flask import FlaskPostroom

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{os.getcwd()}/shop.db"
task = FlaskPostroom(SQLAlchemy(app), app).task
"""
DJANGO = "from postroom.integrations.django import task\n"
DJANGO_FILES = {
    "manage.py": "from django.core.management import *\nexecute_from_command_line()\n",
    "settings.py": """
INSTALLED_APPS = ["postroom.integrations.django", "store"]
DATABASES = {"default": {
    "ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db",
    "OPTIONS": {"transaction_mode": "IMMEDIATE"},
}}
""",
    "store/__init__.py": "",
    "store/tasks.py": "import shop",
}
TASKS = """
@worker_lifespan
def lifespan():
    note("workers")
    yield

@task(transaction=False, time_limit="1s", retry=RetryPolicy(max_attempts=1))
def hang(_name: str):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
    child.start()
    note("forked", child.pid)
    threading.Event().wait()
"""
EFFECTS = """
threading.Thread(target=time.sleep, args=(600,), daemon=True).start()
server = socket.socket(socket.AF_UNIX)
server.bind(f"\\0{os.getcwd()}")
lock = open("lock", "w")
fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
"""
PROGRAMS = """
note("programs", subprocess.Popen(["sleep", "600"]).pid)
child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,), daemon=True)
child.start()
note("programs", child.pid)
"""
RUN = "-m postroom --app shop:app run"


@pytest.fixture
async def producer(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with application(f"sqlite:///{tmp_path}/shop.db") as app:
        await app.store.migrate()
        app.hang = app.task(name="hang")(lambda _name: None)
        yield app


def write_django_project():
    Path("store").mkdir()
    for name, content in DJANGO_FILES.items():
        Path(name).write_text(content)


@contextmanager
def running(on_import, command=RUN, framework=PLAIN, wrapper=()):
    Path("shop.py").write_text(f"{HEAD}{framework}{on_import}\n{TASKS}")
    arguments = [*wrapper, sys.executable, *command.split()]
    with subprocess.Popen(arguments, start_new_session=True) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.usefixtures("producer")
@pytest.mark.parametrize(
    ("command", "framework"),
    [
        (RUN, PLAIN),
        ("manage.py postroom run", DJANGO),
        ("-m flask postroom run", FLASK),
        ("-m flask --app shop postroom run", FLASK),
    ],
    ids=["plain", "django", "flask", "flask-app"],
)
async def test_a_crashed_worker_is_replaced_whatever_its_import_starts(
    monkeypatch, command, framework
):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("FLASK_APP", "shop")
    write_django_project()

    with running(EFFECTS, command, framework) as process:
        (worker,) = await until(lambda: pids("workers"))
        os.kill(int(worker), signal.SIGKILL)
        await until(lambda: len(pids("workers")) == 2)
        process.terminate()

        assert process.wait(120) == 0
    assert pids("imports") == [str(process.pid), *pids("workers")]


@pytest.mark.usefixtures("producer")
async def test_only_the_programs_of_the_first_import_are_ended():
    shell = ("sh", "-c", 'sleep 600 & echo $! > proxy; exec "$@"', "sh")

    with running(PROGRAMS, wrapper=shell):
        await until(lambda: pids("workers"))

        assert [is_running(int(pid)) for pid in pids("programs")] == [False, False, True, True]
        assert is_running(int(pids("proxy")[0]))


@pytest.mark.usefixtures("producer")
async def test_the_alarm_of_the_first_import_does_not_end_the_supervisor():
    with running(
        "signal.signal(signal.SIGALRM, lambda *_: None); signal.setitimer(0, 0.05, 0.05)"
    ) as process:
        await until(lambda: pids("workers"))

        assert process.poll() is None


@pytest.mark.usefixtures("producer")
async def test_the_supervisor_keeps_the_log_format_and_the_summary(monkeypatch, capfd):
    monkeypatch.setenv("POSTROOM_LOG__FORMAT", "json")

    with running("", f"{RUN} --json") as process:
        (worker,) = await until(lambda: pids("workers"))
        process.terminate()
        process.wait(120)

    out, err = capfd.readouterr()
    (started,) = (line for line in err.splitlines() if f"(pid {worker}) started" in line)
    assert json.loads(started)["level"] == "info"
    assert (json.loads(out)["consumers"], json.loads(out)["restarts"]) == (["tasks"], 0)


@pytest.mark.usefixtures("producer")
async def test_the_supervisor_forwards_a_signal_that_the_application_handles():
    with running("signal.signal(signal.SIGHUP, lambda *_: note('reloads'))") as process:
        (worker,) = await until(lambda: pids("workers"))
        await until(lambda: process.send_signal(signal.SIGHUP) or pids("reloads"))

    assert set(pids("reloads")) == {worker} != {str(process.pid)}


async def test_a_stuck_worker_is_replaced_although_its_import_holds_a_port_and_a_lock(producer):
    with running(EFFECTS):
        defer(producer, producer.hang, "a")
        await until(lambda: len(pids("workers")) == 2, within=120)

        assert not is_running(int(pids("forked")[0]))
