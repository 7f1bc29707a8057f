"""System checks; none of them connects to a database."""

from collections.abc import Iterator
from pkgutil import resolve_name

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004
from django.db import connections

from postroom.app import Postroom
from postroom.checks.broker import missing_broker, uses_default_broker
from postroom.errors import SettingsError
from postroom.integrations.django.conf import consumer_paths, databases, settings_of
from postroom.integrations.django.declared_tasks import declared_consumers
from postroom.integrations.django.store_url import UnsupportedEngine
from postroom.integrations.django.task_consumers import backend_consumers, celery_consumers
from postroom.settings import Settings
from postroom.stores.sqlite_paths import IN_MEMORY


def check_settings(**_: object) -> list[CheckMessage]:
    """Check POSTROOM, and the databases that have an outbox."""
    try:
        celery_consumers()
        return [found for alias in databases() for found in _check_database(alias)]
    except UnsupportedEngine as error:
        return [Error(error.reason, id="postroom.E002")]
    except SettingsError as error:
        return [Error(error.reason, id="postroom.E001")]


def check_tasks(**_: object) -> list[CheckMessage]:
    """Report the tasks that a worker could not run."""
    try:
        for consumer in declared_consumers():
            for task in consumer.handlers.tasks.values():
                task.check()
    except SettingsError as error:
        return [Error(error.reason, id="postroom.E003")]
    except ImportError as error:  # a broken module must not stop `migrate`
        hint = "`manage.py postroom status` shows the traceback."
        return [Warning(f"No task is deferred or run: {error}", hint=hint, id="postroom.W003")]
    return []


def _needs_broker(settings: Settings) -> bool:
    try:
        listed = [resolve_name(path) for path in consumer_paths()]
        for_tasks = [*celery_consumers(), *backend_consumers(), *declared_consumers()]
        return uses_default_broker(settings, [*listed, *for_tasks])
    except Exception:  # noqa: BLE001 - a broken consumer must not stop `migrate`; `run` reports it
        return True


def _check_database(alias: str) -> Iterator[CheckMessage]:
    settings, connection = settings_of(alias), connections[alias]
    postroom = Postroom(settings)  # checks the URLs, and that their client libraries are installed
    found = missing_broker(settings, postroom.store, postroom.broker)
    if found is not None and _needs_broker(settings):
        yield Warning(
            f"For the database {alias!r}, {found.problem}.",
            hint='Set POSTROOM = {"broker": "URL"}, or the variable POSTROOM_BROKER.',
            id="postroom.W002",
        )
    if connection.vendor != "sqlite" or settings.store.startswith(IN_MEMORY):
        return
    mode = connection.settings_dict["OPTIONS"].get("transaction_mode") or "DEFERRED"
    if mode.upper() == "DEFERRED":
        yield Warning(
            f"In the SQLite database {alias!r}, an atomic block that reads and then writes fails "
            "with 'database is locked' if a relay or consumer writes in between.",
            hint=f'Add "transaction_mode": "IMMEDIATE" to DATABASES[{alias!r}]["OPTIONS"].',
            id="postroom.W001",
        )
