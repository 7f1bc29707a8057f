"""The same shop on Kafka, NATS and Redis: servers of the lab's own, and ones with a name."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from postroom.lab import runner
from postroom.lab.brokers.base import (
    BLOCKING,
    CLUSTER,
    DURABLE_SERVER,
    EMBEDDED_FILE,
    MANAGED_SERVER,
    PARTITIONS,
    PROXY,
    PURGE,
    REQUESTS,
    ROUTING,
    SKIP_REASONS,
    STAND_IN,
)
from postroom.lab.report import FIGURES
from postroom.lab.runner import Plan
from postroom.lab.scenarios import hosted, requests
from postroom.lab.servers import kafka, nats, redis
from postroom.lab.servers.postgresql import installed as postgresql_installed
from tests.brokers.redis.fixtures import do
from tests.support.nats import sandbox
from tests.support.servers import Server, kafka_servers, nats_servers, needed, redis_servers
from tests.system.crash.running import LONGEST, run_lab, scenarios_for_broker

pytestmark = [pytest.mark.soak, pytest.mark.lab, pytest.mark.crash, pytest.mark.timeout(LONGEST)]

INSTALLED = {"kafka": kafka.installed(), "nats": nats.installed(), "redis": redis.installed()}
OWN = [
    server
    for name, found in INSTALLED.items()
    for server in needed([Server(name, name)] if found and postgresql_installed() else [], name)
]


@pytest.mark.parametrize("server", OWN)
def test_its_scenarios_pass(server: Server, tmp_path: Path) -> None:
    names = scenarios_for_broker(server.name)

    run = run_lab(
        tmp_path,
        *("--broker", server.name, "--store", "postgresql", "--seconds", "8", "--seed", "7"),
        *(f"--only={name}" for name in names),
    )

    assert run.failures() == {}
    assert all(run.scenario(name)["messages"] for name in names)
    assert run.scenario(runner.STORM)["killed"]["broker"] >= 1
    assert run.code == 0


@pytest.mark.parametrize("server", OWN)
def test_a_planted_missing_confirm_is_caught(server: Server, tmp_path: Path) -> None:
    # Without its stream the driver of NATS sends nothing in the first place.
    name = "broker-unbound" if server.name == "nats" else "broker-bare"

    run = run_lab(tmp_path, "--broker", server.url, "--plant", "no-confirm", "--only", name)

    planted = run.scenario(name)
    assert run.code == 1
    assert {figure for figure in FIGURES if planted[figure]} == {"lost"}


def kafka_things(url: str) -> set[str]:
    admin = AdminClient({"bootstrap.servers": url.partition("://")[2]})
    groups = admin.list_consumer_groups().result(10).valid
    return {*admin.list_topics(timeout=10).topics, *(one.group_id for one in groups)}


def nats_things(url: str) -> set[str]:
    async def names() -> set[str]:
        async with sandbox(url).jetstream() as context:
            return {one.config.name or "" for one in await context.streams_info()}

    return asyncio.run(names())


def redis_things(url: str) -> set[str]:
    [keys] = do(url, ("KEYS", "*"))
    return {key.decode() for key in keys}


THINGS: Mapping[str, Callable[[str], set[str]]] = {
    "kafka": kafka_things,
    "nats": nats_things,
    "redis": redis_things,
}
NAMED = needed([*kafka_servers(), *nats_servers(), *redis_servers()[:1]], "Kafka, NATS or Redis")


@pytest.mark.parametrize("server", NAMED)
def test_a_server_that_is_named_is_left_as_it_was(server: Server, tmp_path: Path) -> None:
    """Other tests may be at work there: only what the lab calls its own is looked for."""
    things = THINGS[server.url.partition(":")[0]]

    run = run_lab(tmp_path, "--broker", server.url, "--only", "broker-bare")

    assert run.wrong("broker-bare") == []
    assert [name for name in things(server.url) if "postroom-lab" in name] == []


def test_what_does_not_apply_to_a_broker_is_known_with_the_reason() -> None:
    files = {
        "broker-locked": SKIP_REASONS[EMBEDDED_FILE],
        "broker-missing": SKIP_REASONS[EMBEDDED_FILE],
        "queue-purged": SKIP_REASONS[PURGE],
        **{one.name: SKIP_REASONS[STAND_IN] for one in hosted.SCENARIOS},
        **{scenario.name: SKIP_REASONS[REQUESTS] for scenario in requests.SCENARIOS},
    }
    cluster = {"leader-killed": SKIP_REASONS[CLUSTER]}
    servers = {
        **cluster,
        "broker-killed": SKIP_REASONS[DURABLE_SERVER],
        "broker-killed-retrying": SKIP_REASONS[DURABLE_SERVER],
        "broker-frozen": SKIP_REASONS[MANAGED_SERVER],
    }
    blocked, unbound = (
        {"broker-blocked": SKIP_REASONS[BLOCKING]},
        {"broker-unbound": SKIP_REASONS[ROUTING]},
    )
    cut = {"broker-cut": SKIP_REASONS[PROXY]}
    storm = {"partition-storm": SKIP_REASONS[PARTITIONS]}

    assert Plan(seed=0, broker="kafka").unsupported() == {**files, **blocked, **storm}
    assert Plan(seed=0, broker="nats").unsupported() == {**files, **cluster, **blocked}
    assert Plan(seed=0, broker="redis").unsupported() == {**files, **unbound}
    assert Plan(seed=0, broker="kafka://127.0.0.1").unsupported() == {
        **files,
        **servers,
        **blocked,
        **unbound,
        **cut,
        **storm,
    }
    assert Plan(seed=0, broker="redis://127.0.0.1/0").unsupported() == {
        **files,
        **servers,
        **blocked,
        **unbound,
    }
