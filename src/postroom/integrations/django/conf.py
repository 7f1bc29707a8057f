"""Read Postroom's settings from Django's POSTROOM and DATABASES.

`POSTROOM_STORE` changes the database only for `manage.py postroom`, not for puts and handlers.
Commands take the alias `default` as the `store`.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from django.conf import settings as django_settings
from django.db import DEFAULT_DB_ALIAS, connections

from postroom._internal.user_input import suggestion
from postroom.consumer.options import ConsumerArguments
from postroom.drivers import broker_guards
from postroom.errors import SettingsError
from postroom.integrations.django.isolation import (
    environment,
    folder_of_test_run,
    guard_broker,
    in_test_run,
    isolated,
)
from postroom.integrations.django.store_url import store_url, with_backend_login
from postroom.settings import PREFIX, Settings, resolve_sqlite_url

_DATABASES = 'POSTROOM["databases"]'
_DJANGO_KEYS = {"databases", "consumers", "celery"}
_STORE = f"{PREFIX}STORE"


def databases() -> Mapping[str, Mapping[str, object]]:
    """Return the aliases that have an outbox, each with its options for the store's URL."""
    given = _document().get("databases", [DEFAULT_DB_ALIAS])
    if isinstance(given, list | tuple) and all(isinstance(alias, str) for alias in given):
        given = {alias: {} for alias in given}
    valid = isinstance(given, Mapping) and all(isinstance(one, Mapping) for one in given.values())
    if not valid or not given:
        raise SettingsError(
            f'{_DATABASES} must be a list of aliases, such as ["default"], or a dict with store '
            'options for each, such as {"default": {"schema": "postroom"}}'
        )
    for alias in given:
        if alias not in connections:
            hint = suggestion(str(alias), list(connections))
            raise SettingsError(f"{_DATABASES}: {alias!r} is not in DATABASES; {hint}")
    return dict(given)


def consumer_paths() -> tuple[str, ...]:
    """Return the consumers that commands cover by default."""
    paths = _document().get("consumers", ())
    if not (isinstance(paths, list | tuple) and all(isinstance(path, str) for path in paths)):
        raise SettingsError(
            'POSTROOM["consumers"] must be a list, such as ["shop.consumers:billing"]'
        )
    return tuple(dict.fromkeys(paths))


def celery_setting() -> object:
    """Return POSTROOM["celery"], or None."""
    return _document().get("celery")


def check_consumer_options(setting: str, options: Mapping[str, object], *others: str) -> None:
    """Raise SettingsError for a key that is neither a local consumer's option nor in `others`."""
    fixed = {"begin", "store", "broker", "handlers"}
    known = {*ConsumerArguments.__annotations__, *others} - fixed
    for key in options.keys() - known:
        hint = suggestion(str(key).lower(), sorted(known))
        raise SettingsError(f"{setting}: {key!r} is unknown; {hint}")


def load_settings() -> Settings:
    """Return the settings, with an outbox for each of `databases`."""
    document = {key: value for key, value in _document().items() if key not in _DJANGO_KEYS}
    consumer_paths()  # checks them
    if "store" in document:
        raise SettingsError(
            'POSTROOM: remove "store", because the store comes from DATABASES; options for its '
            f'URL go into {_DATABASES}, as in {{"default": {{"schema": "postroom"}}}}'
        )
    urls = {alias: _url(alias, options) for alias, options in databases().items()}
    origins = {f"outboxes.{alias}": f"DATABASES[{alias!r}]" for alias in urls}
    if DEFAULT_DB_ALIAS in urls:
        document["store"] = urls.pop(DEFAULT_DB_ALIAS)
        origins["store"] = origins.pop(f"outboxes.{DEFAULT_DB_ALIAS}")
    environ = {name: text for name, text in environment().items() if name != _STORE}
    settings = Settings.from_mapping(document, source="POSTROOM", environ=environ)
    if both := sorted(urls.keys() & settings.outboxes.keys()):
        raise SettingsError(
            f'POSTROOM: {both[0]!r} is in both "databases" and "outboxes"; remove it from one'
        )
    return replace(
        _with_resolved_brokers(settings),
        store=document.get("store", settings.store),  # parsing has dropped its login source
        outboxes={**urls, **settings.outboxes},
        origins={**settings.origins, **origins},
    )


broker_guards.append(partial(guard_broker, load_settings))


def settings_of(alias: str) -> Settings:
    """Return the settings of one database's outbox; raises SettingsError if it has none."""
    if alias not in (known := databases()):
        raise SettingsError(
            f"the database {alias!r} has no outbox: pass using= with one of {', '.join(known)}, or "
            f"add it to {_DATABASES} and run `python manage.py migrate --database {alias}`"
        )
    settings = load_settings()
    if not settings.has_many_outboxes:
        return settings
    default = alias == DEFAULT_DB_ALIAS
    return settings.for_outbox((settings.outbox_name or alias) if default else alias)


def command_settings() -> Settings:
    """Return the settings of `manage.py postroom`, which POSTROOM_STORE can point elsewhere."""
    settings = load_settings()
    if url := environment().get(_STORE, "").strip():
        settings = replace(settings, store=url, origins={**settings.origins, "store": _STORE})
    return isolated(settings, databases())


def _url(alias: str, options: Mapping[str, object]) -> str:
    if in_test_run():  # these would replace the name of the test database
        options = {key: options[key] for key in options if key not in {"dbname", "database"}}
    url = store_url(connections[alias], options)
    has_own_login = options.keys() & {"user", "password"}
    return url if has_own_login else with_backend_login(url, connections[alias])


def _document() -> Mapping[str, Any]:
    document = getattr(django_settings, "POSTROOM", {})
    if not isinstance(document, Mapping):
        raise SettingsError(
            f"POSTROOM must be a dict, not a {type(document).__name__}: write "
            'POSTROOM = {"broker": "amqp://host"}'
        )
    return document


def _with_resolved_brokers(settings: Settings) -> Settings:
    """Resolve relative SQLite paths against BASE_DIR, so that all processes use the same file."""
    if settings.broker_is_implicit and in_test_run():
        url = resolve_sqlite_url(settings.broker, Path(folder_of_test_run()))
        settings = replace(settings, broker=type(settings.broker)(url))
    base = getattr(django_settings, "BASE_DIR", None)
    if base is None:
        return settings

    def resolved(key: str, url: str) -> str:
        if settings.origins.get(key, "").startswith(PREFIX):
            return url
        # The type marks the default URL.
        return type(url)(resolve_sqlite_url(url, Path(base).absolute()))

    return replace(
        settings,
        broker=resolved("broker", settings.broker),
        brokers={name: resolved(f"brokers.{name}", url) for name, url in settings.brokers.items()},
    )
