"""How `postroom lab` is used, and what it says to wrong use."""

import subprocess
from collections.abc import Sequence

import pytest
from typer.testing import CliRunner

from postroom.cli.main import app
from postroom.lab import runner
from postroom.lab.report import Report
from postroom.lab.scenarios import SCENARIOS
from postroom.lab.servers.postgresql import free_port
from tests.system.crash.running import command


def lab(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command(*arguments), capture_output=True, check=False, text=True, timeout=60
    )


@pytest.mark.soak
def test_it_lists_what_it_can_do() -> None:
    done = lab("--list")

    assert done.returncode == 0
    for name in (*(one.name for one in SCENARIOS), "storm", "naive"):
        assert name in done.stdout


@pytest.mark.parametrize(
    "arguments",
    [
        ["--only", "no-such-scenario"],
        ["--plant", "no-such-variant"],
        ["--seconds", "0"],
        ["--json", "/no/such/folder/out.json"],
        ["--keep", "/proc"],
        ["--store", "oracle"],
        ["--broker", "rocket"],
        ["--broker", "amqp:guest"],
        ["--broker", "rabbitmq://guest@127.0.0.1/"],
        ["--only", "broker-killed"],
        ["--only", "broker-locked", "--broker", "amqp://shop@127.0.0.1/"],
        ["--only", "broker-blocked", "--broker", "amqp://shop@127.0.0.1/"],
        ["--only", "wire-cut"],
        ["--only", "pooled", "--store", "mysql"],
        ["--only", "switchover", "--store", "postgresql"],
        ["--store", "mysql://"],
        ["--store", "mysql://shop@127.0.0.1/shop?ssl-mode=required"],
        ["--only", "savepoint-trap", "--store", "postgresql://shop@127.0.0.1/shop"],
        ["--plant", "by-position"],
    ],
)
def test_wrong_use_ends_with_two(arguments: Sequence[str]) -> None:
    done = CliRunner().invoke(app, ["lab", *arguments])

    assert done.exit_code == 2
    assert done.stderr


@pytest.mark.soak
def test_a_variant_that_nothing_catches_here_is_told_where_it_is_caught() -> None:
    done = lab("--plant", "by-position")

    assert "no scenario catches by-position on sqlite" in done.stderr
    assert "--store postgresql --broker embedded" in done.stderr


@pytest.mark.soak
def test_a_broker_where_nobody_answers_ends_with_three() -> None:
    done = lab("--broker", f"amqp://shop:secret@127.0.0.1:{free_port()}/shop")

    assert done.returncode == 3
    assert "cannot be used" in done.stderr
    assert "secret" not in done.stdout + done.stderr


@pytest.mark.soak
@pytest.mark.parametrize("scheme", ["postgresql", "mysql"])
def test_a_database_where_nobody_answers_ends_with_three(scheme: str) -> None:
    done = lab("--store", f"{scheme}://shop:secret@127.0.0.1:{free_port()}/shop")

    assert done.returncode == 3
    assert "cannot be used" in done.stderr
    assert "secret" not in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("arguments", "announced"),
    [
        ([], True),
        (["--only", "poison", "--only", "storm"], True),
        (["--only", "naive"], True),
        (["--only", "poison"], False),
        (["--plant", "no-fence"], False),
    ],
)
def test_the_header_announces_a_storm_only_if_one_runs(arguments, announced, monkeypatch):
    async def run_nothing(plan, *_, **__):
        return Report(seed=plan.seed)

    monkeypatch.setattr(runner, "run", run_nothing)

    done = CliRunner().invoke(app, ["lab", "--seed", "7", *arguments])

    assert done.stderr.startswith("failure lab, seed 7")
    assert ("storm of 15 s" in done.stderr) == announced
