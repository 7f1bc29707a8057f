"""The lab on MySQL and MariaDB."""

import json
import os
import signal
from pathlib import Path

import pytest

from postroom.lab.report import FIGURES
from postroom.lab.runner import STORM
from postroom.lab.scenarios import SCENARIOS
from postroom.lab.servers import galera
from postroom.lab.servers.mysql import installed
from postroom.lab.servers.process import PID_FILE
from tests.support.mysql import query
from tests.support.servers import Server, missing, mysql_servers, needed
from tests.system.crash.running import (
    LONGEST,
    SERVER_PLANTS,
    lives,
    run_lab,
    scenarios_for_store,
    start_storm,
    wait_until,
)

pytestmark = [
    pytest.mark.soak,
    pytest.mark.lab,
    pytest.mark.crash,
    pytest.mark.xdist_group("lab-mysql"),
    pytest.mark.timeout(LONGEST),
]

OWN = [
    *needed([Server("mysql", "mysql")] if "mysql" in installed() else [], "MySQL"),
    *needed([Server("mariadb", "mariadb")] if "mariadb" in installed() else [], "MariaDB"),
]
NAMED = needed(mysql_servers(), "MySQL")
NAMES = scenarios_for_store("mysql")
STORM_SECONDS = int(os.environ.get("POSTROOM_STORM", "20"))
RECOVERIES = {
    "server-restart": 2,
    "server-killed": 3,
    "server-frozen": 1,
    "switchover": 2,
    "read-only": 1,
}
"""How often a scenario checks the recovery time."""


def as_further_partner(case):
    return pytest.param(*case.values, id=case.id, marks=[*case.marks, pytest.mark.matrix])


MYSQL_FIRST = [OWN[0], as_further_partner(OWN[1])]


@pytest.fixture(scope="module", params=MYSQL_FIRST)
def run(request, tmp_path_factory):
    """Run the scenarios once."""
    only = [argument for name in NAMES for argument in ("--only", name)]
    store = request.param.url
    done = run_lab(tmp_path_factory.mktemp("lab"), "--store", store, "--seed", "7", *only)
    assert done.report["store"] == store
    return done


@pytest.mark.parametrize("name", NAMES)
def test_scenario_passes(run, name):
    assert run.wrong(name) == []
    assert run.scenario(name)["messages"] > 0


def test_a_galera_cluster_survives_the_loss_of_its_writer(tmp_path):
    if "mariadb" not in installed() or not galera.installed():
        missing("Galera")

    run = run_lab(tmp_path, "--store", "mariadb", "--only", "galera")

    assert run.wrong("galera") == []
    assert run.scenario("galera")["killed"] == {"server": 1}


def test_server_is_killed(run):
    assert run.scenario("server-killed")["killed"] == {"server": 3}


@pytest.mark.parametrize("name", RECOVERIES)
def test_recovery_time_is_checked_after_each_outage(run, name):
    checks = run.scenario(name)["checks"]

    held = [check["held"] for check in checks if check["what"].startswith("an order took effect")]

    assert held == [True] * RECOVERIES[name]


@pytest.mark.parametrize("server", MYSQL_FIRST)
def test_storm_with_database_kills(server, tmp_path):
    run = run_lab(tmp_path, "--store", server.url, "--only", STORM, "--seconds", str(STORM_SECONDS))

    assert run.failures() == {}, run.output
    assert run.wrong_sums() == []
    assert run.scenario(STORM)["killed"]["server"] >= max(1, STORM_SECONDS // 100)
    assert run.scenario(STORM)["messages"] >= STORM_SECONDS * 10 / 3


@pytest.mark.matrix  # the soak plants the same bugs on PostgreSQL
@pytest.mark.parametrize("server", OWN[:1])
@pytest.mark.parametrize("plant", SERVER_PLANTS)
def test_planted_bug_is_caught_by_its_figure(server, plant, tmp_path):
    run = run_lab(tmp_path, "--store", server.url, "--plant", plant)

    (catching,) = [one for one in SCENARIOS if plant in one.plants]
    wrong = {figure for figure in FIGURES if run.scenario(catching.name)[figure]}
    assert run.code == 1
    assert wrong
    assert wrong <= set(catching.figures)


@pytest.mark.parametrize("server", NAMED)
def test_given_server_is_left_as_it_was(server, tmp_path):
    before = databases(server.url)

    run = run_lab(
        tmp_path,
        *("--store", server.url, "--only", "crash-before-settle", "--only", "backend-terminated"),
    )

    assert run.failures() == {}
    assert databases(server.url) <= before


@pytest.mark.parametrize("server", NAMED[:1])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_databases_are_dropped_when_the_lab_is_ended(server, number, tmp_path):
    before = databases(server.url)
    lab = start_storm(server.url, tmp_path)
    created = databases(server.url) - before

    lab.send_signal(number)
    lab.wait(60)

    assert created
    wait_until(lambda: not created & databases(server.url))


@pytest.mark.parametrize("server", OWN[-1:])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_servers_are_removed_when_the_lab_is_ended(server, number, tmp_path):
    lab = start_storm(server.url, tmp_path)
    (manifest,) = tmp_path.glob("*/cleanup.json")
    homes = [Path(home) for home in json.loads(manifest.read_text())["servers"]]
    pids = [int((home / PID_FILE).read_text()) for home in homes]

    lab.send_signal(number)
    lab.wait(60)

    assert len(pids) == 2
    wait_until(lambda: not any(lives(pid) for pid in pids))
    wait_until(lambda: not any(folder.exists() for folder in (*homes, manifest.parent)))


def databases(url):
    """Return the lab's databases on that server."""
    return {name for (name,) in query(url, "show databases like 'postroom\\_lab\\_%'")}
