"""A relay on PostgreSQL is killed before the publish and before the settle, on each broker."""

import pytest

from tests.support import kafka, rabbitmq
from tests.support.servers import (
    kafka_servers,
    nats_servers,
    needed,
    postgresql_servers,
    rabbitmq_servers,
    redis_servers,
)
from tests.system.crash.running import run_lab

pytestmark = pytest.mark.crash

SCENARIOS = ("crash-before-publish", "crash-before-settle")
BROKERS = [
    *needed(rabbitmq_servers(), "RabbitMQ"),
    *needed(kafka_servers(), "Kafka"),
    *needed(nats_servers(), "NATS"),
    *needed(redis_servers()[:1], "Redis"),
]


@pytest.mark.soak_except("rabbitmq")
@pytest.mark.parametrize("broker", BROKERS)
@pytest.mark.parametrize("store", needed(postgresql_servers()[-1:], "PostgreSQL"))
def test_a_killed_relay_loses_nothing(store, broker, tmp_path):
    if wait := {"rabbitmq": rabbitmq.until_up, "kafka": kafka.wait}.get(broker.name):
        wait(broker.url)

    run = run_lab(
        tmp_path,
        *("--store", store.url, "--broker", broker.url, "--seed=7"),
        *(f"--only={name}" for name in SCENARIOS),
    )

    assert run.failures() == {}
    assert [run.scenario(name)["kills"] for name in SCENARIOS] == [2, 2]
    assert run.wrong_sums() == []
