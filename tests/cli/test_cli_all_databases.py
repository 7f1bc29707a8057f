"""The operator commands cover all tenants and the consumers' own databases at once."""

import asyncio
import signal
from datetime import timedelta

import pytest

from postroom import Message, Postroom, Settings
from postroom.operations.changes.execute import Executor
from postroom.operations.changes.watchers import RowWatcher
from tests.support.audit_shop import AUDIT, PARKED, WAITING, keep, shop, sql
from tests.support.tenants import discover, put, tenants

__all__ = ["shop", "tenants"]


def reject(group):
    async def work():
        async with Postroom(Settings(store="memory:", broker="sqlite:///broker.db")) as postroom:
            broker, message = (
                postroom.brokers["default"],
                Message(type="t", topic=group, payload=b""),
            )
            async with broker.subscribe([group], group=group, prefetch=1) as deliveries:
                await broker.publish([message], timeout=timedelta(seconds=30))
                await (await anext(deliveries)).reject("broken")

    asyncio.run(work())


@pytest.mark.soak_except("discard --key k")
@pytest.mark.parametrize(
    ("command", "outcome", "states"),
    [
        ("dead replay", PARKED, ["ready"]),
        ("held release --all", PARKED, ["dead"]),
        ("retry", WAITING, ["ready"]),
        ("discard --key k", WAITING, []),
    ],
)
def test_a_change_reaches_every_database_that_is_up(shop, command, outcome, states):
    for database, consumer in (("acme", "billing"), ("bolt", "billing"), ("audit", "audit")):
        keep(database, outcome, consumer)
    discover(shop, "bolt", a_broken="sqlite:///tenants.py")
    assert shop.cli("held", "list", *AUDIT, "--json").json["count"] == 3

    ended = shop.cli(*command.split(), *AUDIT, "--yes", "--json")

    assert (ended.code, ended.json["count"]) == (3, 3)
    assert "warning: outbox a_broken: " in ended.err
    assert ended.json["outboxes"]["a_broken"]["error"]
    assert [sql(database) for database in ("acme", "bolt", "audit")] == [states] * 3
    assert shop.cli("held", "list", *AUDIT, "--json").json["count"] == 0
    assert shop.cli("audit", *AUDIT, "--json").json["count"] == 3


@pytest.mark.parametrize(
    "command", ["dead groups", "dead list", "held list", "audit", "prune", "dead replay --yes"]
)
def test_a_consumers_database_that_is_down_is_a_warning(shop, command):
    keep("acme")
    (shop.path / "audit.db").write_text("not a database" * 100)

    ended = shop.cli(*command.split(), *AUDIT, "--outbox", "acme", "--json")

    assert (ended.code, ended.json.get("count", 1)) == (3, command != "audit")
    assert "warning: the database of audit cannot be used" in ended.err


def test_groups_add_up_and_a_shared_group_counts_once(shop):
    keep("acme"), keep("bolt"), reject("billing@bolt"), reject("mail")

    billing, mail = shop.cli("dead", "groups", "--json").json["groups"]
    causes = ("--cause", billing["id"], "--cause", mail["id"].upper())

    assert (billing["count"], billing["outboxes"], mail["count"]) == (3, {"acme": 1, "bolt": 2}, 1)
    assert "acme (1), bolt (2)" in shop.cli("dead", "groups").out
    assert shop.cli("dead", "list", *causes, "--json").json["total"] == 4
    assert shop.cli("dead", "discard", "--from", "billing", "1", "--yes").code == 2
    assert shop.cli("dead", "discard", *causes, "--yes", "--json").json["count"] == 4


def test_an_id_or_consumer_is_unknown_only_if_no_outbox_has_it(shop):
    ids = keep("acme"), keep("bolt", consumer="mail")

    assert shop.cli("dead", "discard", *ids, "other", "--yes").code == 4
    assert shop.cli("held", "list", "--from", "other").code == 4
    assert "bolt" in shop.cli("held", "list", "--from", "mail").out
    assert shop.cli("dead", "show", ids[1], "--json").json["outbox"] == "bolt"
    assert shop.cli("dead", "discard", *ids, "--yes", "--json").json["count"] == 2


@pytest.mark.parametrize(("limit", "left"), [(1, 2), (2, 1)])
def test_the_limit_is_for_all_outboxes_together(shop, limit, left):
    keep("acme"), keep("bolt"), keep("bolt", consumer="mail")

    ended = shop.cli("dead", "discard", "--limit", str(limit), "--yes", "--json")

    assert (ended.json["count"], sql("acme"), sql("bolt")) == (limit, [], ["dead"] * left)


def test_a_guard_of_one_outbox_refuses_the_whole_change(shop):
    put("acme", size=2000), put("bolt", size=2000), shop.cli("relay", "--once")
    sql("bolt", "update postroom_outbox set created_at = 1")

    ended = shop.cli("dead", "replay", "--yes")

    assert (ended.code, sql("acme")) == (2, ["dead"])
    assert "outbox bolt" in ended.err


def test_a_controlled_replay_that_stops_leaves_the_other_outboxes(shop):
    keep("acme"), keep("bolt")

    ended = shop.cli("dead", "replay", "--canary", "1", "--timeout", "10ms", "--yes", "--json")

    assert (ended.code, ended.json["stopped"], ended.json["left"]) == (1, "not_running", 2)
    assert list(ended.json["outboxes"]) == ["acme"]


def test_settings_with_a_store_change_the_others_only_on_request(shop):
    keep("acme"), keep("bolt"), keep("audit")
    discard, store = (
        ("dead", "discard", "--all", "--yes", "--json"),
        {"POSTROOM_STORE": "sqlite:///audit.db"},
    )

    assert shop.cli(*discard, **store).json["count"] == 1
    assert "--outbox '*' dead replay" in shop.cli("dead", "groups", "--outbox", "*", **store).err
    assert shop.cli(*discard, "--outbox", "*", **store).json["count"] == 2


def test_reprocessing_and_pruning_in_a_consumers_database(shop):
    handled = "update postroom_outbox set state = 'sent', settled_at = 1"
    message_id = keep("audit", None, "audit")
    sql("audit", handled)

    assert shop.cli("reprocess", message_id, "--from", "audit", *AUDIT, "--yes").code == 0
    assert sql("audit", "select action from postroom_audit") == ["reprocess"]
    sql("audit", handled)
    assert shop.cli("prune", *AUDIT, "--json").json["sent"] == 1


@pytest.mark.parametrize(
    ("down", "options"), [("audit", ()), ("audit", ("--outbox=bolt",)), ("acme", ())]
)
def test_a_message_in_a_database_that_is_down_is_not_called_missing(shop, down, options):
    message_id = keep(down, consumer="audit")
    (shop.path / f"{down}.db").write_text("not a database" * 100)

    ended = shop.cli("dead", "show", message_id, *AUDIT, *options)

    assert ended.code == 3
    assert ended.err.count("warning: ") == 1


def test_a_consumers_own_database_belongs_to_no_outbox(shop):
    keep("audit", consumer="audit")

    ended = shop.cli("--outbox=bolt", "dead", "discard", "--from", "audit", *AUDIT, "--dry-run")
    findings = shop.cli("doctor", "tenants:audit", "--json").json["findings"]

    assert "with the messages of every outbox" in ended.err
    (dead,) = [finding for finding in findings if "1 dead" in finding["problem"]]
    assert dead["outboxes"] == []
    assert dead["cure"] == "postroom dead list --from audit --consumer tenants:audit"


def test_a_consumers_database_that_is_down_is_unhealthy_with_one_outbox_or_many(shop):
    (shop.path / "audit.db").write_text("not a database" * 100)

    for option in ((), ("--outbox", "acme")):
        assert shop.cli("status", "tenants:audit", *option, "--json").json["health"] == "unhealthy"


def test_status_shows_an_unnamed_consumer_in_a_named_consumers_database(shop):
    keep("audit", consumer="mail")

    status = shop.cli("status", "tenants:audit", "--outbox", "acme", "--json").json

    assert status["consumers"]["mail"]["dead"] == 1
    suggested = [text for text in status["problems"] if text.startswith("consumer mail: ")]
    assert len(suggested) == 2
    for problem in suggested:
        variable, _, *command = problem[problem.index("POSTROOM_STORE") : -1].split()
        command += ["--yes"] * ("replay" in command)
        assert shop.cli(*command, "--json", **dict([variable.split("=")])).json["count"] == 1


@pytest.mark.parametrize("control", [(), ("--rate", "1000")])
def test_an_interrupted_replay_counts_the_outboxes_that_are_done(shop, monkeypatch, control):
    keep("acme"), keep("bolt")

    async def replay(self, refs):
        if sql("acme") == ["dead"]:
            count = await change(self, refs)
            sql("acme", "delete from postroom_outbox")  # as its consumer would
            return count
        signal.raise_signal(signal.SIGINT)
        return await change(self, refs)

    async def is_running(_watcher):
        return None

    change = Executor.change
    monkeypatch.setattr(Executor, "change", replay)
    monkeypatch.setattr(RowWatcher, "not_running", is_running)

    ended = shop.cli("dead", "replay", *control, "--yes", "--json")

    assert (ended.code, ended.json["outboxes"]["acme"]["count"]) == (130, 1)
    if control:
        assert [ended.json[name] for name in ("count", "total", "succeeded")] == [2, 2, 1]
        assert ended.json["stopped"] == "cancelled"
    else:
        assert "outbox bolt may be partly changed" in ended.err


def test_find_covers_all_outboxes_and_a_consumers_own_database(shop):
    ids = keep("bolt"), keep("audit", consumer="audit")

    messages = shop.cli("find", "tenants:audit", "--json").json["messages"]
    suggested = shop.cli("find", "tenants:audit").err.partition("timeline: postroom ")[2]

    assert sorted(message["id"] for message in messages) == sorted(ids)
    assert shop.cli(*suggested.split(), "--json").json["id"] == messages[0]["id"]
