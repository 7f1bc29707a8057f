"""A resumed run repeats exactly the tests that did not pass."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TESTS = """
import pathlib, pytest

BROKEN = not pathlib.Path("fixed").exists()

@pytest.fixture(autouse=True)
def log(request):
    with open("ran", "a") as ran:
        print(request.function.__name__, file=ran)

@pytest.fixture
def teardown():
    yield
    assert not BROKEN

@pytest.mark.xdist_group("group")
def test_passes(): ...
def test_fails(): assert not BROKEN
def test_fails_in_teardown(teardown): ...
def test_is_skipped(): BROKEN and pytest.skip()
"""
UNFINISHED = ["test_fails", "test_fails_in_teardown", "test_is_skipped"]


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, pytest.param(2, marks=pytest.mark.soak)])
def test_a_resumed_run_repeats_only_what_did_not_pass(tmp_path, workers):
    (tmp_path / "test_sample.py").write_text(TESTS)

    def run(*options):
        (tmp_path / "ran").write_text("")
        command = "-m pytest -p xdist -p tests.support.progress --progress=passed --dist=loadgroup"
        done = subprocess.run(
            [sys.executable, *command.split(), f"-n{workers}", *options],
            cwd=tmp_path,
            env=os.environ
            | {
                "PYTHONPATH": str(ROOT),
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
                "PYTEST_ADDOPTS": "",
            },
            capture_output=True,
            check=False,
        )
        return done.returncode, sorted((tmp_path / "ran").read_text().split())

    assert run() == (1, [*UNFINISHED, "test_passes"])
    log = (tmp_path / "passed.log").read_text()
    assert " passed test_sample.py::test_passes\n" in log
    assert " skipped test_sample.py::test_is_skipped\n" in log
    assert " failed test_sample.py::test_fails_in_teardown\n| " in log
    assert "def test_fails(): assert not BROKEN" in log
    (tmp_path / "fixed").touch()
    assert run() == (0, UNFINISHED)
    assert run() == (0, [])
    assert run("-k", "no_such_test") == (pytest.ExitCode.NO_TESTS_COLLECTED, [])
