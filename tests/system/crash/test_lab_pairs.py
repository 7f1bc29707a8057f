"""The storm, the lab's hardest scenario, for each broker on SQLite and on the MySQL store.

Each broker's own lab test runs it on PostgreSQL, and each store's on the embedded broker.
"""

import pytest

from postroom.lab.runner import STORM
from postroom.lab.servers import elasticmq, kafka, mysql, nats, rabbitmq, redis, servicebus
from tests.support.servers import missing
from tests.system.crash.running import LONGEST, run_lab

pytestmark = [
    pytest.mark.soak,
    pytest.mark.matrix,
    pytest.mark.lab,
    pytest.mark.crash,
    pytest.mark.timeout(LONGEST),
]

SERVERS = {
    "rabbitmq": rabbitmq,
    "kafka": kafka,
    "nats": nats,
    "redis": redis,
    "servicebus": servicebus,
    "sqs": elasticmq,
}
PAIRS = [
    *(("sqlite", broker) for broker in SERVERS),
    *(("mysql", broker) for broker in ("rabbitmq", "nats", "servicebus")),
    *(("mariadb", broker) for broker in ("kafka", "redis", "sqs")),
]


@pytest.mark.server
@pytest.mark.parametrize(("store", "broker"), PAIRS)
def test_the_storm_passes(store, broker, tmp_path):
    if not SERVERS[broker].installed():
        missing(broker)
    if store != "sqlite" and store not in mysql.installed():
        missing(store)

    run = run_lab(
        tmp_path,
        *("--store", store, "--broker", broker),
        *("--only", STORM, "--seconds", "8", "--seed", "7"),
    )

    assert run.failures() == {}, run.output
    assert run.wrong_sums() == []
    assert run.scenario(STORM)["messages"] > 0
    assert run.scenario(STORM)["kills"] > 0
    assert run.code == 0
