"""`task` and `periodic` for a Django project."""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import datetime, timedelta
from pkgutil import resolve_name
from typing import Any, Protocol, Unpack, overload

from django.apps import apps
from django.conf import settings
from django.utils.timezone import get_default_timezone, make_aware

from postroom._internal.durations import Duration
from postroom.consumer import AsyncCallContext, CallContext, Consumer, Context
from postroom.errors import SettingsError
from postroom.integrations.django.conf import consumer_paths
from postroom.integrations.django.consumer import DjangoConsumer, default_task_consumer
from postroom.integrations.django.outbox import put_task
from postroom.integrations.django.task_modules import import_task_modules
from postroom.message import Message
from postroom.policies.schedule import Missed, Schedule
from postroom.tasks.annotations import CONTEXTS
from postroom.tasks.declaring import DEFAULT_CONSUMER, Declarer, WithContext, require_same_database
from postroom.tasks.options import TaskOptions
from postroom.tasks.task import BaseTask

_consumers: dict[str, DjangoConsumer] = {}
"""The consumers that have tasks, by name."""


class DjangoTask[**P, R](BaseTask[P, R]):
    """A function that runs in `manage.py postroom run` after the atomic block has committed."""

    @overload
    def defer(
        self, context: Context[Any] | CallContext, /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[Message, ...]: ...

    # To mypy, a task's first argument could be a context too; such a task is refused.
    @overload
    def defer(  # type: ignore[overload-overlap]
        self, context: AsyncCallContext, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, tuple[Message, ...]]: ...

    @overload
    def defer(self, /, *args: P.args, **kwargs: P.kwargs) -> tuple[Message, ...]: ...

    def defer(self, /, *args: Any, **kwargs: Any) -> object:
        """Put a call into the open atomic block, or else commit it now; see `Task.defer`.

        After a handler's context as the first argument, it commits with that handler's success.
        """
        try:
            if apps.models_ready:
                import_task_modules()
            if args and isinstance(args[0], CONTEXTS):
                require_same_database(self.name, args[0], _current(self.consumer).store)
                return self._defer(args[0], args[1:], kwargs)
            return self._defer(self.consumer, args, kwargs)
        except BaseException as error:
            self._hide_arguments(error)
            del args, kwargs
            raise


class _Decorator(Protocol):
    @overload
    def __call__[**P, R](self, function: WithContext[P, R], /) -> DjangoTask[P, R]: ...

    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> DjangoTask[P, R]: ...


@overload
def task[**P, R](function: WithContext[P, R], /) -> DjangoTask[P, R]: ...


@overload
def task[**P, R](function: Callable[P, R], /) -> DjangoTask[P, R]: ...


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
    timezone: str | None = None,
    missed: Missed = "latest",
    **options: Unpack[TaskOptions],
) -> _Decorator:
    """Make a function in an app's `tasks.py` a periodic task; see `Postroom.periodic`."""
    if timezone is None:
        _refuse_other_zone(Schedule.parse(when, timezone := "UTC"))
    decorator: _Decorator = _declarer.periodic(when, timezone, missed, options)
    return decorator


def _refuse_other_zone(schedule: Schedule) -> None:
    """Either default would move the ticks of some project: UTC, or its TIME_ZONE."""
    if schedule.interval is not None or schedule.expression.split()[-4:] == ["*"] * 4:
        return
    is_set = settings.is_overridden("TIME_ZONE") and settings.TIME_ZONE
    if is_set and get_default_timezone().utcoffset(None) != timedelta(0):
        raise SettingsError(
            f"the schedule {schedule.expression!r} needs a time zone, as TIME_ZONE is not UTC: "
            f'pass timezone="{settings.TIME_ZONE}" to periodic, or timezone="UTC"'
        )


def declared_consumers() -> list[Consumer]:
    """Import the tasks of the installed apps, and return the consumers that have any."""
    import_task_modules()
    for path in consumer_paths() if DEFAULT_CONSUMER in _consumers else ():
        with suppress(Exception):  # `run` reports it
            resolve_name(path)  # it may be the consumer `tasks`
    return [_current(consumer) for consumer in _consumers.values()]


def _current[C: Consumer](consumer: C) -> C | DjangoConsumer:
    """Return the consumer, or the project's own consumer `tasks` in place of the default."""
    if consumer.name != DEFAULT_CONSUMER:
        return consumer
    default = default_task_consumer()
    return default if default.handlers is consumer.handlers else consumer


def _consumer_for(given: Consumer | None) -> Consumer:
    if given is None:
        given = default_task_consumer()
    if not isinstance(given, DjangoConsumer):
        raise SettingsError('a task needs a DjangoConsumer: DjangoConsumer("mail", broker=None)')
    if _consumers.setdefault(given.name, given).handlers is not given.handlers:
        raise SettingsError(f"two consumers are called {given.name!r}: give each a unique name")
    return given


def _put(consumer: DjangoConsumer, event: object, **options: Any) -> tuple[Message, ...]:
    for option in ("deliver_at", "expires_at"):
        moment = options.get(option)
        if not settings.USE_TZ and isinstance(moment, datetime) and moment.tzinfo is None:
            options[option] = make_aware(moment, get_default_timezone())
    fix = "give the task a consumer=DjangoConsumer(NAME, using=..., broker=None)"
    return put_task(event, _current(consumer).using, fix=fix, **options)


_declarer = Declarer(DjangoTask, _consumer_for, _put, engine_is_async=lambda _: False)
