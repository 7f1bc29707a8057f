"""The help lists each command under a task, and hints name the commands of the application."""

from typer.main import get_command

from postroom.checks.finding import CONSUMER_PATH, Finding, Program
from postroom.cli.main import app
from postroom.cli.suggestions import for_program
from postroom.store import Kept

ROOT = get_command(app)
SHOP = Program("postroom --app shop:app", has_application=True)


def test_every_command_is_listed_under_a_task():
    assert all(isinstance(command.rich_help_panel, str) for command in ROOT.commands.values())


def test_reprocess_needs_a_consumer(shop):
    result = shop.cli("reprocess", "--since=1h", "--yes")

    assert result.code == 2
    assert "--from" in result.err


def test_reprocess_reports_its_own_action(shop):
    shop.keep(Kept("billing", shop.order()))

    result = shop.cli("reprocess", "--from=billing", "--since=1h", "--yes", "--json")

    assert result.json["action"] == "reprocess"


def test_dev_explains_its_address(empty_shop):
    result = empty_shop.cli("dev", "--listen=9000")

    assert result.code == 2
    assert "127.0.0.1:PORT" in result.err


def test_a_finding_suggests_the_command_of_the_application():
    command = ("dead", "list", "--consumer", CONSUMER_PATH)
    finding = Finding(about="billing", problem="1 dead", command=command)

    assert finding.rendered("eu", SHOP).fix == "postroom --app shop:app --outbox eu dead list"
    assert finding.rendered().fix == "postroom dead list --consumer MODULE:CONSUMER"


def test_only_commands_for_this_application_are_adapted_in_a_hint():
    others = "`postroom init` in an empty folder, `postroom --app A run`, (postroom is) `postroom`"

    hint = for_program(f"`postroom topology MODULE:CONSUMER --apply`; {others}", SHOP)

    assert hint == f"`postroom --app shop:app topology --apply`; {others}"
