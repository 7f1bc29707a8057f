"""Find the application of a command: in `--app`, the environment or `pyproject.toml`."""

import os
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path

from postroom.app import Postroom, applications
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.loader import load_application
from postroom.consumer import Consumer
from postroom.operations.members import AnyConsumer
from postroom.settings import FILE, PREFIX, Settings


def named_application(option: str | None, config: Path | None) -> Postroom | None:
    """Import the application that is named, unless `--config` chooses a settings file instead."""
    if option is not None and config is not None:
        fix = f"the application has the settings; {PREFIX}CONFIG names a file for it to read"
        raise CommandFailed(Exit.USAGE, "--app cannot be combined with --config", fix=fix)
    if option is None and config is None:
        option = os.environ.get(f"{PREFIX}APP", "").strip() or _from_pyproject()
    return None if option is None else load_application(option)


def application_of(consumers: Iterable[AnyConsumer]) -> Postroom | None:
    """Return the application that these consumers belong to, if they have one."""
    plain = [consumer for consumer in consumers if isinstance(consumer, Consumer)]
    owners = [app for app in applications if any(consumer in app.consumers for consumer in plain)]
    if len(owners) > 1:
        reason = "these consumers belong to different applications"
        raise CommandFailed(Exit.USAGE, reason, fix="run the command once for each, with --app")
    if (
        plain
        and not owners
        and (settings := Settings.load()) == Settings()
        and not settings.origins
    ):
        # Nothing is configured, so the alternative is a new SQLite file.
        owners = [
            app
            for app in applications
            if app.name is None and any(consumer.store is app.store for consumer in plain)
        ]
    return owners[0] if len(owners) == 1 else None


def _from_pyproject() -> str | None:
    """Read the nearest `pyproject.toml`, unless a settings file is nearer."""
    for folder in (Path.cwd(), *Path.cwd().parents):
        if os.access(file := folder / "pyproject.toml", os.R_OK):
            path = _app_entry(file)
            if path is not None and str(folder) not in sys.path:
                sys.path.insert(0, str(folder))
            return path
        if os.access(folder / FILE, os.F_OK):
            break
    return None


def _app_entry(file: Path) -> str | None:
    text = file.read_text("utf-8-sig", errors="replace")
    if "postroom" not in text:
        return None
    try:
        table = tomllib.loads(text).get("tool", {}).get("postroom", {})
    except tomllib.TOMLDecodeError as error:
        raise CommandFailed(
            Exit.USAGE, f"{file}: {error}", fix="correct it, or pass --app"
        ) from error
    match table:
        case {"app": str(path), **others} if not others:
            return path
        case dict() if not table:
            return None
    reason = f'{file}: [tool.postroom] takes only app = "MODULE:NAME"'
    raise CommandFailed(Exit.USAGE, reason, fix=f"other settings belong in the code or in {FILE}")
