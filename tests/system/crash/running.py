"""Runs `postroom lab` as a user would."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from postroom.lab.brokers.base import CLUSTER, PARTITIONS
from postroom.lab.report import FIGURES
from postroom.lab.runner import STORM, Plan
from postroom.lab.scenarios import async_failover

LONGEST = 1500
"""Seconds after which a lab run counts as hung."""

SERVER_PLANTS = ("by-position", "inbox-outside")
"""The bug that only a server can show, and a lost effect. test_demo.py plants the others."""

_ON_EVERY_BROKER = ("crash-before-settle", "handlers-fail", "left-to-broker")
_ON_EVERY_STORE = (
    "commit-fails",
    "contending-writers",
    "late-verdict",
    "twice-in-parallel",
    "flaky-api",
)


@dataclass(frozen=True)
class Run:
    """A run of `postroom lab` that has ended."""

    code: int
    output: str
    page: str
    report: dict[str, Any]

    def scenario(self, name: str) -> dict[str, Any]:
        """Return what became of one scenario."""
        found: list[dict[str, Any]] = [
            one for one in self.report["scenarios"] if one["name"] == name
        ]
        assert len(found) == 1
        return found[0]

    def wrong(self, name: str) -> list[str]:
        """Return the figures of a scenario that are not zero, and its failed checks."""
        scenario = self.scenario(name)
        figures = [f"{scenario[figure]} {figure}" for figure in FIGURES if scenario[figure]]
        return figures + [each["what"] for each in scenario["checks"] if not each["held"]]

    def failures(self) -> dict[str, list[str]]:
        """Return what is wrong with each scenario that failed."""
        names = [one["name"] for one in self.report["scenarios"]]
        return {name: wrong for name in names if (wrong := self.wrong(name))}

    def wrong_sums(self) -> list[str]:
        """Return the scenarios without dead or parked orders whose effects do not add up."""
        return [
            one["name"]
            for one in self.report["scenarios"]
            if not (one["dead"] or one["parked"])
            and set(one["effect_amounts"].values()) != {one["ordered_amount"]}
        ]


def command(*arguments: str) -> Sequence[str]:
    return [sys.executable, "-m", "postroom", "lab", *arguments]


def scenarios_for_broker(broker: str) -> list[str]:
    """Return the scenarios whose result depends on that broker's driver, and the storm.

    test_demo.py runs the others, which test the relay's and the consumer's own decisions.
    """
    own_files = {CLUSTER, PARTITIONS}  # test_lab_clusters.py, test_partition_storm.py
    selected = Plan(seed=0, store="postgresql", broker=broker).selected()
    specific = [
        scenario.name
        for scenario in selected
        if scenario.needs_broker and scenario.needs_broker not in own_files
    ]
    return [*_ON_EVERY_BROKER, *specific, STORM]


def scenarios_for_store(store: str) -> list[str]:
    """Return the scenarios that fail that database server, or depend on its locks."""
    selected = Plan(seed=0, store=store).selected()
    # These take long, so test_async_failover.py runs each on one server only.
    selected = [scenario for scenario in selected if scenario not in async_failover.SCENARIOS]
    return [*_ON_EVERY_STORE, *(scenario.name for scenario in selected if scenario.needs)]


def start_storm(url: str, folder: Path, option: str = "--store") -> subprocess.Popen[bytes]:
    """Start a long storm; return when its processes work."""
    lab = subprocess.Popen(
        command(option, url, "--only", "storm", "--seconds", "100"),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env={**os.environ, "TMPDIR": str(folder)},
    )
    wait_until(lambda: len(processes(folder)) >= 8)
    return lab


def run_lab(folder: Path, *arguments: str) -> Run:
    """Run the lab as a user would, with its own folder for everything that is left behind."""
    folder.mkdir(exist_ok=True)
    figures, page = folder / "out.json", folder / "out.html"
    done = subprocess.run(
        command(*arguments, "--debug", "--json", str(figures), "--html", str(page)),
        capture_output=True,
        check=False,
        text=True,
        timeout=LONGEST,
        env={**os.environ, "TMPDIR": str(folder)},
    )
    if not figures.exists():
        pytest.fail(f"the lab ended with {done.returncode}: {done.stdout}{done.stderr}")
    report = json.loads(figures.read_text())
    return Run(done.returncode, done.stdout + done.stderr, page.read_text(), report)


def wait_until(condition: Callable[[], bool]) -> None:
    """Wait until it holds, for a minute at most."""
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.05)


def processes(folder: Path) -> set[int]:
    """Return the numbers of all processes that have begun to work."""
    pids = set()
    for path in folder.glob("*/*/journals/*.jsonl"):
        for line in path.read_text().split("\n")[:-1]:
            record = json.loads(line)
            if record["event"] == "ready":
                pids.add(record["pid"])
    return pids


def lives(pid: int) -> bool:
    """Say whether there is such a process."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
