"""The state machine's rules hold on MySQL and MariaDB."""

import re

import pytest
from hypothesis import HealthCheck, settings

from postroom.stores.mysql.connection import MysqlConnection
from tests.properties.fixtures import MysqlFixture
from tests.properties.machine import LONG, STEPS, OutboxMachine, run
from tests.stores.mysql.fixtures import BOTH, empty_tables  # noqa: F401 - a fixture

pytestmark = pytest.mark.soak


@pytest.fixture(params=BOTH)
def machine(request, empty_tables, monkeypatch):  # noqa: F811
    limits = MysqlConnection._limits

    def short_lock_waits(connection, timeout):
        return re.sub(r"(?<=lock_wait_timeout = )\d+", "1", limits(connection, timeout))

    monkeypatch.setattr(MysqlConnection, "_limits", short_lock_waits)

    class MysqlMachine(OutboxMachine):
        sandbox = staticmethod(lambda clock: MysqlFixture(empty_tables(request.param), clock))

    return MysqlMachine


@pytest.mark.timeout(3600 if LONG else 900)
def test_the_rules_hold_on_mysql(machine):
    run(
        machine,
        settings(
            max_examples=300 if LONG else 5,
            stateful_step_count=STEPS,
            suppress_health_check=list(HealthCheck),
        ),
    )
