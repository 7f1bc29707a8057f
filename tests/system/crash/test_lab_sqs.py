"""The lab on ElasticMQ."""

import pytest
from typer.testing import CliRunner

from postroom.cli.main import app
from postroom.lab.brokers.base import (
    CLUSTER,
    DURABLE_SERVER,
    EMBEDDED_FILE,
    PARTITIONS,
    SKIP_REASONS,
)
from postroom.lab.report import FIGURES
from postroom.lab.runner import STORM, Plan
from postroom.lab.servers import elasticmq, postgresql
from tests.support.servers import Server, needed
from tests.system.crash.running import LONGEST, run_lab, scenarios_on

BROKERS = needed([Server("sqs", "sqs")] if elasticmq.installed() else [], "ElasticMQ")
STORES = needed(
    [Server("postgresql", "postgresql")] if postgresql.installed() else [], "PostgreSQL"
)


def lab_run(test):
    for mark in (pytest.mark.soak, pytest.mark.lab, pytest.mark.crash):
        test = mark(test)
    return pytest.mark.timeout(LONGEST)(pytest.mark.parametrize("broker", BROKERS)(test))


@lab_run
@pytest.mark.parametrize("store", STORES)
def test_every_scenario_passes(broker, store, tmp_path):
    names = scenarios_on(broker.name)

    run = run_lab(
        tmp_path,
        *("--broker", broker.name, "--store", store.name, "--seconds", "8", "--seed", "7"),
        *(f"--only={name}" for name in names),
    )

    assert run.failures() == {}
    assert all(run.scenario(name)["messages"] for name in names)
    assert run.wrong_sums() == []
    storm = " ".join(check["what"] for check in run.scenario(STORM)["checks"])
    assert all(what in storm for what in ("locks expired", "throttled", "connections were cut"))
    assert all("not AWS" in text for text in (run.output, run.page, run.report["note"]))
    assert run.code == 0


@lab_run
@pytest.mark.parametrize(
    ("plant", "scenario", "expected"),
    [("no-confirm", "broker-bare", "lost"), ("no-hold", "refused-for-now", "out_of_order")],
)
def test_a_planted_bug_is_caught(broker, plant, scenario, expected, tmp_path):
    run = run_lab(tmp_path, "--broker", broker.name, "--plant", plant, "--only", scenario)

    assert run.code == 1
    assert {figure for figure in FIGURES if run.scenario(scenario)[figure]} == {expected}


def test_scenarios_that_cannot_apply_are_skipped_with_the_reason():
    assert Plan(seed=0, broker="sqs").unsupported() == {
        "broker-locked": SKIP_REASONS[EMBEDDED_FILE],
        "broker-missing": SKIP_REASONS[EMBEDDED_FILE],
        "broker-killed": SKIP_REASONS[DURABLE_SERVER],
        "broker-killed-retrying": SKIP_REASONS[DURABLE_SERVER],
        "partition-storm": SKIP_REASONS[PARTITIONS],
        "leader-killed": SKIP_REASONS[CLUSTER],
    }


def test_a_url_is_refused():
    url = elasticmq.local_url(postgresql.free_port())

    result = CliRunner().invoke(app, ["lab", "--broker", url])

    assert result.exit_code == 2
    assert "--broker sqs" in result.stderr
    assert "dummy-secret" not in result.output
