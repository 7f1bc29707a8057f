"""Broker clusters of three nodes that lose their leaders under load."""

from dataclasses import replace

import pytest

from postroom.lab import runner
from postroom.lab.scenarios import clusters
from postroom.lab.servers import kafka, postgresql, rabbitmq, redis
from tests.support.servers import Server, needed
from tests.system.crash.running import LONGEST, run_lab

pytestmark = [
    pytest.mark.soak,
    pytest.mark.lab,
    pytest.mark.crash,
    pytest.mark.timeout(LONGEST),
]

INSTALLED = {
    "kafka": kafka.installed(),
    "rabbitmq": rabbitmq.installed(),
    "redis": redis.installed(),
}


def own(name):
    return needed([Server(name, name)] if INSTALLED[name] and postgresql.installed() else [], name)


CLUSTERS = [server for name in INSTALLED for server in own(name)]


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


@pytest.mark.parametrize("server", own("rabbitmq"))
async def test_partitions_keep_their_order_when_leaders_are_killed(server, tmp_path, monkeypatch):
    async def with_three_processes_each(harness):
        for name in harness.env.consumers:
            for number in (2, 3):
                harness.start("consumer", f"{name}-{number}", consumer=name)
        await clusters.leader_killed(harness)
        consumers = harness.with_role("consumer")
        harness.check("every process worked", all(one.logged("Committed") for one in consumers))

    scenario = replace(clusters.SCENARIOS[0], partitions=6, run=with_three_processes_each)
    monkeypatch.setattr(runner, "SCENARIOS", [scenario])
    plan = runner.Plan(seed=1, only=[scenario.name], store="postgresql", broker=server.url)

    [result] = (await runner.run(plan, tmp_path, lambda _: None, keep=True)).scenarios

    assert result.verdict.clean, result.verdict
    assert list(result.failed) == []
    assert result.killed == {"broker": 3}
