"""A prolonged rejection of credentials fails `/live`, and other outages do not."""

import asyncio
from datetime import timedelta
from urllib.parse import urlsplit

import asyncpg
import pytest

from postroom import Settings, events
from postroom.connections.failures.outages import outage
from postroom.observe.health import Health
from postroom.outboxes import Outboxes
from postroom.testing.clock import ManualClock
from tests.support.servers import client, needed, postgresql_servers
from tests.support.waiting import until

REFUSED = "the database refused the credentials"
DELAY = timedelta(seconds=30)
FAILURES = {
    "store": lambda error: events.StoreLost(relay="r", error=error, delay=DELAY),
    "broker": lambda error: events.Paused(route="default", error=error, delay=DELAY),
    "consumer": lambda error: events.ConsumerPaused(consumer="c", error=error, delay=DELAY),
    "inbox": lambda error: events.ConsumerPaused(
        consumer="c", error=error, delay=DELAY, stored=True
    ),
    "start": lambda error: events.OutboxFailed(part="relay", error=error, delay=DELAY),
}
each_part = pytest.mark.parametrize("part", ["store", "broker", "consumer", "inbox"])


def started(clock):
    health = Health(elapsed=clock.elapsed)
    health(events.RelayStarted(relay="r", routes=("default",)))
    health(events.Renewed(relay="r", remaining=timedelta(days=1)))
    health(events.ConsumerStarted(consumer="c", topics=()))
    recover(health)
    return health


def recover(health):
    health(events.StoreBack(relay="r"))
    health(events.Reached(route="default"))
    health(events.Subscribed(consumer="c"))
    health(events.ConsumerResumed(consumer="c", stored=True))


def fail(health, clock, part, errors):
    for error in errors:
        clock.advance(DELAY)
        health(FAILURES[part](error))


@each_part
def test_not_live_from_two_minutes_of_rejections_until_a_login_works(part):
    health = started(clock := ManualClock())

    fail(health, clock, part, [REFUSED, "timed out", REFUSED, REFUSED])
    assert health.report().live

    recover(health)  # as a consumer does for its next attempt
    fail(health, clock, part, [REFUSED])
    assert not health.report().live
    assert "restart to load new ones" in health.report().warnings[-1]

    recover(health)
    assert health.report().live


@each_part
def test_an_outage_with_isolated_rejections_stays_live(part):
    health = started(clock := ManualClock())

    fail(health, clock, part, [REFUSED, *["connection refused"] * 20, REFUSED])

    assert health.report().live
    assert not health.report().ready


@pytest.mark.parametrize(
    ("part", "tenants", "live"),
    [
        ("store", ["acme"], True),
        ("consumer", ["acme"], True),
        ("start", ["acme"], True),
        ("store", ["acme", "bolt"], False),
        ("start", ["acme", "bolt"], False),
        ("broker", ["acme"], False),
    ],
)
async def test_one_tenant_does_not_restart_the_others(part, tenants, live, tmp_path):
    urls = {name: f"sqlite:///{tmp_path}/{name}.db" for name in ("acme", "bolt")}
    async with Outboxes(Settings(broker="memory:"), discover=lambda: urls) as outboxes:
        for name in urls:
            health = outboxes[name].health = started(clock := ManualClock())
            if name in tenants:
                fail(health, clock, part, [REFUSED] * 5)
                if part == "start":
                    outboxes[name].failures["relay"] = REFUSED

        assert outboxes.health.report().live is live


def test_pgbouncer_has_one_code_for_rejections_and_outages():
    assert outage(asyncpg.ProtocolViolationError("SASL authentication failed")) == REFUSED
    assert outage(asyncpg.ProtocolViolationError("query_wait_timeout")) != REFUSED


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
def rejected_url(request):
    parts = urlsplit(request.param.url)
    return f"postgresql://dropped:wrong@{parts.hostname}:{parts.port}{parts.path}"


@pytest.mark.parametrize("library", ["psycopg", "psycopg2"])
def test_a_rejection_without_a_sqlstate(rejected_url, library):
    module = client(library)

    with pytest.raises(module.OperationalError) as caught:
        module.connect(rejected_url)

    assert outage(caught.value) == REFUSED


@pytest.mark.soak
async def test_a_rejection_behind_the_timeout_of_a_pool(rejected_url, monkeypatch):
    pools = client("psycopg_pool")
    monkeypatch.setattr("postroom.connections.failures.logins._pool_log.rejected_until", 0)

    def reports_rejection(pool):
        with pytest.raises(pools.PoolTimeout) as caught:
            pool.getconn(timeout=0.1)
        return REFUSED in outage(caught.value)

    with pools.ConnectionPool(rejected_url, min_size=1, open=False) as pool:
        assert await until(lambda: asyncio.to_thread(reports_rejection, pool))
