"""A Celery task class whose `delay_on_commit` writes to the outbox."""

from collections.abc import Mapping
from functools import cache, partial
from pkgutil import resolve_name
from typing import Any

from celery import Task
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, transaction
from django.dispatch import receiver

from postroom.errors import SettingsError
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.django.conf import celery_setting, check_consumer_options, settings_of
from postroom.integrations.django.host import DjangoPostroom
from postroom.integrations.django.outbox import put_task
from postroom.message import new_id_text

_SETTING = 'POSTROOM["celery"]'


class OutboxTask(Task):
    """Use it as `Celery(task_cls="postroom.integrations.django.celery:OutboxTask")`."""

    def delay_on_commit(self, /, *args: Any, **kwargs: Any) -> str:
        """Like `delay`, in the open atomic block if there is one; returns the task id."""
        return self.apply_async_on_commit(args, kwargs)

    def apply_async_on_commit(
        self,
        args: Any = None,
        kwargs: Any = None,
        task_id: str | None = None,
        *,
        using: str = DEFAULT_DB_ALIAS,
        **options: Any,
    ) -> str:
        """Like `apply_async`, in the atomic block of the database `using`; returns the task id."""
        if self.app.conf.task_always_eager:  # as Celery does, so that existing tests keep working
            task_id = task_id or new_id_text()
            run = partial(self.apply_async, args, kwargs, task_id=task_id, **options)
            transaction.on_commit(run, using=using)
            return task_id
        signature = self.signature(args, kwargs)
        message = celery_outbox(using).message(signature, task_id=task_id, **options)
        put_task(message, using, fix="pass using= to apply_async_on_commit")
        return message.headers["task-id"]


@cache
def celery_outbox(using: str = DEFAULT_DB_ALIAS) -> CeleryOutbox:
    """Return the outbox for the app in POSTROOM["celery"], with the consumer of one database."""
    setting = celery_setting()
    options: dict[str, Any] = dict(setting) if isinstance(setting, Mapping) else {"app": setting}
    path = options.pop("app", None)
    if not isinstance(path, str):
        raise SettingsError(f'{_SETTING} must name your Celery app, such as "mysite.celery:app"')
    check_consumer_options(_SETTING, options, "app", "name", "socket_timeout")
    settings_of(using)  # checks the alias
    try:
        celery = resolve_name(path)
    except (ImportError, AttributeError, ValueError) as error:
        raise SettingsError(f"{_SETTING}: cannot import {path!r}: {error}") from error
    return CeleryOutbox(DjangoPostroom(using), celery, **options)


@receiver(setting_changed)
def _reset(*, setting: str, **_: object) -> None:
    if setting == "POSTROOM":
        celery_outbox.cache_clear()
