"""Running attempts in `status`, `show` and `cancel`, with tenants and a consumer's own database."""

import asyncio
import shlex

import pytest

from postroom import Message
from postroom.operations.changes import cancel
from postroom.stores.sqlite import SqliteStore
from tests.support.audit_shop import AUDIT, keep, shop, sql
from tests.support.tenants import tenants
from tests.support.workers import attempt_at, record

__all__ = ["shop", "tenants"]

AT_ONCE = ("--timeout", "0s")


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(cancel, "_LISTED_WITHIN", 0)


def heartbeat(database, message_id, consumer="billing", **fields):
    """List the message as running; return who has cancelled it."""

    async def write():
        store = SqliteStore(f"{database}.db")
        await store.open()
        try:
            message = Message(id=message_id, type="shop.order-placed", key="k", payload=b"")
            attempt = attempt_at(await store.now(), message, **fields)
            await record(store, attempt, consumer=consumer)
            return list((await store.cancellations(consumer)).values())
        finally:
            await store.close()

    return asyncio.run(write())


def test_a_tenants_attempt_is_shown_and_cancelled(shop):
    message_id = keep("bolt", None)
    heartbeat("bolt", message_id, progress="row 7\x1b[2J")

    screen, status = shop.cli("status").out, shop.cli("status", "--json").json
    shown = shop.cli("show", message_id).out
    discarded = shop.cli("discard", message_id, "--yes")
    erased = shop.cli("erase", "--key", "k", "--unsent", "discard", "--yes")
    cancelled = shop.cli("cancel", message_id, *AT_ONCE)

    (attempt,) = status["outboxes"]["bolt"]["consumers"]["billing"]["attempts"]
    assert (attempt["message_id"], attempt["pid"], attempt["attempt"]) == (message_id, 412, 1)
    assert f"running {message_id}  export" in screen
    assert "progress: row 7\\x1b[2J" in screen
    assert "it has been running for" in shown
    assert "\x1b" not in shown
    assert f"postroom --outbox bolt cancel --from billing {message_id}" in shown
    for refused in (discarded, erased):
        assert (refused.code, "cancel`" in refused.err) == (2, True)
    assert (cancelled.code, "outbox bolt: the request to cancel" in cancelled.out) == (1, True)
    assert [actor[:3] for actor in heartbeat("bolt", message_id)] == ["cli"]
    assert (sql("bolt"), sql("bolt", "select action from postroom_audit")) == (
        ["ready"],
        ["cancel"],
    )


def test_the_suggested_command_reaches_a_hung_delivery_in_a_consumers_database(shop):
    message_id = "-a b'; c"
    heartbeat("audit", message_id, "audit", limit=1)

    (problem,) = shop.cli("status", "tenants:audit", "--json").json["problems"]
    _, name, *arguments = shlex.split(problem.partition("dead letter: ")[2].removesuffix(")"))
    cancelled = shop.cli(name, *AT_ONCE, "--json", *arguments).json
    shown = shop.cli("--outbox", "acme", "show", "--json", "--", message_id, AUDIT[1]).json

    assert "beyond its limit of 1s: export in pid 412 on web-1" in problem
    assert [result["outcome"] for result in cancelled["outboxes"].values()] == ["requested"]
    assert (shown["type"], shown["consumers"][0]["state"]) == ("shop.order-placed", "running")


def test_cancel_takes_a_waiting_message_and_explains_the_others(shop):
    waiting, dead = keep("acme", None), keep("bolt")

    answers = [shop.cli("cancel", message_id) for message_id in (waiting, dead, "unknown")]

    assert [answer.code for answer in answers] == [0, 1, 4]
    assert "was cancelled, and will not run" in answers[0].out
    assert "dead discard` deletes it" in answers[1].out
    assert "status` lists what is running" in answers[2].err
    assert (sql("acme"), sql("bolt")) == (["ready"], ["dead"])


def test_cancel_does_not_choose_between_tenants(shop):
    for tenant in ("acme", "bolt"):
        heartbeat(tenant, "m1")

    refused = shop.cli("cancel", "m1")

    assert (refused.code, "--outbox NAME" in refused.err) == (2, True)
    assert heartbeat("acme", "m1") == heartbeat("bolt", "m1") == []
