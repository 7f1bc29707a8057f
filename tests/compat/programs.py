"""Copy the programs of a release's manual, and run such a copy.

A copy has a page's files and commands, in the page's own blocks of Markdown. It keeps what the
programs print and each exit code, but no table or sentence of a command, whose wording may change.
"""

import json
import multiprocessing
import os
import re
import runpy
import shlex
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.manual import blocks, environment, matches, run

# Their openings need no server, and wait for no retry.
GUIDES = """
    alembic archive changing cloudevents console consumers contracts django django-tasks erase
    evolving-messages existing-formats failures flask middleware monitoring one-database outboxes
    own-loop periodic reconcile run running-work saga sensitive sqlalchemy tasks testing tracing
    unique webhooks
"""
# These run after the guide `monitoring`, which leaves a sent message and a dead letter.
JSON_COMMANDS = [
    "status",
    "doctor",
    "find",
    "dead list",
    "dead groups",
    "dead replay --from billing --yes",
    "run --until-empty",
    "reconcile",
    "rehearse",
    "prune --dry-run",
    "pause billing",
    "audit",
]
_COMMAND = re.compile(r"(?m)^\$ (.+)\n((?:(?!\$ ).*\n)*)")
_PRINTS_OWN_TEXT = re.compile(r"\bpostroom (?!.*(?:\b(?:run|consume|relay) |--json))")
_TIMEOUT = 50

# A new interpreter for each command would spend most of its time on these imports.
_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload(
    [
        __name__,
        "sqlalchemy.orm",
        "sqlalchemy.dialects.sqlite",
        "postroom.consumer.runtime",
        "postroom.stores.sqlite",
        "postroom.brokers.sqlite",
        "postroom.integrations.sqlalchemy",
    ]
)


def _without_wording(match):
    command, shown = match.groups()
    if shown and _PRINTS_OWN_TEXT.search(command):
        shown = "...\n" + "".join(re.findall(r"(?m)^exit code \d+\n", shown))
    return f"$ {command}\n{shown}"


def _copy(page, *, opening_only):
    parts = []
    for block in blocks(page):
        if block.title is not None:
            parts.append(f'```{block.language} title="{block.title}"\n{block.text}```\n')
        elif block.language == "console":
            parts.append(f"```console\n{_COMMAND.sub(_without_wording, block.text)}```\n")
        elif parts and opening_only:
            break
    return "\n".join(parts)


def record(tree):
    """Return the copies of the tutorial and of the guides' openings, after running each."""
    copies = {"tutorial": _copy(tree / "docs/tutorial.md", opening_only=False)}
    for guide in GUIDES.split():
        copies[guide] = _copy(tree / f"docs/guides/{guide}.md", opening_only=True)
    files = {}
    for name, text in copies.items():
        files[f"programs/{name}.txt"] = text
        (tree / f"{name}.txt").write_text(text, "utf-8")
        with TemporaryDirectory() as folder:
            follow(tree / f"{name}.txt", Path(folder))
    with TemporaryDirectory() as folder:
        return files | {"json-keys.json": json_keys(tree / "monitoring.txt", Path(folder))}


def _run_python(arguments, variables, folder, output):
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(variables)
    for descriptor, name in enumerate(("stdout", "stderr"), 1):
        os.dup2(os.open(output / name, os.O_WRONLY | os.O_CREAT), descriptor)
    sys.path.insert(0, str(folder))
    match arguments:
        case ["-m", module, *rest]:
            sys.argv = [module, *rest]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code]:
            exec(code, {"__name__": "__main__"})  # noqa: S102 - a guide's own command
        case _:
            sys.argv = arguments
            runpy.run_path(arguments[0], run_name="__main__")


def _run_forked(command, folder, *, exit_codes=(0,)):
    """Run `[NAME=VALUE ...] python ...`, or a module such as `postroom`; return its output."""
    words, variables = shlex.split(command), environment()
    while "=" in words[0]:
        name, _, variables[name] = words.pop(0).partition("=")
    arguments = words[1:] if words[0] == "python" else ["-m", *words]
    with TemporaryDirectory() as name:
        output = Path(name)
        process = _FORKS.Process(target=_run_python, args=(arguments, variables, folder, output))
        process.start()
        process.join(_TIMEOUT)
        process.kill()
        process.join()
        stdout, stderr = ((output / name).read_text("utf-8") for name in ("stdout", "stderr"))
    assert process.exitcode in exit_codes, f"{command}\n{stdout}{stderr}"
    return stdout


def _needs_no_shell(command):
    outside_quotes = re.sub(r"""'[^']*'|"[^"$]*\"""", "", command)
    return re.fullmatch(r"(\w+=\S+ )*(postroom|python|flask|alembic) [^|&>]*", outside_quotes) and (
        "$" not in outside_quotes
    )


def follow(copy, folder):
    """Save the files of a copy, run its commands, and compare what they print."""
    # With a time limit, `run` starts its own command line again, which a fork does not have.
    may_fork = "time_limit" not in copy.read_text("utf-8")
    variables = ""
    for block in blocks(copy):
        if block.title is not None:
            path = folder / block.title
            path.parent.mkdir(parents=True, exist_ok=True)
            # Django's guide adds lines to the generated settings.
            with path.open("a" if path.name == "settings.py" else "w", encoding="utf-8") as file:
                file.write(block.text)
            continue
        for command, shown in _COMMAND.findall(block.text):
            if command.startswith("export "):
                variables += command.removeprefix("export ") + " "
                continue
            if may_fork and _needs_no_shell(command):
                printed = _run_forked(variables + command, folder)
            else:
                printed = run(f"export {variables}; {command}" if variables else command, folder)
            assert matches(shown, printed), f"{command}\nExpected:\n{shown}Printed:\n{printed}"


def _paths(value, path=""):
    if isinstance(value, dict):
        for key, member in value.items():
            yield f"{path}.{key}"
            yield from _paths(member, f"{path}.{key}")
    elif isinstance(value, list):
        for member in value:
            yield from _paths(member, f"{path}[]")


def json_keys(copy, folder):
    """Follow the copy of `monitoring`; return the paths of the keys in each command's JSON."""
    follow(copy, folder)
    keys = {}
    for command in JSON_COMMANDS:
        line = f"postroom --app shop:app {command} --json"
        document = json.loads(_run_forked(line, folder, exit_codes=(0, 1)))
        keys[command] = " ".join(sorted(set(_paths(document))))
    return keys
