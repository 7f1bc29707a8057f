"""Each broker's hardest scenarios on SQLite, MySQL and MariaDB.

The tests of each broker's lab run them on PostgreSQL, and those of each store's lab run the
embedded broker.
"""

import pytest

from postroom.lab.runner import STORM
from postroom.lab.servers import elasticmq, kafka, mysql, nats, rabbitmq, redis, servicebus
from tests.support.servers import Server, needed
from tests.system.crash.running import LONGEST, run_lab

pytestmark = [pytest.mark.soak, pytest.mark.lab, pytest.mark.crash, pytest.mark.timeout(LONGEST)]

HARDEST = {
    "rabbitmq": (rabbitmq, "broker-killed-retrying"),
    "kafka": (kafka, "broker-killed-retrying"),
    "nats": (nats, "broker-killed-retrying"),
    "redis": (redis, "broker-killed-retrying"),
    "servicebus": (servicebus, "competing-sessions"),
    "sqs": (elasticmq, "competing-sessions"),
}
"""Each broker's server, and the scenario that it runs besides the storm."""


def own(name, installed):
    return needed([Server(name, name)] if installed else [], name)


STORES = [
    pytest.param(Server("sqlite", "sqlite"), id="sqlite"),
    *(store for name in ("mysql", "mariadb") for store in own(name, name in mysql.installed())),
]
BROKERS = [
    broker for name, (server, _) in HARDEST.items() for broker in own(name, server.installed())
]


@pytest.mark.parametrize("broker", BROKERS)
@pytest.mark.parametrize("store", STORES)
def test_the_hardest_scenarios_pass(store, broker, tmp_path):
    _, scenario = HARDEST[broker.name]

    run = run_lab(
        tmp_path,
        *("--store", store.name, "--broker", broker.name, "--seconds", "8", "--seed", "7"),
        *("--only", scenario, "--only", STORM),
    )

    assert run.failures() == {}, run.output
    assert run.wrong_sums() == []
    assert run.scenario(scenario)["messages"] > 0
    assert run.scenario(STORM)["kills"] > 0
    assert run.code == 0
