"""Broker clusters of three nodes that lose their leaders under load."""

import pytest

from postroom.lab.servers import kafka, postgresql
from tests.crash.running import LONGEST, run_lab
from tests.servers import Server, needed

pytestmark = [pytest.mark.soak, pytest.mark.lab, pytest.mark.crash, pytest.mark.timeout(LONGEST)]

INSTALLED = {"kafka": kafka.installed()}
CLUSTERS = [
    server
    for name, found in INSTALLED.items()
    for server in needed([Server(name, name)] if found and postgresql.installed() else [], name)
]


@pytest.mark.parametrize("server", CLUSTERS)
def test_killed_leaders_cause_no_loss_duplicate_effect_or_reordering(server, tmp_path):
    run = run_lab(
        tmp_path, "--broker", server.name, "--store", "postgresql", "--only", "leader-killed"
    )

    result = run.scenario("leader-killed")
    assert run.wrong("leader-killed") == []
    assert result["killed"] == {"broker": 3}
    assert result["messages"] >= 600
    assert run.code == 0
