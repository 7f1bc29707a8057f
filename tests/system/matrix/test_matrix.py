"""One effect each, whatever happens, on each kind of database and broker.

Real consumers in processes of their own, on the pairs that the tests name, and on no others.
"""

import signal

import pytest

from tests.system.matrix.brokers import GROUPS
from tests.system.matrix.site import Site, first, pairs, site
from tests.system.matrix.worker import FAILS, KILLS, STARTS, WAITS

__all__ = ["site"]

pytestmark = [
    pytest.mark.crash,
    pytest.mark.soak_cases("mariadb", "mysql", "servicebus", "sqlite-rabbitmq"),
]

WHOLE = pairs(
    "sqlite-embedded", "postgresql-rabbitmq", "postgresql-kafka", "mysql-rabbitmq", "mariadb-kafka"
)
"""Tried with everything."""
OTHERS = pairs(
    "sqlite-nats", "postgresql-redis", "sqlite-rabbitmq", "sqlite-kafka", "postgresql-servicebus"
)
"""Tried with what the broker has a part in."""
everywhere = pytest.mark.parametrize(
    "site", WHOLE + OTHERS + pairs("postgresql-sqs"), indirect=True
)
# Two groups need SNS, which only moto has.
with_two_groups = pytest.mark.parametrize(
    "site", WHOLE + OTHERS + pairs("postgresql-sns"), indirect=True
)
whole = pytest.mark.parametrize("site", WHOLE, indirect=True)


# The kill after the commit also needs a redelivery.
@pytest.mark.soak_except("before the acknowledgement", "postgresql-rabbitmq")
@pytest.mark.soak_cases("sqlite-kafka", "sqs")
@everywhere
@pytest.mark.parametrize(
    ("moment", "done"),
    [
        pytest.param("Handled", [], id="before the commit"),
        pytest.param("Committed", ["a"], id="before the acknowledgement"),
    ],
)
def test_killed(site: Site, moment: str, done: list[str]) -> None:
    site.publish("a", "b", "c", key="ann")

    killed = site.dies(dies_at=moment, concurrency=1)
    between = site.effects()
    site.work_off()

    assert killed == -signal.SIGKILL
    assert between == done
    assert site.effects() == ["a", "b", "c"]
    assert not site.dead()


@pytest.mark.parametrize("site", pairs("postgresql-kafka"), indirect=True)
def test_frozen_in_the_middle_of_a_transaction(site: Site) -> None:
    """The server ends it, as the guide for operators asks for, and another process goes on."""
    with site.life() as frozen:
        assert frozen.says("Subscribed")
        site.publish("a", payload=WAITS, key="ann")
        assert frozen.says("Handling")
        frozen.signal(signal.SIGSTOP)
        site.publish("b", key="ann")
        with site.life() as other:
            other.go()
            assert other.says("Acknowledged", times=2)
            assert other.until(site.settled)  # they may have been stored first
            codes = [other.end()]
        frozen.signal(signal.SIGCONT)
        codes.append(frozen.end())

    assert codes == [0, 0]
    assert site.effects() == ["a", "b"]
    assert not site.dead()


# The inbox recognizes copies, whatever the broker.
@pytest.mark.soak_except("sqlite-embedded")
@whole
@pytest.mark.parametrize(
    "sent",
    [
        pytest.param("a a b", id="a duplicate"),
        pytest.param("a b a b a", id="an old copy after a newer message"),
    ],
)
def test_copies(site: Site, sent: str) -> None:
    site.publish(*sent.split(), key="ann")

    site.work_off()

    assert site.effects() == ["a", "b"]
    assert not site.dead()


@pytest.mark.soak_cases("kafka", "nats", "redis", "sns")
@with_two_groups
def test_copies_in_two_processes_at_the_same_time(site: Site) -> None:
    """The second waits for the first to end its transaction, and has nothing to do then."""
    with site.life(group=GROUPS[0]) as one, site.life(group=GROUPS[1]) as other:
        assert one.says("Subscribed")
        assert other.says("Subscribed")
        site.publish("a", payload=WAITS)
        winner = first("Handling", one, other)
        loser = other if winner is one else one
        both = loser.says("Handling", within=0.5)
        winner.go()
        loser.go()
        assert winner.says("Acknowledged")
        assert loser.says("Acknowledged")
        codes = one.end(), other.end()

    assert not both
    assert codes == (0, 0)
    assert loser.said["Duplicate"] >= 1  # the broker may redeliver while it waits
    assert site.effects() == ["a"]


@pytest.mark.soak_cases("postgresql-kafka")
@whole
def test_a_message_that_always_fails(site: Site) -> None:
    """It is given up with its reason, and neither its key nor others wait for ever."""
    site.publish("bad", payload=FAILS, key="ann")
    site.publish("a", "b", key="ann")
    site.publish("c", key="bob")

    site.work_off()

    assert [id_ for id_ in site.effects() if id_ != "c"] == ["a", "b"]
    assert sorted(site.effects()) == ["a", "b", "c"]
    [(dead, reason)] = site.dead().items()
    assert dead == "bad"
    assert "nobody can read" in reason


@pytest.mark.soak_except("postgresql-rabbitmq")
@everywhere
def test_a_message_that_kills_the_process(site: Site) -> None:
    """It is given up without running again; what was in flight beside it is not."""
    site.publish("a")
    site.publish("bad", payload=KILLS)
    site.publish("b", "c")

    codes = site.work_off()

    # A first delivery is not counted, but Service Bus suspects what is older than the process.
    uncounted = 0 if site.place.url.startswith("servicebus:") else 1
    assert codes.count(1) == STARTS + uncounted
    assert sorted(site.effects()) == ["a", "b", "c"]
    [(dead, reason)] = site.dead().items()
    assert dead == "bad"
    assert f"started {STARTS} times" in reason
