"""Run the fault sweep."""

from functools import partial

import pytest

from tests.support.sweep_databases import DATABASES
from tests.sweep.faults import Call, Fault, covering
from tests.sweep.setups import EACH_OPTION, SETUPS
from tests.sweep.workload import LINES, ORDERS, Invoice, problems_in


@pytest.fixture
def sweep(run):
    return partial(run, "run")


@pytest.mark.slow
def test_a_sample_of_every_setup(sweep):
    assert sweep("--sample=1") == f"{2 * len(SETUPS)} runs, 0 failed\n"


@pytest.mark.soak
def test_no_call_starts_in_a_lane_that_a_failed_renewal_handed_over(sweep):
    setup = "--setup=store-first,batch,park-gaps,continue,async,2,queue,call"

    output = sweep(setup, "--fault=consumer0/store.lease//2/timeout/after")

    assert "consumer0 store.lease  FAILS" in output
    assert "lost its lease" not in output


# tests/consumer/test_own_statements.py fails the same statement.
@pytest.mark.soak
@pytest.mark.slow
def test_a_key_waits_while_its_failed_message_cannot_be_stored(sweep):
    fault = "--fault=consumer0/sql.keep/keep-a1/1/timeout/while"

    output = sweep("--store=sqlite", f"--setup={SETUPS[0]}", fault)

    assert "ConsumerPaused  cannot store a message" in output


@pytest.mark.soak
@pytest.mark.background
@pytest.mark.parametrize("setup", SETUPS, ids=str)
def test_fault_sweep(sweep, setup):
    assert sweep(f"--setup={setup}", "--covering").endswith(" 0 failed\n")


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("setup", EACH_OPTION, ids=str)
@pytest.mark.parametrize("store", DATABASES)
def test_fault_sweep_on_a_database(sweep, store, setup):
    """A run takes several times as long as in memory, where the pairs of options are tried."""
    assert sweep(f"--store={store}", f"--setup={setup}", "--sample=10") == "11 runs, 0 failed\n"


def test_covering_faults_leave_out_only_repeats():
    first, second, third = (Call("relay", "publish", order, 1) for order in ORDERS[:3])
    faults = [
        Fault(first, "outage", "once"),
        Fault(second, "outage", "once"),
        Fault(first, "timeout", "once"),
        Fault(second, "timeout", "once"),
        Fault(third, "timeout", "once"),
    ]

    assert list(covering(faults)) == [*faults[:3], faults[4]]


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
