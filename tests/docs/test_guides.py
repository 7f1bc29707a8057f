"""Each guide opens with a program, which prints what the guide shows."""

import re

import pytest

from tests.support.manual import ROOT, blocks, follow, run
from tests.support.postgresql import database

TESTED_ELSEWHERE = {"application", "django", "fastapi", "incident", "recipes"}
WITHOUT_A_PROGRAM = {
    "runbook",  # examines the program of `failures`
}
EXPLAINED = {
    "failover": "server has changed",
    "existing-consumer": "AMQP cannot tell whether",
    "periodic": "set health.on_demand",
}
"""The warnings that these guides are about, or tell how to end."""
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


def warnings_after(guide, folder):
    """Return the warnings of `status` and `doctor` for each application that the guide has run."""
    text = "".join(step.text for step in opening(guide) if step.language == "console")
    exports = "".join(f"{line}\n" for line in re.findall(r"(?m)^\$ (export .+)", text))
    program = r"\b((?:flask --app \S+ )?postroom(?: --app \S+)?)"
    programs = set(re.findall(rf"{program} (?:run|consume|relay)\b", text))
    # A problem may be the guide's subject, such as a dead letter.
    outputs = [
        run(f"{exports}{program} {command} 2>&1; test $? -lt 2", folder)
        for program in programs
        for command in ("status", "doctor")
    ]
    warnings = re.findall(r"(?m)^(?:! )?warning: .+", "\n".join(outputs))
    return [text for text in warnings if guide not in EXPLAINED or EXPLAINED[guide] not in text]


def needs_servers(guide):
    return any("POSTGRES_URL" in step.text or "AMQP_URL" in step.text for step in opening(guide))


@pytest.mark.parametrize("guide", GUIDES)
def test_a_guide_opens_with_a_program_and_its_output(guide):
    assert {step.language for step in opening(guide)} >= {"python", "console"}


def test_the_opening_of_the_guide_for_a_port_is_the_whole_page():
    assert opening("existing-consumer") == list(blocks("docs/guides/existing-consumer.md"))


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("guide", [guide for guide in GUIDES if not needs_servers(guide)])
@pytest.mark.one_case
def test_the_opening(guide, tmp_path):
    follow(opening(guide), tmp_path)

    assert warnings_after(guide, tmp_path) == []


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("guide", [guide for guide in GUIDES if needs_servers(guide)])
@pytest.mark.one_case
def test_the_opening_on_servers(guide, postgresql, rabbitmq, tmp_path, monkeypatch):
    monkeypatch.setenv("POSTGRES_URL", postgresql)
    monkeypatch.setenv("AMQP_URL", rabbitmq)

    with database(postgresql) as standby:
        monkeypatch.setenv("STANDBY_URL", standby)
        follow(opening(guide), tmp_path)

        assert warnings_after(guide, tmp_path) == []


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
