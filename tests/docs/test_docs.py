"""The pages' programs and commands run, and print what the pages say."""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from tests.support.manual import ROOT, blocks, follow, matches, refused, run, run_console

PAGES = sorted(
    str(path.relative_to(ROOT))
    for folder in (".", "docs", "examples")
    for path in (ROOT / folder).glob("*.md" if folder == "." else "**/*.md")
)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    "page",
    [
        "docs/tutorial.md",
        "docs/guides/consumers.md",
        "docs/guides/contracts.md",
        "docs/guides/evolving-messages.md",
        "docs/guides/one-database.md",
    ],
)
@pytest.mark.one_case
def test_tutorial(page: str, tmp_path: Path) -> None:
    """A person who types what such a page says gets what it shows."""
    follow(blocks(page), tmp_path)


@pytest.mark.soak
def test_readme_task(tmp_path):
    *_, task = blocks("README.md")
    declaration, _, call = task.text.replace("...", "print(email)").rpartition("\n\n")
    (tmp_path / "shop.py").write_text(
        f"import sqlalchemy\nengine = sqlalchemy.create_engine('sqlite:///shop.db')\n{declaration}"
    )
    (tmp_path / "go.py").write_text(f"from shop import *\nwith app.begin() as session: {call}")

    run("postroom --app shop:app init && python go.py", tmp_path)

    assert run("postroom --app shop:app run --until-empty", tmp_path) == "ada@example.com\n"


def test_readme_example(tmp_path, monkeypatch):
    """The README shows all that a terminal shows, so standard error counts too."""
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    _, _, program, commands, *_ = blocks("README.md")
    follow([program], tmp_path)

    run_console(re.sub(r"(?m)^\$ .+", r"\g<0> 2>&1", commands.text), tmp_path)


def test_the_package_description_has_the_readme_example_and_no_relative_link():
    _, *example = blocks("PYPI.md")
    _, _, program, commands, *_ = blocks("README.md")

    assert [block.text for block in example] == [program.text, commands.text]
    assert re.findall(r"\]\((?!https://).+?\)", (ROOT / "PYPI.md").read_text()) == []


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("name", ["application", "flask", "fastapi"])
@pytest.mark.one_case
def test_a_first_application_on_servers(name, postgresql, rabbitmq, tmp_path, monkeypatch):
    monkeypatch.setenv("DATABASE_URL", postgresql.replace(":", "+psycopg:", 1))
    monkeypatch.setenv("AMQP_URL", rabbitmq)
    monkeypatch.setenv("BROKER_URL", rabbitmq)
    page = blocks(f"docs/guides/{name}.md")

    follow(
        (block for block in page if block.language != "sh" and "curl" not in block.text), tmp_path
    )


@pytest.mark.soak
@pytest.mark.parametrize(
    "page",
    ["docs/guides/sqlalchemy.md", "docs/reference/operations.md"],
)
def test_program_and_its_output(page: str, tmp_path: Path) -> None:
    """The program of the page prints what the page says."""
    program, shown = next(
        (first, second)
        for first, second in pairwise(blocks(page))
        if (first.language, second.language) == ("python", "text")
    )
    (tmp_path / "shop.py").write_text(program.text)

    run = subprocess.run(
        [sys.executable, "shop.py"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=50,
        check=False,
    )

    assert matches(shown.text, run.stdout), run.stdout + run.stderr


@pytest.mark.soak
@pytest.mark.parametrize("page", ["docs/guides/testing.md"])
def test_the_tests_of_a_guide_pass(page: str, tmp_path: Path) -> None:
    for block in blocks(page):
        if block.title is not None:
            (tmp_path / block.title).write_text(block.text)

    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:asyncio"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=50,
        check=False,
    )

    assert run.returncode == 0, run.stdout + run.stderr


@pytest.mark.parametrize("page", [page for page in PAGES if page.startswith("docs/guides/")])
def test_every_python_block_is_python(page: str) -> None:
    for block in blocks(page):
        if block.language == "python":
            compile(block.text, page, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


def typed(page: str) -> Iterator[str]:
    """Go through the `postroom ...` commands of a page, in blocks and within sentences."""
    text = (ROOT / page).read_text()
    command = r"(?:\w+=(?:'[^'\n]*'|\S+) )*postroom [-\w][^`\n]*"
    yield from re.findall(rf"^(?:\$ )?({command})$", text, re.MULTILINE)
    yield from re.findall(rf"`({command})`", text)


@pytest.mark.parametrize("page", PAGES)
def test_every_command_of_a_page_exists(page: str) -> None:
    assert {line: why for line in typed(page) if (why := refused(line))} == {}


def test_a_wrong_command_would_be_found() -> None:
    assert "'--store'" in refused("postroom init --store sqlite:///shop.db")
    assert "'unde'" in refused("POSTROOM_STORE=a postroom unde list")
    assert "'lst'" in refused("postroom dead lst --from billing")
    assert "quoted" in refused("POSTROOM_STORE=postgresql://db/shop?schema=a postroom init")
    assert not refused("POSTROOM_STORE='postgresql://db/shop?schema=a' postroom init --json")
    assert sum(len(list(typed(page))) for page in PAGES) > 50
