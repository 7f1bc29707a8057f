"""Read the code blocks of the manual, and run its programs and commands."""

import asyncio
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import takewhile
from pathlib import Path
from typing import Any

import typer.main

from postroom.cli.main import app
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"^```(\w+)(?: title=\"(.+?)\")?\n(.*?)^```$", flags=re.DOTALL | re.MULTILINE)


COMMANDS: Any = typer.main.get_command(app)


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    """A block of code in a page."""

    language: str
    title: str | None
    text: str


def blocks(page: str) -> Iterator[Block]:
    for language, title, text in BLOCK.findall((ROOT / page).read_text()):
        yield Block(language=language, title=title or None, text=text)


def environment() -> dict[str, str]:
    """Return the environment of a person who has activated .venv."""
    programs = Path(sys.executable).parent
    kept = {name: text for name, text in os.environ.items() if not name.startswith("POSTROOM_")}
    return {**kept, "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}", "COLUMNS": "160"}


def matches(shown: str, printed: str) -> bool:
    """Compare what a page shows with what was printed; `...` stands for anything."""
    pattern = re.sub(r"([\[\]*?])", r"[\1]", shown.strip()).replace("...", "*")
    return fnmatchcase(printed.strip(), pattern)


def run(command: str, folder: Path) -> str:
    """Type a command of a page; return what it prints."""
    done = subprocess.run(  # noqa: S602 - the commands stand in our own pages
        command,
        shell=True,
        cwd=folder,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=50,
        check=False,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def run_console(text: str, folder: Path) -> None:
    """Run the commands of a console block, one after the other, and compare what they print."""
    exports = ""
    for command, shown in re.findall(r"^\$ (.+)\n((?:(?!\$ ).*\n)*)", text, flags=re.MULTILINE):
        printed = run(exports + command, folder)
        if command.startswith("export "):  # each command has a shell of its own
            exports += f"{command}\n"
        assert matches(shown, printed), f"{command}\n{printed}"


def follow(page: Iterable[Block], folder: Path) -> None:
    """Save the programs of the page and type its commands."""
    for block in page:
        if block.title is not None:
            (folder / block.title).write_text(block.text)
        elif block.language == "console":
            run_console(block.text, folder)
        else:
            assert block.language == "text", "a block that is neither saved nor run"


def refused(line: str) -> str:
    """Return why the command line would refuse this line, or a shell would change it."""
    if re.search(r"[?*&;]", re.sub(r"'[^']*'|\"[^\"]*\"", "", line.partition(" #")[0])):
        return "a character that the shell reads is not quoted"
    words = shlex.split(line, comments=True)
    words = words[words.index("postroom") + 1 :]
    words = list(takewhile(lambda word: word not in {">", "|"}, words))
    command, known = COMMANDS, {"--help"}
    for word in words:
        known |= {name for each in command.params for name in each.opts}
        children = getattr(command, "commands", {})
        if word.startswith("-"):
            continue
        if children and word in children:
            command = children[word]
        # Neither a placeholder nor the value of a global option.
        elif children and not word.isupper() and not {".", ":"} & set(word):
            return f"there is no command {word!r}"
    known |= {name for each in command.params for name in each.opts}
    unknown = [word for word in words if word.startswith("-") and word.split("=")[0] not in known]
    return f"there are no options {unknown}" if unknown else ""


def wait(holds):
    return asyncio.run(until(lambda: asyncio.to_thread(holds)))


@contextmanager
def running(folder, *arguments, variables=None, **options):
    """Run `python -m`, and stop it with SIGTERM; its output is in the file `log`."""
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(
            [sys.executable, "-m", *arguments],
            cwd=folder,
            env=environment() | (variables or {}),
            stdout=log,
            stderr=log,
            start_new_session=True,
            **options,
        ) as process,
    ):
        try:
            yield
        finally:
            process.terminate()
            try:
                process.wait(60)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                raise
            finally:
                sys.stdout.write((folder / "log").read_text())
