"""Report, repair and clear the messages that a broker deleted unread."""

import sys
from uuid import uuid4

import pytest
import redis

from tests.brokers.redis.fixtures import forget
from tests.support.servers import needed, redis_servers

CONSUMER = """
from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

consumer = Consumer("billing", begin=sqlite3_transactions("%(db)s"), store=SqliteStore("%(db)s"))
handled = []

@consumer.on("shop.order-placed")
def handle(message, context):
    handled.append(message.id)
"""
BILLING = "gap_billing:consumer"


@pytest.fixture(params=needed(redis_servers()[:1], "Redis"))
def stream(request, empty_shop, monkeypatch):
    """The URL and the stream of a shop that publishes to Redis."""
    url, prefix = request.param.url, f"gaps-{uuid4().hex[:8]}"
    monkeypatch.delitem(sys.modules, "gap_billing", raising=False)
    settings = f'store = "sqlite:///shop.db"\nbroker = "{url}?prefix={prefix}"\n'
    (empty_shop.path / "postroom.toml").write_text(settings)
    yield url, f"{prefix}:shop.order-placed"
    forget(url, prefix)


def lose(shop, stream, count):
    url, key = stream
    ids = shop.put(*map(shop.order, range(count)))
    assert shop.cli("relay", "--until-empty").code == 0
    with redis.Redis.from_url(url) as client:
        client.xtrim(key, 0, approximate=False)
    return ids


@pytest.mark.soak_cases("billing.db")
@pytest.mark.parametrize("database", ["shop.db", "billing.db"])
def test_a_gap_is_a_problem_until_it_is_cleared(empty_shop, stream, database):
    shop = empty_shop
    (shop.path / "gap_billing.py").write_text(CONSUMER % {"db": database})
    assert shop.cli("init").code == 0
    assert shop.cli("init", POSTROOM_STORE=f"sqlite:///{database}").code == 0
    assert shop.cli("topology", BILLING, "--apply").code == 0
    lost = lose(shop, stream, 10)

    status = shop.cli("status", BILLING, "--check", "--json")
    assert status.code == 1
    (problem,) = status.json["problems"]
    assert "group billing: the broker deleted 10 unread messages of shop.order-placed" in problem
    assert f"postroom reconcile {BILLING} --from billing --repair" in problem
    assert shop.cli("status", "--check").code == shop.cli("doctor", BILLING).code == 1

    assert shop.cli("reconcile", BILLING, "--from", "billing", "--repair", "--yes").code == 0
    assert shop.cli("consume", BILLING, "--until-empty").code == 0
    assert sorted(sys.modules["gap_billing"].handled) == sorted(lost)
    clear = "reconcile", BILLING, "--from", "billing", "--clear-gaps"
    assert shop.cli(*clear).code == 5
    assert shop.cli(*clear, "--repair").code == 2
    assert shop.cli(*clear, "--dry-run", "--json").json["cleared"] == 0
    assert shop.cli("status", BILLING, "--check").code == 1

    assert shop.cli(*clear, "--yes", "--json").json["cleared"] == 10
    assert shop.cli("status", BILLING, "--check").code == 0
    assert "clear-gap" in shop.cli("audit", POSTROOM_STORE=f"sqlite:///{database}").out

    lose(shop, stream, 3)
    assert "deleted 3 unread" in shop.cli("status", BILLING, "--json").json["problems"][0]
