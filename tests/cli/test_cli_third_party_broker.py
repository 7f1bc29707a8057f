"""`doctor` and `topology` on a broker whose driver comes from another package."""

from dataclasses import replace

import pytest

from postroom import Postroom, Settings
from postroom.broker import HasTopology, TopologyPart
from postroom.brokers.memory import MemoryBroker
from postroom.connections import sqlite3_transactions


class Minimal:
    """Has no optional part."""

    name = "theirs"

    def __init__(self):
        memory = MemoryBroker()
        self.features = memory.features
        for method in ("open", "close", "ping", "publish", "subscribe"):
            setattr(self, method, getattr(memory, method))


class Inspectable(Minimal, HasTopology):
    state = "missing"

    def topology(self, groups):
        return [
            TopologyPart(kind="topic", name="main-topic", detail="", common=True),
            TopologyPart(kind="topic", name="their-topic", detail="", foreign=True),
            *(TopologyPart(kind="subscription", name=group, detail="") for group in groups),
        ]

    async def apply_topology(self, _groups):
        self.state = "found"

    async def inspect_topology(self, groups, **_options):
        return [replace(part, state=self.state) for part in self.topology(groups)]


@pytest.fixture
def cli_on(shop, monkeypatch):
    """Return a function that runs a command on an application with this broker."""
    (shop.path / "their_shop.py").write_text("app = None\n")
    monkeypatch.syspath_prepend(shop.path)

    def run(broker, *arguments, with_consumer=True):
        app = Postroom(Settings(store="sqlite:///shop.db"), broker=broker)
        if with_consumer:
            billing = app.consumer("billing", begin=sqlite3_transactions(shop.path / "shop.db"))
            billing.on("shop.order-placed")(lambda _message, _connection: None)
        monkeypatch.setattr("their_shop.app", app)
        return shop.cli("--app", "their_shop:app", *arguments)

    return run


def problems(document, kind):
    return [entry["problem"] for entry in document[kind] if entry["about"] == "broker default"]


def test_doctor_names_the_checks_that_a_driver_does_not_offer(cli_on):
    document = cli_on(Minimal(), "doctor", "--json").json

    [note] = problems(document, "notes")
    assert note == (
        "the driver theirs offers no check of whether its topics and queues exist, its backlog, "
        "its dead letters, whether it keeps messages longer than the inbox, its server's settings"
    )


def test_doctor_has_no_such_note_for_a_built_in_driver(cli_on):
    document = cli_on(MemoryBroker(), "doctor", "--json").json

    assert "broker default" in document["asked"]
    assert problems(document, "notes") == []


def test_doctor_reports_missing_resources_until_they_are_created(cli_on):
    broker = Inspectable()

    before = cli_on(broker, "doctor", "--json")
    assert cli_on(broker, "topology", "--apply").code == 0
    after = cli_on(broker, "doctor", "--json")

    assert before.code == 0, "a driver may create them when a consumer subscribes"
    assert problems(before.json, "warnings") == [
        "the topic main-topic does not exist",
        "the topic their-topic does not exist",
        "the subscription billing does not exist",
    ]
    assert before.json["warnings"][1]["cure"] == "have its owner create it"
    assert problems(after.json, "warnings") == []


def test_doctor_says_that_it_checked_no_consumer(cli_on):
    document = cli_on(Inspectable(), "doctor", "--json", with_consumer=False).json

    [note] = problems(document, "notes")
    assert "no consumer's resources were checked" in note


def test_topology_lists_a_common_resource_by_name(cli_on):
    output = cli_on(Inspectable(), "topology").out

    assert "main-topic" in output
    assert "retry delays" not in output
