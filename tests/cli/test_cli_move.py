"""The commands `move` and `retire`, and the warning of `topology`."""

import json
import sys

import pytest

PROGRAM = """
from postroom import Postroom, Route

def application(name, database, function="bill"):
    app = Postroom.from_url(f"sqlite:///{database}", broker="sqlite:///broker.db")

    def bill(order):
        print("billed", order["number"])

    bill.__name__ = bill.__qualname__ = function
    app.consumer(name).on("order", into=dict)(bill)
    return app

old = application("billing", "shop.db")
new = application("invoicing", "shop.db")
rewritten = application("invoicing", "shop.db", "invoice")
extracted = application("invoicing", "invoicing.db")

def show(order, context):
    print(context.consumer, order["number"])

def local(name):
    app = Postroom.from_url("sqlite:///local.db", routes=[Route(consumers=[name])])
    consumer = app.consumer(name, broker=None)
    for kind in ("order", "refund"):
        consumer.on(kind, into=dict)(show)
    return app

local_old, local_new = local("orders"), local("sales")
service = Postroom.from_url("sqlite:///service.db", broker="sqlite:///service-broker.db")
service.consumer("payments").on("order", into=dict)(show)
service.consumer("orders", broker=None)
"""
MOVE = ("--app", "versions:new", "move", "billing", "invoicing")


@pytest.fixture
def cli(empty_shop, monkeypatch):
    """Billing has handled order 1, and order 2 waits in the broker."""
    monkeypatch.setattr("postroom.operations.changes.drain._CHECK_INTERVAL", 0.02)
    (empty_shop.path / "versions.py").write_text(PROGRAM)

    def run(*arguments):
        monkeypatch.delitem(sys.modules, "versions", raising=False)
        return empty_shop.cli(*arguments)

    assert run("--app", "versions:old", "init").code == 0
    for number, command in ((1, "run"), (2, "relay")):
        app = sys.modules["versions"].old
        with app.begin() as session:
            app.put(session, {"number": number}, type="order")
        assert run("--app", "versions:old", command, "--until-empty").code == 0
    return run


def test_a_move_is_previewed_confirmed_and_audited(cli):
    preview = cli(*MOVE, "--dry-run")
    unconfirmed = cli(*MOVE)
    moved = cli(*MOVE, "--yes", "--json")
    handled = cli("--app", "versions:new", "run", "--until-empty")
    records = cli("--app", "versions:new", "audit", "--json").json["records"]

    assert preview.out.splitlines() == [
        "would move order from billing to invoicing",
        "  0 stored messages",
        "  1 message of billing in the broker, of any type",
        "  1 handled id and 0 key versions",
        "billing has no handler left, and would be retired",
    ]
    assert (unconfirmed.code, "would move order" in unconfirmed.err) == (5, True)
    assert moved.json == {
        "action": "move",
        "dry_run": False,
        "types": ["order"],
        "stored": {},
        "queued": 1,
        "ids": 1,
        "versions": 0,
        "retired": True,
        "warnings": [],
    }
    assert "copying ids" in moved.err
    assert handled.out == "billed 2\n"
    (record,) = [record for record in records if record["action"] == "move"]
    assert (json.loads(record["detail"])["from"], record["count"]) == ("billing", 1)


def test_a_move_to_another_database_needs_its_url(cli):
    assert cli("--app", "versions:extracted", "init").code == 0
    move = ("--app", "versions:extracted", "move", "billing", "invoicing", "--yes")

    refused = cli(*move)
    moved = cli(*move, "--from-store", "sqlite:///shop.db")
    handled = cli("--app", "versions:extracted", "run", "--until-empty")

    assert (refused.code, "--from-store URL" in refused.err) == (4, True)
    assert (moved.code, handled.out) == (0, "billed 2\n")


def test_the_undo_of_an_extraction_needs_the_services_database(cli):
    extraction = ("move", "billing", "invoicing", "--from-store", "sqlite:///shop.db", "--yes")
    assert cli("--app", "versions:extracted", "init").code == 0
    assert cli("--app", "versions:extracted", *extraction).code == 0
    undo = ("--app", "versions:old", "move", "invoicing", "billing", "--yes")

    refused = cli(*undo)
    undone = cli(*undo, "--from-store", "sqlite:///invoicing.db")
    handled = cli("--app", "versions:old", "run", "--until-empty")

    assert (refused.code, "--from-store" in refused.err) == (2, True)
    assert (undone.code, handled.out) == (0, "billed 2\n")


def put_with(application, number, kind="order"):
    app = getattr(sys.modules["versions"], application)
    with app.begin() as session:
        app.put(session, {"number": number}, type=kind)


def test_retire_keeps_what_an_old_producer_has_stored_after_a_rename(cli):
    move = ("--app", "versions:local_new", "move", "orders", "sales", "--yes")
    assert cli("--app", "versions:local_old", "init").code == 0
    assert cli("--app", "versions:local_old", "run", "--until-empty").code == 0
    assert cli(*move).code == 0
    put_with("local_old", 3)

    refused = cli("--app", "versions:local_new", "retire", "orders", "--yes")
    moved = cli(*move)
    handled = cli("--app", "versions:local_new", "run", "--until-empty")

    assert (refused.code, "move orders sales` again" in refused.err) == (2, True)
    assert (moved.code, handled.out) == (0, "sales 3\n")


def test_an_extraction_from_a_local_route_leaves_the_rest_of_the_consumer(cli):
    for name in ("local_old", "service"):
        assert cli("--app", f"versions:{name}", "init").code == 0
    put_with("local_old", 3, "refund")
    assert cli("--app", "versions:local_old", "run", "--until-empty").code == 0
    put_with("local_old", 4)
    move = ("move", "orders", "payments", "--from-store", "sqlite:///local.db", "--yes", "--json")

    moved = cli("--app", "versions:service", *move)
    handled = cli("--app", "versions:service", "run", "payments", "--until-empty")

    assert (moved.json["types"], moved.json["retired"]) == (["order"], False)
    assert "payments 4\n" in handled.out


def test_topology_names_the_missing_move(cli):
    before = cli("--app", "versions:new", "topology", "--apply")
    assert cli(*MOVE, "--yes").code == 0
    after = cli("--app", "versions:new", "topology", "--apply")

    assert (before.code, "postroom move billing invoicing" in before.err) == (0, True)
    assert "postroom move" not in after.err


def test_retire_needs_a_known_name_and_a_confirmation(cli):
    retire = ("--app", "versions:new", "retire")

    unknown = cli(*retire, "biling", "--yes")
    taken_over = cli(*retire, "billing", "--yes")
    unconfirmed = cli(*retire, "billing", "--force")
    retired = cli(*retire, "billing", "--force", "--yes")

    assert (unknown.code, "--force" in unknown.err, "billing" in unknown.err) == (4, True, True)
    assert (taken_over.code, "--force" in taken_over.err) == (2, True)
    assert unconfirmed.code == 5
    assert retired.out.splitlines() == [
        "retired billing, and deleted",
        "  0 stored messages",
        "  1 message in its brokers",
        "  1 handled id and 0 key versions",
    ]


@pytest.mark.parametrize(
    "command", [("doctor",), ("retire", "billing", "--dry-run"), ("run", "--until-empty")]
)
def test_a_rename_is_recognized_although_the_function_has_a_new_name_too(cli, command):
    result = cli("--app", "versions:rewritten", *command)

    assert "move billing invoicing" in " ".join((result.out + result.err).split())


def test_a_changed_broker_is_refused_until_it_is_adopted(cli, empty_shop):
    path = empty_shop.path / "versions.py"
    path.write_text(path.read_text().replace("sqlite:///broker.db", "sqlite:///other-broker.db"))
    run = ("--app", "versions:old", "run", "--until-empty")

    refused = cli(*run)
    adopted = cli("--app", "versions:old", "topology", "--adopt", "billing")

    assert refused.code != 0
    assert "`postroom topology --adopt billing`" in " ".join(refused.err.split())
    assert (adopted.code, cli(*run).code) == (0, 0)
