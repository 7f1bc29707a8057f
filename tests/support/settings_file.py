"""Settings from a file of a test's own."""

from contextlib import chdir
from pathlib import Path

import pytest

from postroom.errors import SettingsError
from postroom.settings import Settings

HUSH = "s3cr3t"


def load(tmp_path: Path, text: str = "", **environ: str) -> Settings:
    """Return the settings that this text and these variables make, in the folder of the file."""
    path = tmp_path / "postroom.toml"
    path.write_text(text)
    with chdir(tmp_path):
        return Settings.load(path, environ)


def refusal(tmp_path: Path, text: str = "", **environ: str) -> str:
    """Return why they are refused."""
    with pytest.raises(SettingsError) as caught:
        load(tmp_path, text, **environ)
    return caught.value.reason.replace(f"{tmp_path}/", "")
