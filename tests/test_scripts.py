"""The Makefile and its scripts, which need only what macOS has: BSD tools, Bash 3.2, Make 3.81."""

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from postroom.lab.runner import Plan

ROOT = Path(__file__).parents[1]
SCRIPTS = [path for path in sorted((ROOT / ".ci").iterdir()) if path.is_file() and not path.suffix]
_OPTIONS = r"(?: +-\w+)* +-\w*"
_TOOLS = "cat|chmod|cp|cut|date|head|ln|ls|mkdir|mktemp|mv|rm|sed|stat|tee|touch|tr|wc|xargs"
NOT_ON_MACOS = {
    r"(?<![\w$-])(timeout|flock|nproc|setsid|stdbuf|tac|shuf|getent|sha\d+sum)(?![\w=-])": "nproc",
    rf"\b({_TOOLS})( +-\w+)* +--\w": "mkdir --parents a",
    rf"\b(mv|cp|ln){_OPTIONS}[Ttu]": "mv -fT a b",
    rf"\b(readlink{_OPTIONS}[fem]|sed{_OPTIONS}[irz]|grep{_OPTIONS}P)": "sed -E -i s/a/b/ c",
    rf"\b(stat{_OPTIONS}c|(date|xargs){_OPTIONS}d|head -n -|find .* -printf)": "date -d now",
    r"\b(mapfile|readarray|coproc|globstar|lastpipe|inherit_errexit)\b": "mapfile lines",
    r"\b(BASHPID|EPOCHSECONDS|EPOCHREALTIME)\b|\[\[ -v ": "kill $BASHPID",
    rf"\b((declare|local){_OPTIONS}[Agnlu]|wait -[nfp])": "declare -A seen",
    r"\$\{\w+(,|\^|@|\[-)|&>>|\|&|;&": "echo ${name,,}",
    r"\.(ONESHELL|SHELLFLAGS|RECIPEPREFIX|WAIT)|\$\((file|let|intcmp) |--output-sync": ".ONESHELL:",
    r"^\w+ *(!=|::=)|&:|^undefine ": "NOW != date",
}
"""Patterns, each with a line that it must find."""


@pytest.mark.parametrize(("pattern", "example"), NOT_ON_MACOS.items(), ids=NOT_ON_MACOS.values())
def test_no_script_uses_what_macos_lacks(pattern, example):
    uses = [
        f"{path.name}: {line}"
        for path in (ROOT / "Makefile", *SCRIPTS)
        for line in path.read_text("utf-8").splitlines()
        if re.search(pattern, re.sub(r"(^|\s)#.*", "", line))
    ]

    assert re.search(pattern, example)
    assert uses == []


def make_variable(name):
    """Return the words of a variable of the Makefile."""
    makefile = (ROOT / "Makefile").read_text("utf-8").replace("\\\n", "")
    return re.search(rf"^{name} *:= (.+)", makefile, re.MULTILINE)[1].split()


def test_the_demo_names_only_scenarios_that_need_no_server():
    available = {scenario.name for scenario in Plan(seed=0).selected()}

    assert set(make_variable("DEMO_SCENARIOS")) <= available


def test_each_part_of_the_soak_has_its_own_job():
    workflow = (ROOT / ".github/workflows/ci.yml").read_text("utf-8")

    assert re.findall(r'"soak ONLY=(\w+)"', workflow) == make_variable("SOAK_PARTS")


@pytest.mark.parametrize(
    ("tag", "version", "section", "error"),
    [
        ("v1.2.0", "1.2.0", "1.2.0 - 2027-03-01\n\n- A fix.", ""),
        ("v1.2.1", "1.2.0", "1.2.0 - 2027-03-01\n\n- A fix.", "pyproject.toml has 1.2.0"),
        ("v1.2.0.dev0", "1.2.0.dev0", "1.2.0.dev0 - 2027-03-01\n\n- A fix.", "development"),
        ("v1.2.0", "1.2.0", "Unreleased\n\n- A fix.", "is 'Unreleased'"),
        ("v1.2.0", "1.2.0", "1.2.0\n\n- A fix.", "YYYY-MM-DD"),
        ("v1.2.0", "1.2.0", "1.2.0 - 2027-03-01", "is empty"),
    ],
)
def test_a_tag_must_match_the_version_and_the_changelog(tag, version, section, error, tmp_path):
    (tmp_path / "pyproject.toml").write_text(f'[project]\nversion = "{version}"')
    older = "## 1.1.0 - 2027-02-01\n\n- A feature.\n"
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n## {section}\n\n{older}")
    command = [sys.executable, ROOT / ".ci/check_tag.py", tag]

    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert result.returncode == (1 if error else 0)
    assert error in result.stderr


def find_python(*candidates):
    command = [ROOT / ".ci/python", *candidates]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def fake_python(path, script):
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def test_a_python_that_runs_only_outside_the_checkout_is_found(tmp_path):
    """So does pyenv's, if the version in .python-version is missing."""
    shim = fake_python(tmp_path / "shim", f'[ ! -e .python-version ] && exec {sys.executable} "$@"')

    assert find_python("no-such-python", shim).stdout == f"{sys.executable}\n"


def test_an_older_python_is_refused_with_what_to_install(tmp_path):
    script = f'exec {sys.executable} -c "import sys; sys.version_info = (3, 13, 9); $2"'

    result = find_python(fake_python(tmp_path / "python3", script))

    assert (result.returncode, result.stdout) == (1, "")
    assert "uv python install 3.14" in result.stderr


def test_the_time_limit_passes_on_the_output_and_the_exit_code():
    command = [ROOT / ".ci/time-limit", "3600", "sh", "-c", "echo done; exit 7"]

    ended = subprocess.run(command, capture_output=True, check=False)

    assert (ended.returncode, ended.stdout) == (7, b"done\n")


def test_the_time_limit_ends_a_command():
    assert subprocess.call([ROOT / ".ci/time-limit", "0", "sleep", "3600"]) == -signal.SIGTERM
