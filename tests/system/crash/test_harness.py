"""The lab freezes processes at a defined point, and fails a scenario whose backlog is stuck."""

import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path

import pytest

from postroom.connections import sqlite3_transactions
from postroom.lab import harness, runner
from postroom.lab.faults.kill_points import KillPoint, Trigger
from postroom.lab.processes import _is_stopped
from postroom.lab.scenario import Scenario
from postroom.lab.servers import rabbitmq
from postroom.process import forks
from tests.support.processes import processes
from tests.system.crash.running import wait_until

pytestmark = pytest.mark.crash


def freeze_beside_a_writer(path):
    locked = threading.Event()

    def write():
        with sqlite3_transactions(path)() as connection:
            connection.execute("create table written (n)")
            locked.set()
            wait_until(lambda: forks._gate._forks)  # the trap waits for this transaction

    threading.Thread(target=write).start()
    locked.wait()
    Trigger(KillPoint(event="here", signal=signal.SIGSTOP)).reach("here")


def test_a_trap_does_not_freeze_another_thread_with_the_write_lock(tmp_path):
    path = tmp_path / "shop.db"
    path.touch()
    process = processes.Process(target=freeze_beside_a_writer, args=(path,))
    process.start()
    try:
        wait_until(lambda: _is_stopped(process.pid))

        with closing(sqlite3.connect(path, timeout=0)) as connection:
            assert connection.execute("insert into written values (1)").rowcount == 1
    finally:
        process.kill()
        process.join()


@pytest.mark.soak
async def test_a_stuck_backlog_fails_the_scenario_even_if_it_drains_later(tmp_path, monkeypatch):
    async def without_a_relay(shop):
        shop.place_order(0)
        with monkeypatch.context() as patch:
            patch.setattr(harness, "STALL_TIMEOUT", 0)
            await shop.drain()

    scenario = Scenario(name="stuck", summary="", run=without_a_relay)
    monkeypatch.setattr(runner, "SCENARIOS", [scenario])

    report = await runner.run(runner.Plan(seed=1, only=["stuck"]), tmp_path, print, keep=True)

    (result,) = report.scenarios
    assert result.checks == [("timed out waiting until: the backlog drains (1 left)", False)]
    assert not report.passed


def test_a_frozen_rabbitmq_server_is_shut_down_without_being_killed(monkeypatch):
    monkeypatch.setattr(rabbitmq, "_TIMEOUT", 10)
    server = rabbitmq.RabbitmqServer(Path("unused"))
    command = [sys.executable, "-c", "import signal; signal.pause()"]
    with subprocess.Popen(command, start_new_session=True) as stand_in:
        server._process = stand_in
        server.signal(signal.SIGSTOP)

        server.stop()

    assert stand_in.returncode == -signal.SIGTERM
