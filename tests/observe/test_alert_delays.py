"""The time from a fault to its alert, with real processes and Prometheus; `-s` prints it."""

import asyncio
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from postroom.lab.servers.postgresql import free_port
from tests.observe.prometheus import scraping
from tests.support import postgresql
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.slow, pytest.mark.timeout(900)]

AS_IN_THE_GUIDE = {"scrape_interval": "15s"}
"""Rules are evaluated once a minute by default."""
MAX_DELAY = 300
INTERVAL, LEASE, LATE_AFTER = 10, 15, 60
TIMEOUT = 30
NEXT_TICK_LATE = {"PostroomTickLate": INTERVAL + LATE_AFTER}


class Scenario(NamedTuple):
    fault: str
    """The statement that each tick runs, once the faults have begun."""
    limits: dict[str, int]
    """By alert: the seconds after the fault's tick from which `postroom status` reports it."""
    options: str = ""
    """Further arguments of the task."""


SCENARIOS = {
    "healthy": Scenario("pass", {}),
    "dead_worker": Scenario(
        "os.kill(os.getpid(), signal.SIGKILL)",
        {"PostroomNoWorker": LEASE} | NEXT_TICK_LATE,
    ),
    "failing_schedule": Scenario(
        "raise LookupError('no such report')", {"PostroomHandlerFailing": 1} | NEXT_TICK_LATE
    ),
    # The tick itself must be short, or the following ticks are late.
    "long_call": Scenario("export.defer(context)", {}),
    "hung_task": Scenario(
        "time.sleep(3600)",
        {"PostroomHandlerSlow": TIMEOUT} | NEXT_TICK_LATE,
        f"transaction=False, timeout={TIMEOUT}",
    ),
}
"""Each has a consumer of that name, with one periodic task and one worker."""

APPLICATION = """
import os, signal, time
from pathlib import Path

from postroom import Postroom

app = Postroom.from_url({url!r})
"""
CONSUMER = """
if os.environ.get("SCENARIO") in (None, "{name}"):
    consumer = app.consumer("{name}", broker=None, concurrency=8)

    @app.task(name="export_of_{name}", consumer=consumer, transaction=False)
    def export():
        time.sleep(60)  # a long, healthy call; Prometheus watches it in real time
        Path("exported").touch()

    @app.periodic({interval}, consumer=consumer, {options})
    def tick_of_{name}(context):
        if Path("faults").exists():
            if not Path("{name}.began").exists():
                Path("{name}.began").write_text(str(time.time()))
            {fault}
"""


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL")[:1])
def prometheus(request, tmp_path):
    """Scrapes a monitor, and the worker of each scenario."""
    environ = {name: value for name, value in os.environ.items() if "POSTROOM_" not in name}
    command = [sys.executable, "-m", "postroom", "--app", "reports:app"]
    with postgresql.database(request.param.url) as url, ExitStack() as stack:

        def start(name, **variables):
            address = f"127.0.0.1:{free_port()}"
            arguments = [*command, name, "--listen", address]
            process = subprocess.Popen(arguments, cwd=tmp_path, env=environ | variables)
            stack.enter_context(process)
            stack.callback(process.kill)
            return f"http://{address}"

        consumers = (
            CONSUMER.format(
                name=name, interval=INTERVAL, fault=scenario.fault, options=scenario.options
            )
            for name, scenario in SCENARIOS.items()
        )
        (tmp_path / "reports.py").write_text(APPLICATION.format(url=url) + "".join(consumers))
        subprocess.run([*command, "init"], cwd=tmp_path, env=environ, check=True)
        urls = [start("monitor"), *(start("run", SCENARIO=name) for name in SCENARIOS)]
        yield stack.enter_context(
            scraping(tmp_path / "prometheus", urls, intervals=AS_IN_THE_GUIDE)
        )


def test_each_fault_fires_its_alerts_within_five_minutes_of_its_limit(prometheus, tmp_path):
    def is_healthy():
        working = prometheus.value("count(postroom_handled_total > 0)")
        return working == len(SCENARIOS) and not prometheus.query("postroom_problems")

    limits = {
        (name, alert): limit
        for name, scenario in SCENARIOS.items()
        for alert, limit in scenario.limits.items()
    }
    process_down = None, "PostroomProcessDown"
    asyncio.run(until(is_healthy, within=180))

    (tmp_path / "faults").touch()
    deadline = time.time() + INTERVAL + max(limits.values()) + MAX_DELAY
    fired_at = {}
    while time.time() < deadline and not fired_at.keys() >= {*limits, process_down}:
        time.sleep(1)
        for labels, _ in prometheus.query('ALERTS{alertstate="firing"}'):
            fired_at.setdefault((labels.get("consumer"), labels["alertname"]), time.time())

    assert (tmp_path / "exported").exists()
    assert fired_at.keys() == {*limits, process_down}
    for (name, alert), limit in limits.items():
        seconds = fired_at[name, alert] - float((tmp_path / f"{name}.began").read_text())
        sys.stdout.write(f"{name}: {alert} after {seconds / 60:.1f} minutes; limit {limit} s\n")
        assert seconds - limit <= MAX_DELAY
