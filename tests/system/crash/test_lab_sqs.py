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
from postroom.lab.runner import Plan
from postroom.lab.servers import elasticmq, postgresql
from tests.support.servers import Server, needed
from tests.system.crash.hosted import STORES, assert_scenarios_pass, lab_run
from tests.system.crash.running import run_lab

BROKERS = needed([Server("sqs", "sqs")] if elasticmq.installed() else [], "ElasticMQ")


@lab_run(BROKERS)
@pytest.mark.parametrize("store", STORES)
def test_its_scenarios_pass(broker, store, tmp_path):
    assert_scenarios_pass(broker, store, tmp_path, disclaimer="not AWS")


@lab_run(BROKERS)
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
