"""Run the fault sweep, in a process of its own because it patches Postroom's modules."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.sweep.setups import SETUPS
from tests.sweep.workload import LINES, ORDERS, Invoice, problems_in

DATABASES = [
    "sqlite",
    pytest.param("postgresql", marks=needed(postgresql_servers(), "PostgreSQL")[0].marks),
    pytest.param("mysql", marks=needed(mysql_servers(), "MySQL")[0].marks),
]


def sweep(*arguments):
    command = [sys.executable, "-m", "tests.sweep.run", *arguments]
    root = Path(__file__).parents[2]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.slow
@pytest.mark.timeout(600)  # about a minute, beside the other workers
def test_a_sample_of_every_setup():
    assert sweep("--sample=6") == f"{7 * len(SETUPS)} runs, 0 failed\n"


@pytest.mark.slow
def test_a_key_waits_while_its_failed_message_cannot_be_stored():
    fault = "--fault=consumer0/sql.keep/keep-a1/1/timeout/while"

    output = sweep("--store=sqlite", f"--setup={SETUPS[0]}", fault)

    assert "ConsumerPaused  cannot store a message" in output


@pytest.mark.soak
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("setup", SETUPS, ids=str)
@pytest.mark.parametrize("store", ["memory", *DATABASES])
def test_fault_sweep(store, setup):
    """A run takes several times as long on a database, so each call gets one of its faults."""
    selection = () if store == "memory" else ("--one-per-call",)
    assert sweep(f"--store={store}", f"--setup={setup}", *selection).endswith(" 0 failed\n")


@pytest.mark.parametrize(
    ("orders", "problems"),
    [
        (ORDERS, []),
        (ORDERS[1:], ["lost: a1"]),
        ((*ORDERS, "x"), ["repeated: x"]),
        ((*ORDERS[1:], "a1"), ["reordered: a2 a3 a1"]),
    ],
)
def test_wrong_effects_are_reported(orders, problems):
    assert list(problems_in([Invoice(order, LINES) for order in orders], SETUPS[0])) == problems
