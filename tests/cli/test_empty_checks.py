"""A check that has examined nothing does not pass."""

import pytest

from tests.cli.two_applications import apps, sql  # noqa: F401

# ruff: noqa: F811


@pytest.mark.soak_cases("rehearse")
@pytest.mark.parametrize("command", ["reconcile", "rehearse"])
def test_the_consumers_application_is_refused(apps, command):
    apps.send(1)
    apps.lose_broker()

    result = apps.cli("--app=billing:app", command)

    assert result.code == 1
    assert "producer's application" in result.err
    assert "none missing" not in result.out
    apps.succeed("--app=billing:app", "rehearse", "--sample=0")


@pytest.mark.soak
def test_a_quiet_period_passes_but_a_wrong_filter_does_not(apps):
    apps.send(1)
    apps.bill()
    sql("shop.db", "update postroom_outbox set created_at = 1, settled_at = 2")
    reconcile = ("--app=shop:app", "reconcile", "billing:consumer")

    apps.succeed(*reconcile, "--since=1h")
    assert apps.cli(*reconcile, "--since=1h", "--type=ordr").code == 1
    assert apps.cli("--app=billing:app", "reconcile", "--since=1h").code == 1
    assert apps.succeed(*reconcile, "webhooks", "--json").json["unchecked"] == ["webhooks"]


@pytest.mark.parametrize("command", ["doctor", "status --check", "erase --key=ann"])
def test_a_discovery_without_outboxes(empty_shop, command):
    (empty_shop.path / "no_tenants.py").write_text("def discover(): return {}")
    (empty_shop.path / "postroom.toml").write_text('discovery.callback = "no_tenants:discover"')

    result = empty_shop.cli(*command.split())

    assert result.code == 1
    assert "lists no outbox" in result.out + result.err


@pytest.mark.soak
@pytest.mark.parametrize(
    ("command", "reason"), [("reconcile", "use no broker"), ("rehearse", "no call is unfinished")]
)
def test_an_application_with_only_tasks_is_told_why(empty_shop, command, reason):
    source = "import postroom\napp = postroom.Postroom.from_url('sqlite:///jobs.db')\n"
    (empty_shop.path / "jobs.py").write_text(f"{source}@app.task\ndef greet(): ...\n")
    assert empty_shop.cli("--app=jobs:app", "init").code == 0

    result = empty_shop.cli("--app=jobs:app", command)

    assert result.code == 1
    assert reason in result.err
