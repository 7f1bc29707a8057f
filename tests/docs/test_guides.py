"""Each guide opens with a program, which prints what the guide shows."""

import pytest

from tests.support.manual import ROOT, blocks, follow, run
from tests.support.postgresql import database

TESTED_ELSEWHERE = {"application", "django", "fastapi", "incident"}
WITHOUT_A_PROGRAM = {
    "existing-system",  # leads to three other guides
    "runbook",  # examines the program of `failures`
}
ALL_GUIDES = {path.stem for path in (ROOT / "docs/guides").glob("*.md")}
GUIDES = sorted(ALL_GUIDES - TESTED_ELSEWHERE - WITHOUT_A_PROGRAM)


def opening(guide):
    """Return the guide's files and commands, up to its first fragment of code."""
    steps = []
    for block in blocks(f"docs/guides/{guide}.md"):
        if block.title is not None or block.language == "console":
            steps.append(block)
        elif steps:
            break
    return steps


def needs_servers(guide):
    return any("POSTGRES_URL" in step.text or "AMQP_URL" in step.text for step in opening(guide))


@pytest.mark.parametrize("guide", GUIDES)
def test_a_guide_opens_with_a_program_and_its_output(guide):
    assert {step.language for step in opening(guide)} >= {"python", "console"}


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("guide", [guide for guide in GUIDES if not needs_servers(guide)])
def test_the_opening(guide, tmp_path):
    follow(opening(guide), tmp_path)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("guide", [guide for guide in GUIDES if needs_servers(guide)])
def test_the_opening_on_servers(guide, postgresql, rabbitmq, tmp_path, monkeypatch):
    monkeypatch.setenv("POSTGRES_URL", postgresql)
    monkeypatch.setenv("AMQP_URL", rabbitmq)

    with database(postgresql) as standby:
        monkeypatch.setenv("STANDBY_URL", standby)
        follow(opening(guide), tmp_path)


@pytest.mark.soak
@pytest.mark.slow
def test_the_opening_of_the_runbook(tmp_path):
    follow(opening("failures")[:1], tmp_path)
    run("postroom --app shop:app init", tmp_path)
    run("python shop.py", tmp_path)
    run("postroom --app shop:app run --until-empty", tmp_path)
    commands = opening("runbook")

    assert commands
    follow(commands, tmp_path)
