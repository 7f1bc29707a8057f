"""The reference pages name everything there is, and nothing else."""

import inspect
import re
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import pytest
import typer.main

import postroom
from postroom._internal.settings_reader import Kind
from postroom.cli.exit_codes import MEANINGS
from postroom.cli.main import app
from postroom.codecs.encoding import PutOptions
from postroom.drivers import _BROKERS
from postroom.settings import Settings, _table

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"
CLI = (REFERENCE / "cli.md").read_text()
API = (REFERENCE / "api.md").read_text()
SETTINGS = (REFERENCE / "settings.md").read_text()
ROOT: Any = typer.main.get_command(app)
EVERYWHERE = {"--help", "--json", "--install-completion", "--show-completion", "--version"}


def options(command: Any) -> set[str]:
    found = {name for each in command.params for name in each.opts if name.startswith("--")}
    return found.union(*(options(each) for each in getattr(command, "commands", {}).values()))


def hidden(command: Any) -> list[Any]:
    commands = getattr(command, "commands", {"": command}).values()
    return [parameter for child in commands for parameter in child.params if parameter.hidden]


def section(page: str, title: str) -> str:
    return re.split(r"^## ", page, flags=re.MULTILINE)[
        1 + [t.strip() for t in re.findall(r"^## (.+)$", page, re.MULTILINE)].index(title)
    ]


@pytest.mark.parametrize("name", sorted(ROOT.commands))
def test_every_command_and_option_is_in_the_reference(name: str) -> None:
    text = section(CLI, name)
    if name in {"dead", "held", "replay", "reprocess", "retry", "discard", "prune", "audit"}:
        text += section(CLI, "Common options")

    former = {each.opts[0] for each in hidden(ROOT.commands[name])}
    assert all(option in section(CLI, "Former spellings") for option in former if option[0] == "-")

    missing = {
        option
        for option in options(ROOT.commands[name]) - EVERYWHERE - former
        if not re.search(rf"{option}\b", text)
    }

    assert not missing


def test_every_option_in_the_reference_exists() -> None:
    known = options(ROOT)

    assert set(re.findall(r"--[a-z][a-z-]+", CLI)) <= known | {"--help"}


def test_the_reference_lists_the_exit_codes() -> None:
    rows = re.findall(r"^\| (\d+) \|", section(CLI, "Exit codes"), re.MULTILINE)

    assert [int(row) for row in rows] == [int(code) for code in MEANINGS]


@pytest.mark.parametrize("name", ["relay", "retention", "limits", "log", "health"])
def test_every_setting_is_in_the_reference_with_its_default(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = re.findall(r"^\| `([\w.]+)` \| `(.+?)` \|", section(SETTINGS, name), re.MULTILINE)

    known = {key for key, kind in _table().keys[name].walk() if isinstance(kind, Kind)}
    automatic = re.findall(r"^\| `([\w.]+)` \| automatic \|", section(SETTINGS, name), re.MULTILINE)
    assert {key for key, _ in rows} | set(automatic) == known
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "postroom.toml"
    path.write_text(f"[{name}]\n" + "".join(f"{key} = {value}\n" for key, value in rows))
    assert Settings.load(path, {}) == Settings()


@pytest.mark.parametrize("name", postroom.__all__)
def test_every_public_name_is_in_the_reference(name: str) -> None:
    generated = re.findall(r"^::: \S+\.(\w+)$", (REFERENCE / "python.md").read_text(), re.MULTILINE)

    assert name in generated or re.search(rf"`@?{name}\b", API), "add it to python.md or api.md"


def test_every_option_of_a_put_is_in_the_reference() -> None:
    for name in PutOptions.__annotations__:
        assert f"`{name}`" in API


# Objects, and an option that its driver reads from the URL itself.
NOT_PARSED = {"url", "clock", "config", "credential", "session", "emulator"}


@pytest.mark.parametrize("scheme", ["amqp", "kafka", "nats", "redis", "servicebus", "sqs"])
def test_each_argument_of_a_broker_is_a_documented_url_option(scheme):
    driver = _BROKERS[scheme]
    arguments = inspect.signature(resolve_name(driver.class_path)).parameters.keys()
    pages = (REFERENCE.parent / "drivers" / f"{name}.md" for name in ("index", driver.extra))
    documented = re.findall(r"[`?&](\w+)", "".join(page.read_text() for page in pages))

    assert arguments - NOT_PARSED == driver.options.keys(), "add it in drivers.py"
    assert driver.options.keys() - set(documented) == set(), "add it to the driver's page"
