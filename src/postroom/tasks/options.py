"""The options of a task and of its calls, and their checks."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypedDict
from uuid import UUID

from postroom._internal.arguments import check_arguments
from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, to_timedelta
from postroom.consumer import Consumer
from postroom.consumer.result import Action
from postroom.errors import SettingsError
from postroom.policies.retry import RetryPolicy

_FROM_CELERY = {
    "autoretry_for": "errors=",
    "bind": "a first parameter called `context`",
    "countdown": "delay=",
    "eta": "deliver_at=",
    "expires": "expires_in=",
    "max_retries": "retry=RetryPolicy(max_attempts=...)",
    "queue": "the task's consumer=",
    "rate_limit": "the rate_limit= of the task's consumer",
    "retry_backoff": "retry=RetryPolicy(backoff=...)",
    "soft_time_limit": "timeout=",
}


class TaskOptions(TypedDict, total=False):
    """The options of `task` and `periodic`."""

    name: str
    """Stored with each call; by default the function's name. Set it before a rename."""
    consumer: Consumer
    """A consumer with `broker=None` that runs it; by default the one called `tasks`."""
    transaction: bool
    """As for a handler: False for slow or external calls, which run at least once."""
    timeout: Duration | None
    time_limit: Duration | None
    """Unlike `timeout`, it also ends sync code, by replacing the process."""
    inbox: bool
    retry: RetryPolicy
    """By default its consumer's."""
    errors: Mapping[type[BaseException], Action]
    """The action for each class of exception; these rules precede those of its consumer."""
    expires_in: Duration | None
    """The default of `using(expires_in=...)`."""
    sensitive: bool
    """Never display or archive its arguments, and delete them once it is done."""


class DeferOptions(TypedDict, total=False):
    """The options of `Task.using`; all but `delay` and `expires_in` are those of a put."""

    key: str | UUID | int | None
    delay: Duration | None
    """It does not run before this time has passed."""
    deliver_at: datetime | None
    expires_in: Duration | None
    """It becomes a dead letter if it has not run this long after it is due."""
    expires_at: datetime | None
    unique: str | UUID | int | None
    unique_for: Duration | Literal["until_start"] | None
    unique_per: Sequence[str] | None
    headers: Mapping[str, str] | None


def check_task_options(options: TaskOptions, key: str | None) -> None:
    """Raise for an unknown option, or one of the wrong type."""
    refuse_unknown("a task", options, TaskOptions)
    check_arguments(TaskOptions, SettingsError, **options)
    check_arguments(check_task_options, SettingsError, key=key)
    expires_in = options.get("expires_in")
    if expires_in is not None:
        _span("expires_in", expires_in)


def refuse_unknown(what: str, options: Mapping[str, object], known: type) -> None:
    """Raise TypeError for an option that the `TypedDict` lacks."""
    unknown = sorted(options.keys() - known.__annotations__.keys())
    if unknown:
        hints = (
            f"; for {name}, use {_FROM_CELERY[name]}" for name in unknown if name in _FROM_CELERY
        )
        raise TypeError(
            f"{what} has no option {', '.join(unknown)}; it has "
            f"{', '.join(known.__annotations__)}{''.join(hints)}"
        )


def put_options_of(name: str, given: DeferOptions, expires_in: Duration | None) -> dict[str, Any]:
    """Return the options of a call's put; `expires_in` is the task's default."""
    options: dict[str, Any] = dict(given)
    delay = options.pop("delay", None)
    if delay is not None:
        if options.get("deliver_at") is not None:
            raise ValueError(f"{name}: give delay or deliver_at, not both")
        options["deliver_at"] = datetime.now(UTC) + _span("delay", delay)
    if options.get("expires_at") is None:
        expires_in = options.pop("expires_in", expires_in)
    elif (expires_in := options.pop("expires_in", None)) is not None:
        raise ValueError(f"{name}: give expires_in or expires_at, not both")
    if expires_in is not None:
        due_at = options.get("deliver_at") or datetime.now(UTC)
        # In a time zone, a sum follows the wall clock through a change of daylight saving.
        options["expires_at"] = due_at.astimezone(UTC) + _span("expires_in", expires_in)
    return options


def _span(name: str, given: Duration) -> timedelta:
    if isinstance(given, bool) or not isinstance(given, Duration | int):
        raise TypeError(f'{name} must be a timedelta, seconds or text such as "10m"')
    span = to_timedelta(name, given)
    check_span(name, span)
    return span
