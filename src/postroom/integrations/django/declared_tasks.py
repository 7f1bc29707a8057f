"""`task` and `periodic` for a Django project."""

import logging
from collections.abc import Callable
from importlib import import_module
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack, overload

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from postroom._internal.durations import Duration
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.integrations.django.consumer import DjangoConsumer
from postroom.integrations.django.outbox import put_task
from postroom.message import Message
from postroom.schedule import Missed
from postroom.tasks.declaring import DEFAULT_CONSUMER, Declarer, WithContext
from postroom.tasks.task import BaseTask, TaskOptions

P = ParamSpec("P")
R = TypeVar("R")
_log = logging.getLogger("postroom")
_consumers: dict[str, DjangoConsumer] = {}
"""The consumers that have tasks, by name."""


class DjangoTask(BaseTask[P, R]):
    """A function that runs in `manage.py postroom run` after the atomic block has committed."""

    def defer(self, /, *args: P.args, **kwargs: P.kwargs) -> tuple[Message, ...]:
        """Put a call into the open atomic block, or else commit it now; see `Task.defer`."""
        messages: tuple[Message, ...] = self._defer(self.consumer, args, kwargs)
        return messages


class _Decorator(Protocol):
    @overload
    def __call__(self, function: WithContext[P, R], /) -> DjangoTask[P, R]: ...

    @overload
    def __call__(self, function: Callable[P, R], /) -> DjangoTask[P, R]: ...


@overload
def task(function: WithContext[P, R], /) -> DjangoTask[P, R]: ...


@overload
def task(function: Callable[P, R], /) -> DjangoTask[P, R]: ...


@overload
def task(*, key: str | None = None, **options: Unpack[TaskOptions]) -> _Decorator: ...


def task(
    function: Callable[..., Any] | None = None,
    /,
    *,
    key: str | None = None,
    **options: Unpack[TaskOptions],
) -> Any:
    """Make a function in an app's `tasks.py` a task; see `Postroom.task`."""
    return _declarer.task(function, key, options)


def periodic(
    when: Duration,
    /,
    *,
    timezone: str = "UTC",
    missed: Missed = "latest",
    **options: Unpack[TaskOptions],
) -> _Decorator:
    """Make a function in an app's `tasks.py` a periodic task; see `Postroom.periodic`."""
    decorator: _Decorator = _declarer.periodic(when, timezone, missed, options)
    return decorator


def declared_consumers() -> list[Consumer]:
    """Import the `tasks` module of each installed app, and return the consumers with tasks."""
    for config in apps.get_app_configs():
        if config.label == "postroom" or not module_has_submodule(config.module, "tasks"):
            continue
        try:
            import_module(f"{config.name}.tasks")
        except SettingsError:
            raise
        except Exception:  # noqa: BLE001
            # The module may belong to another task queue, which this process need not have.
            _log.exception("cannot import %s.tasks, so its tasks do not run", config.name)
    return list(_consumers.values())


def _consumer_for(given: Consumer | None) -> Consumer:
    if given is None:
        given = _consumers.get(DEFAULT_CONSUMER) or DjangoConsumer(DEFAULT_CONSUMER, broker=None)
    if not isinstance(given, DjangoConsumer):
        raise SettingsError('a task needs a DjangoConsumer: DjangoConsumer("mail", broker=None)')
    if _consumers.setdefault(given.name, given) is not given:
        raise SettingsError(f"two consumers are called {given.name!r}: give each a unique name")
    return given


def _put(consumer: DjangoConsumer, event: object, **options: Any) -> tuple[Message, ...]:
    fix = "give the task a consumer=DjangoConsumer(NAME, using=..., broker=None)"
    return put_task(event, consumer.using, fix=fix, **options)


_declarer = Declarer(DjangoTask, _consumer_for, _put)
