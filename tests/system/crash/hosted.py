"""What the lab tests of Service Bus and SQS share."""

import pytest

from postroom.lab.runner import STORM
from postroom.lab.servers import postgresql
from tests.support.servers import Server, needed
from tests.system.crash.running import LONGEST, run_lab, scenarios_for_broker

STORES = needed(
    [Server("postgresql", "postgresql")] if postgresql.installed() else [], "PostgreSQL"
)


def lab_run(brokers):
    def decorate(test):
        for mark in (pytest.mark.soak, pytest.mark.lab, pytest.mark.crash):
            test = mark(test)
        return pytest.mark.timeout(LONGEST)(pytest.mark.parametrize("broker", brokers)(test))

    return decorate


def assert_scenarios_pass(broker, store, tmp_path, *, disclaimer):
    names = scenarios_for_broker(broker.name)

    run = run_lab(
        tmp_path,
        *("--broker", broker.name, "--store", store.name, "--seconds", "8", "--seed", "7"),
        *(f"--only={name}" for name in names),
    )

    assert run.failures() == {}, run.failures()
    assert all(run.scenario(name)["messages"] for name in names)
    assert run.wrong_sums() == [], run.wrong_sums()
    storm = " ".join(check["what"] for check in run.scenario(STORM)["checks"])
    assert all(what in storm for what in ("locks expired", "throttled", "connections were cut"))
    assert all(disclaimer in text for text in (run.output, run.page, run.report["note"]))
    assert run.code == 0
