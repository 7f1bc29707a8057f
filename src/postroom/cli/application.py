"""Find the user's application, adapt it to a command, and choose one of its outboxes."""

import os
import sys
import tomllib
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from postroom._internal.redact import redacted
from postroom._internal.user_input import decoded, suggestion
from postroom.app import Postroom, applications
from postroom.app.resources import driver_url
from postroom.app.wiring import resources_of
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.loader import add_working_directory, load_application
from postroom.cli.output import eprint
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.events import Observer
from postroom.observe.logs import LogObserver
from postroom.operations.members import AnyApp, AnyConsumer
from postroom.outboxes import Outboxes
from postroom.outboxes.discovery import Discoverer
from postroom.settings import (
    APPLICATIONS_DATABASE,
    DEFAULT_OUTBOX,
    FILE,
    PREFIX,
    Settings,
    check_outbox_name,
    location_of,
)

_LISTED = 20


def named_application(option: str | None, config: Path | None) -> AnyApp | None:
    """Import the application that is named, unless `--config` chooses a settings file instead."""
    if option is not None and config is not None:
        fix = f"the application has the settings; {PREFIX}CONFIG names a file for it to read"
        raise InvalidUsage("--app cannot be combined with --config", fix=fix)
    if option is None and config is None:
        option = os.environ.get(f"{PREFIX}APP", "").strip() or _from_pyproject()
    return None if option is None else load_application(option)


def application_of(consumers: Sequence[AnyConsumer]) -> AnyApp | None:
    """Return the application that these consumers belong to, if they have one."""
    plain = [consumer for consumer in consumers if isinstance(consumer, Consumer)]
    owners = [
        app for app in applications if any(consumer in app.consumers for consumer in consumers)
    ]
    if len(owners) > 1:
        reason = "these consumers belong to different applications"
        raise InvalidUsage(reason, fix="run the command once for each, with --app")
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
            if isinstance(app, Postroom)
            and app.name is None
            and any(consumer.store is app.store for consumer in plain)
        ]
    return owners[0] if len(owners) == 1 else None


def command_settings(app: AnyApp) -> Settings:
    """Return the application's settings; refuse if those of the command name another database."""
    settings = _settings_of(app)
    variables = [PREFIX + name for name in ("STORE", "CONFIG") if os.environ.get(PREFIX + name)]
    # An application on an engine reads the file too, except for its `store`.
    shares_file = settings.origins.get("store") == APPLICATIONS_DATABASE
    named = Settings.load() if variables or shares_file else settings
    if not named.store_is_implicit and location_of(named.store) != location_of(settings.store):
        origin = variables[0] if variables else FILE
        fix = f"unset {origin}" if variables else f"remove `store` from {origin}"
        raise InvalidUsage(
            f"{origin} names {redacted(named.store)}, but the application uses "
            f"{redacted(settings.store)}",
            fix=f"{fix}; to use its database instead, leave out the application or give it "
            "that URL",
        )
    return settings


def _settings_of(app: AnyApp) -> Settings:
    """Return settings that name the drivers that were passed as instances, not the defaults."""
    if isinstance(app, Outboxes):
        if app._given_discover is not None:
            fix = 'name it in the settings: Discovery(callback="MODULE:FUNCTION")'
            raise InvalidUsage("commands cannot use the function `discover`", fix=fix)
        return app.settings
    resources = resources_of(app)
    drivers = {
        "store": resources.given_store,
        "broker": app.broker if resources.broker_is_given else None,
    }
    urls: dict[str, Any] = {key: driver_url(given) for key, given in drivers.items() if given}
    if not app.settings.store_is_implicit:
        urls.setdefault("store", app.settings.store)
    if not app.settings.broker_is_implicit:
        urls.setdefault("broker", app.settings.broker)
    extra = app.brokers.keys() - app.settings.by_broker.keys()
    return replace(
        app.settings,
        brokers={
            **app.settings.brokers,
            **{name: driver_url(app.brokers[name]) for name in extra},
        },
        origins={**{key: key for key in urls}, **app.settings.origins},
        **urls,
    )


def observers_of(app: AnyApp | None) -> list[Observer]:
    """Return the application's own observers, except for logging, which the command does."""
    if app is None:
        return []
    own = app._observers if isinstance(app, Outboxes) else resources_of(app).user_observers
    return [observer for observer in own if not isinstance(observer, LogObserver)]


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
    text = decoded(file.read_bytes())
    if "postroom" not in text:
        return None
    try:
        table = tomllib.loads(text).get("tool", {}).get("postroom", {})
    except tomllib.TOMLDecodeError as error:
        raise InvalidUsage(f"{file}: {error}", fix="correct it, or pass --app") from error
    match table:
        case {"app": str(path), **others} if not others:
            return path
        case dict() if not table:
            return None
    reason = f'{file}: [tool.postroom] takes only app = "MODULE:NAME"'
    raise InvalidUsage(reason, fix=f"other settings belong in the code or in {FILE}")


async def settings_of_one(settings: Settings, name: str | None) -> Settings:
    """Return the settings of the outbox that `--outbox` names, or else of the one in `store`."""
    if not settings.has_many_outboxes:
        if name in {None, settings.outbox_name}:
            return settings
        own = settings.outbox_name
        fix = "leave out --outbox: the settings have " + (f"only {own}" if own else "no [outboxes]")
        raise InvalidUsage(f"no outbox is called {name!r}", fix=fix)
    if name is None:
        return await _without_name(settings)
    if name in settings.by_outbox:
        return settings.for_outbox(name)
    urls = await _discovered(settings)
    if name not in urls:
        known = [*settings.by_outbox, *urls]
        fix = suggestion(name, known) if 0 < len(known) <= _LISTED else _choose(known)
        raise InvalidUsage(f"no outbox is called {name!r}", fix=fix)
    return settings.for_outbox(name, urls[name])


async def _without_name(settings: Settings) -> Settings:
    if not settings.store_is_implicit:
        own = settings.outbox_name or DEFAULT_OUTBOX
        eprint(
            f"note: using only outbox {own}, the one in `store`; "
            "--outbox NAME chooses another, and --outbox '*' all, where a command can"
        )
        return settings.for_outbox(own)
    names = set(settings.by_outbox)
    with suppress(SettingsError):  # the missing option is the error to report
        names.update(await _discovered(settings))
    reason = "this command works on one outbox, and the settings have many"
    raise InvalidUsage(reason, fix=_choose(names))


async def _discovered(settings: Settings) -> Mapping[str, str]:
    if (callback := settings.discovery.callback) is None:
        return {}
    add_working_directory()
    found = await Discoverer(callback).urls()
    return {name: url for name, url in found.items() if _is_valid(name, url)}


def _is_valid(name: object, url: object) -> bool:
    try:
        check_outbox_name(name)
    except SettingsError:
        return False
    return isinstance(url, str)


def _choose(names: Collection[str]) -> str:
    if not names:
        return "pass --outbox NAME; the discovery callback has listed none"
    listed = ", ".join(sorted(names)[:_LISTED])
    more = f" and {len(names) - _LISTED} more, which `postroom status` lists"
    return f"pass --outbox NAME, one of: {listed}{more if len(names) > _LISTED else ''}"
