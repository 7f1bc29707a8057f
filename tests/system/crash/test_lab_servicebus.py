"""The lab on the Service Bus stand-in."""

import pytest
from typer.testing import CliRunner

from postroom.cli.main import app
from postroom.lab.brokers.base import (
    CLUSTER,
    DURABLE_SERVER,
    EMBEDDED_FILE,
    PARTITIONS,
    PURGE,
    REQUESTS,
    ROUTING,
    SKIP_REASONS,
)
from postroom.lab.faults.storm import schedule
from postroom.lab.report import FIGURES
from postroom.lab.runner import Plan
from postroom.lab.scenarios import requests
from postroom.lab.servers import postgresql, servicebus
from tests.support.servers import Server, needed
from tests.system.crash.hosted import STORES, assert_scenarios_pass, lab_run
from tests.system.crash.running import run_lab

STAND_IN = needed(
    [Server("servicebus", "servicebus")] if servicebus.installed() else [], "python-qpid-proton"
)


@lab_run(STAND_IN)
@pytest.mark.parametrize("store", STORES)
def test_its_scenarios_pass(broker, store, tmp_path):
    assert_scenarios_pass(broker, store, tmp_path, disclaimer="not Azure")


@lab_run(STAND_IN)
def test_a_planted_missing_confirm_is_caught(broker, tmp_path):
    run = run_lab(tmp_path, "--broker", broker.name, "--plant", "no-confirm")

    planted = run.scenario("broker-bare")
    assert run.code == 1
    assert {figure for figure in FIGURES if planted[figure]} == {"lost"}


def test_scenarios_that_cannot_apply_are_skipped_with_the_reason():
    assert Plan(seed=0, broker="servicebus").unsupported() == {
        "broker-locked": SKIP_REASONS[EMBEDDED_FILE],
        "broker-missing": SKIP_REASONS[EMBEDDED_FILE],
        "broker-killed": SKIP_REASONS[DURABLE_SERVER],
        "broker-killed-retrying": SKIP_REASONS[DURABLE_SERVER],
        "broker-unbound": SKIP_REASONS[ROUTING],
        "partition-storm": SKIP_REASONS[PARTITIONS],
        "queue-purged": SKIP_REASONS[PURGE],
        "leader-killed": SKIP_REASONS[CLUSTER],
        **{scenario.name: SKIP_REASONS[REQUESTS] for scenario in requests.SCENARIOS},
    }


@pytest.mark.parametrize(
    "namespace",
    [
        "servicebus://policy:top-secret@127.0.0.1:{port}?emulator=true",
        (
            "Endpoint=sb://127.0.0.1:{port}/;SharedAccessKeyName=policy;"
            "SharedAccessKey=top-secret;UseDevelopmentEmulator=true"
        ),
    ],
    ids=["url", "connection-string"],
)
def test_a_namespace_is_refused(namespace):
    given = namespace.format(port=postgresql.free_port())

    done = CliRunner().invoke(app, ["lab", "--broker", given])

    assert done.exit_code == 2
    assert "--broker servicebus" in done.stderr
    assert "top-secret" not in done.output


def test_only_a_storm_on_the_stand_in_has_its_faults():
    faults = {"lock-expiry", "throttle", "broker-cut", "broker-freeze"}

    on_stand_in = {fault.kind for fault in schedule(5, 600, stand_in=True)}
    elsewhere = {fault.kind for fault in schedule(5, 600, server=True, broker=True)}

    assert faults <= on_stand_in
    assert not on_stand_in & {"broker-crash", "broker-restart"}
    assert not elsewhere & faults
