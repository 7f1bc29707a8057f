"""Real processes, killed at every point: nothing is lost, doubled, out of order or stuck."""

import pytest

from tests.system.crash.running import Run, run_lab

pytestmark = [pytest.mark.xdist_group("scenarios"), pytest.mark.crash, pytest.mark.timeout(600)]

KILLS = {
    "commit-fails": 2,
    "crash-before-publish": 2,
    "crash-before-settle": 2,
    "frozen-with-lock": 1,
    "consumer-before-commit": 4,
    "consumer-after-commit": 4,
    "handlers-fail": 2,
}
NAMES = [*KILLS, "late-verdict"]
"""The scenarios that kill or freeze a process at an exact point. test_demo.py runs all."""


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    return run_lab(tmp_path_factory.mktemp("lab"), "--seed=7", *(f"--only={n}" for n in NAMES))


@pytest.mark.parametrize("name", NAMES)
def test_a_scenario_leaves_nothing_wrong(run: Run, name: str) -> None:
    assert run.wrong(name) == []
    assert run.scenario(name)["messages"] > 0


@pytest.mark.parametrize("name", KILLS)
def test_the_kills_of_a_scenario_really_happen(run: Run, name: str) -> None:
    assert run.scenario(name)["kills"] == KILLS[name]


def test_a_crash_after_the_confirm_sends_again(run: Run) -> None:
    assert run.scenario("crash-before-settle")["resent"] > 0


def test_a_crash_before_the_publish_sends_nothing_twice(run: Run) -> None:
    assert run.scenario("crash-before-publish")["resent"] == 0


def test_what_was_paid_is_what_was_ordered(run: Run) -> None:
    assert run.wrong_sums() == []


def test_the_run_passes_and_says_so(run: Run) -> None:
    assert run.report["passed"]
    assert run.code == 0
    assert "passed: " in run.output
