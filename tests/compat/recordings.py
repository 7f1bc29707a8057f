"""Find the recordings of releases and compare current values with them."""

import dataclasses
import json
import re
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from datetime import datetime
from pathlib import Path

import pytest

RELEASES = Path(__file__).parent / "releases"


def _version(folder):
    """Return the release's numbers; a development version has none, and so comes first."""
    numbers = re.fullmatch(r"(\d+)\.(\d+)\.(\d+)", folder.name)
    return [int(number) for number in numbers.groups()] if numbers else []


def releases_with(name):
    """Return the folders of the releases that recorded this file, oldest first."""
    folders = sorted((path.parent for path in RELEASES.glob(f"*/{name}")), key=_version)
    assert folders, f"no release has recorded {name}"
    return folders


LAST_RELEASE = releases_with("COMMIT")[-1]


def each_release(name):
    """Run a test once for each release that recorded this file; `release` is its folder."""
    return pytest.mark.parametrize("release", releases_with(name), ids=lambda folder: folder.name)


def each_release_with_older_in_soak(name, *, except_oldest=False):
    """Like `each_release`, but `make check` runs only the newest, and the oldest if asked."""
    releases = releases_with(name)
    kept = {releases[-1], releases[0]} if except_oldest else {releases[-1]}
    cases = [
        pytest.param(folder, marks=[] if folder in kept else [pytest.mark.soak])
        for folder in releases
    ]
    return pytest.mark.parametrize("release", cases, ids=lambda folder: folder.name)


def load(path):
    text = path.read_text("utf-8")
    return json.loads(text) if path.suffix == ".json" else text


def restore_sqlite(dump, folder):
    with closing(sqlite3.connect(folder / "restored.db")) as connection:
        connection.executescript(load(dump))
    return folder / "restored.db"


def plain(value):
    """Convert a result of the public API to JSON values. Bytes become hex."""
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    match value:
        case Mapping():
            return {str(key): plain(item) for key, item in value.items()}
        case list() | tuple():
            return [plain(item) for item in value]
        case bytes():
            return value.hex()
        case datetime():
            return value.isoformat()
    return value


def differences(released, current, path=""):
    """Yield what is gone or changed. New keys are allowed; new list items are not."""
    if isinstance(released, dict) and isinstance(current, dict):
        for key, value in released.items():
            if key in current:
                yield from differences(value, current[key], f"{path}{key}: ")
            else:
                yield f"{path}{key} is gone"
    elif isinstance(released, list) and isinstance(current, list) and len(released) == len(current):
        for index, pair in enumerate(zip(released, current, strict=True)):
            yield from differences(*pair, f"{path}{index}: ")
    elif released != current:
        yield f"{path}was {released!r}, is now {current!r}"


def missing(released, current):
    """Yield what is gone, where both map a subject to a space-separated set of names."""
    for subject, names in released.items():
        if subject not in current:
            yield f"{subject} is gone"
        else:
            gone = set(names.split()) - set(current[subject].split())
            yield from (f"{subject}: {name} is gone" for name in sorted(gone))


def assert_compatible(problems):
    if problems := list(problems):
        pytest.fail("\n  ".join(["Incompatible with the release:", *problems]), pytrace=False)
