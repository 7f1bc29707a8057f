"""Only `postroom lab` loads the lab."""

import subprocess
import sys

import pytest

from postroom.cli.commands.lab_run import PLANTS

SCRIPT = """
import sys
from typer.testing import CliRunner
from postroom.cli.main import app

for command in ("--help", "schema", "lab --list"):
    assert CliRunner().invoke(app, command).exit_code == 0
    print("postroom.lab" in sys.modules)
"""


@pytest.mark.usefixtures("empty_shop")
def test_only_the_lab_command_imports_the_lab():
    ended = subprocess.run(
        [sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True, timeout=120
    )

    assert ended.stdout.split() == ["False", "False", "True"]


def test_the_help_of_the_lab_lists_the_planted_bugs(empty_shop):
    text = empty_shop.cli("lab", "--help", COLUMNS="1000").out

    assert all(name in text for name in PLANTS)
