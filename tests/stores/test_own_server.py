"""The documented command runs the conformance suite on a user's database; here on MySQL."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.mysql import database, query
from tests.support.servers import mysql_servers, needed

PAGE = Path(__file__).parents[2] / "docs" / "drivers" / "mssql.md"


def run(directory, url, *more):
    """Run the page's command in a directory without this project's configuration."""
    ((variable, arguments),) = re.findall(
        r"\$ (\w+)=mssql://\S+ \\\s+pytest (.*)", PAGE.read_text()
    )
    # Other plugins are installed here, and take seconds to import.
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "-p pytest_asyncio.plugin"}
    return subprocess.run(
        [sys.executable, "-m", "pytest", *arguments.split(), *more],
        env={**os.environ, **plugins, variable: url},
        cwd=directory,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("selection", ["missing_tables or rollback_leaves", ""])
@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
def test_the_suite_passes_and_leaves_only_what_was_there(server, selection, tmp_path):
    with database(server.url) as url:
        query(url, "create table postroom_outbox (note text)")
        query(url, "insert into postroom_outbox values ('of the application')")

        done = run(tmp_path, f"{url}?prefix=postroom_&connections=3", "-k", selection)

        assert done.returncode == 0, done.stdout
        assert query(url, "show tables") == [("postroom_outbox",)]
        assert query(url, "select note from postroom_outbox") == [("of the application",)]


@pytest.mark.soak
@pytest.mark.parametrize(
    ("url", "fix"),
    [
        ("", "set it to an mssql://"),
        ("mssql://ann:s3cr3t@host", "name a user"),
    ],
)
def test_an_unusable_url_ends_the_run_with_one_message(url, fix, tmp_path):
    done = run(tmp_path, url)

    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert fix in done.stdout
    assert "s3cr3t" not in done.stdout + done.stderr
