"""The same rules over PostgreSQL, on every server that is there."""

import pytest
from hypothesis import HealthCheck, settings

from tests.properties.machine import LONG, STEPS, machine_on, run
from tests.support.servers import Server, needed, postgresql_servers

pytestmark = pytest.mark.soak


@pytest.mark.timeout(3600 if LONG else 900)
@pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
def test_the_rules_hold_on_postgresql(server: Server) -> None:
    run(
        machine_on(server),
        settings(
            max_examples=300 if LONG else 6,
            stateful_step_count=STEPS,
            suppress_health_check=list(HealthCheck),
        ),
    )
