"""Programs, drivers, scripts and settings written for a release keep working."""

import tomllib
from pkgutil import iter_modules
from typing import Protocol, TypedDict, Unpack

import pytest

from postroom import Settings, integrations
from tests.compat import api, configuration, django_app, flask_app, http_routes, metrics, outputs
from tests.compat.recordings import (
    assert_compatible,
    each_release,
    each_release_with_older_in_soak,
    load,
    missing,
    releases_with,
)


@each_release_with_older_in_soak("api.json", except_oldest=True)
def test_python_api_and_driver_contracts(release):
    assert_compatible(
        problem
        for name, entry in load(release / "api.json").items()
        if not name.startswith(django_app.APP)
        for problem in api.breaks(name, entry, api.find(name))
    )


def test_the_recorder_covers_every_integration():
    names = {f"integrations.{module.name}" for module in iter_modules(integrations.__path__)}
    assert names
    assert names <= set(api.MODULES.split())


@each_release_with_older_in_soak("flask.json")
def test_the_flask_extension(release, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert_compatible(missing(load(release / "flask.json"), flask_app.describe(tmp_path)))


@each_release_with_older_in_soak("cli.json", except_oldest=True)
def test_commands_and_flags(release):
    current, problems = configuration.commands(), []
    for command, flags in load(release / "cli.json").items():
        if command not in current:
            problems.append(f"{command} is gone")
            continue
        problems += [f"{command} {problem}" for problem in missing(flags, current[command])]
        problems += [
            f"{command} {flag} is new and required"
            for flag, usage in current[command].items()
            if flag not in flags and "optional" not in usage
        ]
    assert_compatible(problems)


def variables(table, prefix="POSTROOM_"):
    for key, value in table.items():
        if isinstance(value, dict):
            yield from variables(value, f"{prefix}{key.upper()}__")
        elif key not in {"routes", "webhooks"}:
            yield prefix + key.upper(), value if isinstance(value, str) else str(value).lower()


@each_release("settings.toml")
def test_settings_keys_and_environment_variables(release, tmp_path, monkeypatch):
    """Loading raises an error that names any unknown key."""
    monkeypatch.chdir(tmp_path)
    from_file = Settings.load(release / "settings.toml", environ={})
    environ = dict(variables(tomllib.loads(load(release / "settings.toml"))))
    environ |= {"POSTROOM_STORE": "memory:", "POSTROOM_BROKER": "memory:"}
    from_environ = Settings.load(environ=environ)
    assert from_environ.store == from_environ.broker == "memory:"
    for section in (
        "brokers",
        "relay",
        "retention",
        "limits",
        "log",
        "health",
        "discovery",
        "grace",
    ):
        assert getattr(from_environ, section) == getattr(from_file, section)


@each_release_with_older_in_soak("urls.json", except_oldest=True)
def test_url_schemes_and_options(release):
    assert_compatible(missing(load(release / "urls.json"), configuration.url_options()))


def missing_in_any_release(name, source, current):
    recorded = {release.name: load(release / name).get(source) for release in releases_with(name)}
    assert any(recorded.values()), f"no release has recorded {source}"
    for version, subjects in recorded.items():
        for problem in missing(subjects or {}, current):
            yield f"{version}: {problem}"


@pytest.mark.parametrize(
    "source",
    [
        # That source starts several processes, and runs the lab.
        pytest.param(source, marks=[pytest.mark.soak] if source == "process_commands" else [])
        for source in outputs.SOURCES
    ],
)
def test_json_keys(source, tmp_path):
    current = outputs.with_untyped(outputs.SOURCES[source](tmp_path))
    assert_compatible(missing_in_any_release("outputs.json", source, current))


@pytest.mark.parametrize("source", http_routes.SOURCES)
def test_http_routes(source, tmp_path):
    current = outputs.with_untyped(http_routes.SOURCES[source](tmp_path))
    assert_compatible(missing_in_any_release("http.json", source, current))


@each_release("metrics.json")
def test_metrics(release):
    assert_compatible(missing(load(release / "metrics.json"), metrics.definitions()))


@each_release("outputs.json")
def test_every_json_command_was_recorded(release):
    recorded = load(release / "outputs.json")
    lines = [
        line for source in recorded if source.endswith("_commands") for line in recorded[source]
    ]
    for command, flags in load(release / "cli.json").items():
        if "--json" in flags:
            assert any(f"postroom {line} ".startswith(f"{command} ") for line in lines), command


@pytest.mark.parametrize(
    ("now", "problem"),
    [
        ("def(a, b=..., new=..., *, c=..., newer=...)", None),
        ("def(a=..., b=..., c=...)", None),
        ("def(a, b=...)", "parameter c is gone"),
        ("def(a, b, *, c=...)", "parameter b is now required"),
        ("def(a, b=..., *, c=..., new)", "parameter new is now required"),
        ("def(a, new=..., b=..., *, c=...)", "positional parameters"),
        ("def(a, *, b=..., c=...)", "positional parameters"),
        ("async def(a, b=..., *, c=...)", "is now `async def"),
    ],
)
def test_signature_check_allows_only_additions(now, problem):
    found = list(api.changes("f", "def(a, b=..., *, c=...)", now))
    assert [problem in one for one in found] == ([True] if problem else [])


def test_option_check_sees_through_unpacked_options():
    class Options(TypedDict):
        kept: int
        new: int

    def put(*, named=None, **options: Unpack[Options]): ...

    released = {"": "def(**options)", "(**)": "kept named removed"}
    assert list(api.breaks("put", released, put)) == ["put: option removed is gone"]


def test_contract_check_allows_no_additions():
    class Store(Protocol):
        __module__ = "postroom.store"

        def read(self, new=None): ...
        def extra(self): ...

    assert list(api.breaks("Store", {"": "protocol", "read": "def()"}, Store)) == [
        "Store.read: parameter new is new, and existing implementations lack it",
        "Store.extra is new, and existing implementations lack it",
    ]
