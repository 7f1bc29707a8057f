"""The lab's storm on partitioned consumer groups, on every broker that has partitions."""

import os
from dataclasses import replace

import pytest

from postroom.lab import brokers, runner
from postroom.lab.brokers.base import PARTITIONS
from postroom.lab.scenarios import partitions
from postroom.lab.servers import nats, postgresql, rabbitmq, redis
from tests.support.servers import Server, needed
from tests.system.crash.running import LONGEST, run_lab

pytestmark = [pytest.mark.soak, pytest.mark.lab, pytest.mark.crash, pytest.mark.timeout(LONGEST)]

[STORM] = partitions.SCENARIOS
SECONDS = os.environ.get("POSTROOM_STORM", "20")
INSTALLED = {"rabbitmq": rabbitmq.installed(), "nats": nats.installed(), "redis": redis.installed()}


def own(name):
    found = INSTALLED[name] and postgresql.installed()
    return needed([Server(name, name)] if found else [], f"{name} and PostgreSQL")


PARTITIONED = [
    server for name in INSTALLED if PARTITIONS in brokers.capabilities(name) for server in own(name)
]


@pytest.mark.parametrize("server", PARTITIONED)
def test_nothing_is_lost_duplicated_reordered_or_stuck(server, tmp_path):
    kept = tmp_path / "kept"  # the report has only counts; the journals show each message
    run = run_lab(
        tmp_path,
        *("--broker", server.url, "--store", "postgresql"),
        *("--only", STORM.name, "--seconds", SECONDS, "--keep", str(kept)),
    )

    assert run.wrong(STORM.name) == [], run.output
    assert run.wrong_sums() == []
    assert run.scenario(STORM.name)["killed"]["consumer"] >= 4


@pytest.mark.parametrize("server", own("rabbitmq"))
async def test_the_storm_fails_on_a_queue_that_all_processes_share(server, tmp_path, monkeypatch):
    shared = replace(STORM, needs_broker="", partitions=0, shared=True)
    monkeypatch.setattr(runner, "SCENARIOS", [shared])
    plan = runner.Plan(seed=1, seconds=12, only=[STORM.name], store="postgresql", broker=server.url)

    report = await runner.run(plan, tmp_path, lambda _: None, keep=True)

    assert report.scenarios[0].verdict.out_of_order > 0
    assert not report.passed
