"""Replacing a worker process: on request, and at its limits."""

import asyncio
import json
import os
import re
from datetime import timedelta

import psutil
import pytest

from postroom import Message, Postroom, Settings, events
from postroom.cli import worker_limits
from postroom.cli.worker_limits import WorkerLimits
from postroom.cli.worker_process import Parent
from postroom.events.observers import Observers
from postroom.outboxes import Outboxes
from postroom.process import replacement
from postroom.process.replacement import effective_grace, replaceable, request_replacement
from tests.cli.service import service

APPLICATION = """
import asyncio, atexit, os, threading, time
from pathlib import Path

from postroom import Postroom
from postroom.process import replacement

replacement._EXIT_TIMEOUT = 0.5
replacement.SHUTDOWN = float(os.environ.get("SHUTDOWN", 20))
app = Postroom.from_url("sqlite:///shop.db")
jobs = app.consumer("jobs", broker=None)
kept = []

def note(name):
    with open(name, "a") as file:
        print(os.getpid(), file=file)

def is_first(name):
    is_new = not Path(name).exists()
    note(name)
    return is_new

@jobs.on("hang", transaction=False)
def hang(message):
    if is_first("hang"):
        forever = threading.Event()
        threading.Thread(target=forever.wait, daemon=False).start()
        atexit.register(forever.wait)
        assert replacement.request_replacement("it hangs")
        forever.wait()

@jobs.on("request", transaction=False)
def request(message):
    replacement.request_replacement("it was asked to")

@jobs.on("slow", transaction=False)
def slow(message):
    note("slow")
    while not Path("release").exists():
        time.sleep(0.01)
    note("slow-done")

@jobs.on("quick", transaction=False)
def quick(message):
    note("quick")

@jobs.on("grow", transaction=False)
def grow(message):
    kept.append(b"x" * 300_000_000)
    note("grow")

if __name__ == "__main__":
    async def main():
        async with app:
            await app.serve()
    asyncio.run(main())
"""
BLOCKING = """
import asyncio, time
from pathlib import Path
from jobs import app, replacement

def block():
    if not Path("blocked").exists():
        Path("blocked").touch()
        replacement.request_replacement("it blocks the loop")
        time.sleep(600)

from postroom.cli.commands import workers
run_together = workers.run_together
async def blocked(*arguments):
    block()
    await run_together(*arguments)
workers.run_together = blocked
"""
SETTINGS = """
store = "sqlite:///shop.db"
broker = "sqlite:///broker.db"
[relay]
poll = "50ms"
[[routes]]
name = "default"
consumers = ["jobs"]
"""
RUN = "--app jobs:app run --listen 127.0.0.1:0"


@pytest.fixture
def jobs(empty_shop):
    (empty_shop.path / "postroom.toml").write_text(SETTINGS)
    (empty_shop.path / "jobs.py").write_text(APPLICATION)
    assert empty_shop.cli("init").code == 0
    return empty_shop


def put(shop, *types):
    shop.put(*(Message(type=name, payload=b"", key=name) for name in types))


def pids(shop, name):
    path = shop.path / name
    return [int(pid) for pid in path.read_text().split()] if path.exists() else []


@pytest.fixture
def exits(monkeypatch):
    """The delays of the forced exits, which are not made."""
    delays = []
    monkeypatch.setattr(replacement, "_exit_after", delays.append)
    return delays


@pytest.mark.parametrize("many", [False, True])
async def test_an_embedded_process_keeps_running_and_is_not_live(exits, many):
    settings = Settings(store="memory:", broker="memory:")
    async with (Outboxes if many else Postroom)(settings) as app, app.running_relay():
        assert app.health.report().live

        assert not await asyncio.to_thread(request_replacement, "it hangs")

        report = app.health.report()
    assert (report.live, report.stopping, exits) == (False, False, [])
    assert report.warnings == ("this process must be replaced: it hangs",)


async def test_a_request_from_a_thread_stops_the_work_and_then_exits(exits):
    stop, announced, stopping = asyncio.Event(), [], []

    async def work():
        with replaceable(stop, lambda: stopping.append(True), None, announced.append):
            assert await asyncio.to_thread(request_replacement, "it hangs")
            assert request_replacement("another hangs")
            await stop.wait()
            assert effective_grace(None) == timedelta(seconds=30)

    with pytest.raises(SystemExit, match="75"):
        await work()

    assert (announced, stopping, exits) == ([50], [True], [50, 5])


@pytest.mark.parametrize(
    "hurry", [replacement.note_stop_signal, lambda: request_replacement("it hangs")]
)
@pytest.mark.usefixtures("exits")
async def test_grace_applies_to_a_request_that_is_not_urgent_only_after_another_cause(hurry):
    grace, seen = timedelta(seconds=3), []

    def work():
        with replaceable(asyncio.Event(), int, grace):
            request_replacement("a limit", urgent=False)
            seen.append(effective_grace(grace))
            hurry()
            seen.append(effective_grace(grace))

    with pytest.raises(SystemExit):
        work()

    assert seen == [None, grace]


async def test_a_limit_does_not_change_the_exit_of_a_requested_stop(exits):
    with replaceable(asyncio.Event(), int, None):
        replacement.note_stop_signal()

        request_replacement("a limit", urgent=False)

    assert exits == []


@pytest.mark.soak
@pytest.mark.parametrize(
    ("program", "command"),
    [
        (("-m", "postroom"), "--app jobs:app run"),
        (("-m", "postroom"), "--app jobs:app run --until-empty"),
        (("-m", "postroom"), "--app jobs:app consume"),
        (("jobs.py",), ""),
    ],
)
def test_a_process_exits_although_its_threads_hang(jobs, program, command):
    put(jobs, "hang")

    with service(jobs, command, program, POSTROOM_GRACE="100ms") as running:
        assert running.process.wait(60) == 75, running.output

    assert "replacing this process: it hangs" in running.output


@pytest.mark.soak
def test_one_process_is_not_live_while_its_other_handlers_finish(jobs):
    put(jobs, "slow")
    with service(jobs, RUN) as running:
        running.until(lambda: pids(jobs, "slow"))
        assert running.get("/live")[0] == 200

        put(jobs, "request")
        running.printed("replacing this process")
        status, body = running.get("/live")
        running.printed("event=stopping")
        put(jobs, "quick")
        (jobs.path / "release").touch()

        assert running.process.wait(60) == 75
    assert (status, "it was asked to" in body) == (503, True)
    assert (len(pids(jobs, "slow-done")), pids(jobs, "quick")) == (1, [])


@pytest.mark.soak
def test_the_supervisor_starts_the_replacement_before_the_old_worker_exits(jobs):
    put(jobs, "slow")
    with service(jobs, f"{RUN} --workers 1 --json") as running:
        [old] = running.until(lambda: pids(jobs, "slow"))

        put(jobs, "request")
        running.printed("is being replaced")
        live = running.get("/live")[0]
        [new] = running.ready_workers(without=old)
        put(jobs, "quick")
        running.until(lambda: pids(jobs, "quick"))
        (jobs.path / "release").touch()
        running.until(lambda: not psutil.pid_exists(old))

        assert running.stop() == 0
    summary = json.loads(re.search(r"(?ms)^\{.*\}", running.output)[0])
    assert (live, pids(jobs, "quick"), pids(jobs, "slow-done")) == (200, [new], [old])
    assert (summary["restarts"], summary["replacements"], summary["handled"]) == (0, 1, 3)


@pytest.mark.soak
def test_a_worker_whose_loop_is_blocked_is_replaced_and_exits(jobs):
    (jobs.path / "blocking.py").write_text(BLOCKING)
    command = "--app blocking:app run --workers 1 --listen 127.0.0.1:0"
    with service(jobs, command, POSTROOM_GRACE="100ms", SHUTDOWN="1") as running:
        old = int(running.printed(r"pid (\d+)\) is being replaced")[1])

        running.ready_workers(without=old)
        running.until(lambda: not psutil.pid_exists(old))

        assert running.stop() == 0
    assert "killed" not in running.output


@pytest.mark.soak
def test_a_stop_also_ends_a_worker_that_is_being_replaced(jobs):
    put(jobs, "hang")
    with service(jobs, f"{RUN} --workers 1", POSTROOM_GRACE="3s") as running:
        running.printed("is being replaced")

        assert running.stop() == 0, running.output


def committed():
    return events.Committed(consumer="jobs", message=Message(type="a", payload=b""), seconds=0)


async def test_no_observer_runs_without_a_limit():
    assert WorkerLimits.parse(None, None, until_empty=True).observers() == []


async def test_failed_attempts_and_batches_count_towards_the_limit_on_messages():
    observers = Observers(WorkerLimits(messages=5).observers())
    message = committed().message

    observers.emit_each(lambda _: committed(), range(3))
    observers.emit(events.Duplicate(consumer="jobs", message=message, stale=False))
    observers.emit(events.DeadLettered(consumer="jobs", message=message, error="no"))
    before = replacement.replacement_reason()
    observers.emit(committed())

    assert (before, replacement.replacement_reason()) == (None, "it has reached --max-messages 5")


async def test_the_last_process_of_a_worker_keeps_working_until_a_predecessor_has_exited():
    predecessor = await asyncio.create_subprocess_exec("sleep", "60")
    parent = Parent.__new__(Parent)  # its constructor would tie this process to a parent
    parent.options = {"waits_for": [os.getpid(), predecessor.pid]}
    observers = Observers(WorkerLimits(messages=1).observers(parent))

    observers.emit(committed())
    before = replacement.replacement_reason()
    predecessor.kill()
    await predecessor.wait()
    observers.emit(committed())

    assert (before, replacement.replacement_reason()) == (None, "it has reached --max-messages 1")


async def test_memory_is_measured_only_after_an_attempt(monkeypatch, caplog):
    monkeypatch.setattr(worker_limits, "_MEASURE_DELAY", 0)
    observers = Observers(WorkerLimits(memory=2**20).observers())
    assert "so each message replaces it" in caplog.text
    assert replacement.replacement_reason() is None

    observers.emit(committed())

    async with asyncio.timeout(30):
        while replacement.replacement_reason() is None:
            await asyncio.sleep(0)
    assert "and --max-memory is 1 MiB" in replacement.replacement_reason()
    assert worker_limits.resident_bytes() == pytest.approx(psutil.Process().memory_info().rss, 0.1)


@pytest.mark.parametrize("command", ["run", "consume"])
@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--max-memory much", "not a number of bytes"),
        ("--max-memory 500", "add a unit"),
        ("--max-messages 0", "--max-messages"),
        ("--max-messages 5 --until-empty", "exclude each other"),
    ],
)
def test_wrong_limits_are_refused(empty_shop, command, options, error):
    ended = empty_shop.cli(command, *options.split())

    assert ended.code == 2
    assert error in ended.err


@pytest.mark.soak
@pytest.mark.parametrize("command", ["run", "consume"])
@pytest.mark.parametrize(
    ("option", "kind"), [("--max-messages=1", "quick"), ("--max-memory 250MiB", "grow")]
)
def test_a_limit_replaces_the_process_and_interrupts_no_handler(jobs, command, option, kind):
    put(jobs, "slow")
    line = f"--app jobs:app {command} {option} --listen 127.0.0.1:0 --json"
    with service(jobs, line, POSTROOM_GRACE="10ms") as running:
        [old] = running.until(lambda: pids(jobs, "slow"))
        running.ready_workers()

        put(jobs, kind)
        running.printed("is being replaced")
        probes = [running.get(path)[0] for path in ("/ready", "/live")]
        running.until(lambda: running.output.count("event=consumer-started") == 2)
        (jobs.path / "release").touch()
        put(jobs, kind)
        running.until(lambda: running.output.count("is being replaced") == 2)
        running.until(lambda: not psutil.pid_exists(old))

        assert running.stop() == 0
    summary = json.loads(re.search(r"(?ms)^\{.*\}", running.output)[0])
    assert (probes, pids(jobs, "slow"), pids(jobs, "slow-done")) == ([200, 200], [old], [old])
    assert len(set(pids(jobs, kind))) == 2
    assert (summary["handled"], summary["failed"], summary["restarts"]) == (3, 0, 0)
    assert ("sent" in summary) == (command == "run")


@pytest.mark.soak
def test_a_stop_applies_grace_to_a_worker_that_has_reached_its_limit(jobs):
    put(jobs, "slow")
    with service(jobs, f"{RUN} --max-messages 1", POSTROOM_GRACE="10ms") as running:
        running.until(lambda: pids(jobs, "slow"))
        put(jobs, "quick")
        running.printed("event=stopping")

        assert running.stop() == 0, running.output
    assert "still running after the grace period" in running.output
