"""A short outage of the consumer's own database must not cost a single delivery.

With a broker that gives up a message after five deliveries, two seconds without a database would
else end in fifty dead letters.
"""

import pytest

from postroom.consumer import Mode
from tests.system.matrix.site import Site, pairs, site
from tests.system.matrix.worker import ATTEMPTS

__all__ = ["site"]

IN_FLIGHT = 50
STORED = pairs("sqlite-embedded", "postgresql-rabbitmq", "postgresql-kafka")
LEFT = pairs(
    "postgresql-embedded", "sqlite-rabbitmq", "sqlite-kafka", "sqlite-nats", "postgresql-redis"
)


@pytest.mark.soak_cases("sqlite-rabbitmq", "sqlite-nats")
@pytest.mark.soak_except("rabbitmq", "sqlite")
@pytest.mark.crash
@pytest.mark.parametrize(
    ("site", "mode"),
    [
        *(
            pytest.param(*one.values, "direct", id=f"{one.id}-direct", marks=one.marks)
            for one in STORED
        ),
        *(
            pytest.param(*one.values, "broker", id=f"{one.id}-broker", marks=one.marks)
            for one in LEFT
        ),
    ],
    indirect=["site"],
)
def test_a_short_outage_burns_no_delivery_budget(site: Site, mode: Mode) -> None:
    orders = {str(number) for number in range(IN_FLIGHT)}

    with site.database.weak() as database, site.life(mode=mode, **database.told) as life:
        assert life.says("Subscribed")
        database.lose()
        site.publish(*orders)
        assert life.says("ConsumerPaused", times=ATTEMPTS + 1)
        database.restore()
        assert life.until(site.settled)
        assert life.end() == 0

    assert sorted(site.effects()) == sorted(orders)
    assert not site.dead()
    attempts = site.database.query("select distinct attempt from effect")
    # Kafka counts no deliveries.
    assert attempts in ([(1,)], [(None,)])
