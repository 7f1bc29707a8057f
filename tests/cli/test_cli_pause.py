"""`pause` and `resume` with tenants, and with a consumer that has its own database."""

from tests.support.audit_shop import AUDIT, keep, shop, sql
from tests.support.tenants import put, tenants

__all__ = ["shop", "tenants"]


def test_a_run_until_empty_ends_and_names_the_paused_tenants(shop):
    put("acme")
    put("bolt")
    shop.cli("--outbox", "acme", "pause", "--route", "orders", "--reason", "moving")
    shop.cli("--outbox", "bolt", "pause", "billing", "--consumer", "tenants:billing")

    paused = shop.cli("run", "tenants:billing", "--until-empty", "--json")
    status = shop.cli("--outbox", "acme", "status", "--json").json
    (row,) = shop.cli("--outbox", "acme", "find", "--json").json["messages"]
    assert "it is paused by cli" in shop.cli("--outbox", "acme", "show", row["id"]).out
    resumed = shop.cli("resume", "--route", "orders", "--json").json["outboxes"]

    assert (paused.code, paused.json["sent"], paused.json["handled"]) == (1, 1, 0)
    assert "outbox acme: not empty: route orders is paused by cli" in paused.err
    assert "outbox bolt: not empty: consumer billing is paused by cli" in paused.err
    assert status["outbox"]["routes"]["orders"]["operator_pause"]["reason"] == "moving"
    assert (resumed["acme"]["changed"], resumed["bolt"]["changed"]) == (True, False)


def test_a_consumer_is_paused_in_its_own_database(shop):
    keep("audit", None, "audit")

    unnamed, named = shop.cli("pause", "audit"), shop.cli("pause", "audit", *AUDIT)

    assert unnamed.code != 0
    assert "add --consumer MODULE:CONSUMER" in unnamed.err
    assert "consumer audit is paused" in named.out
    assert sql("audit", "select action from postroom_audit") == ["pause"]
    assert "postroom resume audit --consumer tenants:audit" in str(
        shop.cli("status", "tenants:audit", "--json").json["problems"]
    )
