"""The consumers that POSTROOM["celery"] and TASKS add to every command."""

from collections.abc import Iterator

from django.conf import settings
from django.utils.module_loading import import_string

from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.integrations.django.conf import celery_setting, databases
from postroom.integrations.django.tasks import PostroomBackend


def celery_consumers() -> list[Consumer]:
    """Return a consumer for each database with an outbox, if Celery is configured."""
    if celery_setting() is None:
        return []
    try:
        from postroom.integrations.django.celery import celery_outbox  # noqa: PLC0415 - an extra
    except ImportError as error:
        raise SettingsError(f"{error}: install the extra `celery` of postroom") from error
    return [celery_outbox(alias).consumer for alias in databases()]


def backend_consumers() -> Iterator[Consumer]:
    """Yield the consumers of each `PostroomBackend` in TASKS."""
    for alias, params in settings.TASKS.items():
        path = params.get("BACKEND", "")
        try:
            backend = import_string(path)
        except ImportError as error:
            raise SettingsError(f"TASKS[{alias!r}]: cannot import {path!r}: {error}") from error
        if issubclass(backend, PostroomBackend):
            yield from backend(alias, params).postroom_consumers()
