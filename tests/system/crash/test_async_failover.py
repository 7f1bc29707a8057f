"""One failover with lost commits in each scenario; `--failovers` runs more."""

import pytest

from postroom.lab.servers import mysql, postgresql
from tests.support.servers import missing
from tests.system.crash.running import run_lab

pytestmark = [pytest.mark.soak, pytest.mark.lab, pytest.mark.crash, pytest.mark.slow]


@pytest.mark.parametrize(
    ("store", "name"),
    [
        ("postgresql", "async-failover"),
        ("postgresql", "two-primaries"),
        ("mariadb", "consumer-failover"),
    ],
)
def test_surviving_orders_take_effect_once_in_both_services(store, name, tmp_path):
    if not (postgresql.installed() if store == "postgresql" else store in mysql.installed()):
        missing(store)

    run = run_lab(tmp_path, "--store", store, "--only", name)

    assert run.failures() == {}, run.output
    assert run.wrong_sums() == []
    assert run.scenario(name)["killed"] == {"server": 1}
    assert "billing_ledger" in run.scenario(name)["effect_amounts"]
    assert "until a new order is sent" in run.output
