"""The decorators `task` and `periodic`, for every kind of application."""

from collections.abc import Callable
from functools import partial
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack, overload

from postroom._internal.durations import Duration
from postroom.consumer import Consumer
from postroom.schedule import Missed, Schedule, check_missed
from postroom.tasks.task import BaseTask, Put, Task, TaskOptions, check_task_options

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
DEFAULT_CONSUMER = "tasks"


class WithContext(Protocol[P, R_co]):
    """A function whose first parameter is called `context`."""

    def __call__(self, context: Any, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Run it."""
        ...


class _Decorator(Protocol):
    @overload
    def __call__(self, function: WithContext[P, R], /) -> Task[P, R]: ...

    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class Declarer:
    """Creates the tasks of one application."""

    def __init__(
        self,
        kind: type[BaseTask[Any, Any]],
        consumer_for: Callable[[Consumer | None], Consumer],
        put: Put,
    ) -> None:
        """`consumer_for` adds a given consumer to the application, or returns its default one."""
        self._kind = kind
        self._consumer_for = consumer_for
        self._put = put

    def task(
        self, function: Callable[..., Any] | None, key: str | None, options: TaskOptions
    ) -> Any:
        """Return the task, or without a function the decorator."""
        check_task_options(options, key)
        declare = partial(self._declare, options, key=key)
        return declare if function is None else declare(function)

    def periodic(self, when: Duration, timezone: str, missed: Missed, options: TaskOptions) -> Any:
        """Return the decorator of a periodic task."""
        check_task_options(options, None)
        check_missed(missed)
        schedule = Schedule.parse(when, timezone)
        return partial(self._declare, options, schedule=schedule, missed=missed)

    def _declare(
        self, options: TaskOptions, function: Callable[..., Any], **rules: Any
    ) -> BaseTask[Any, Any]:
        consumer = self._consumer_for(options.get("consumer"))
        return self._kind(function, consumer, self._put, options, **rules)


class DeclaresTasks:
    """Adds `task` and `periodic` to an application."""

    put: Put

    def _task_consumer(self, given: Consumer | None) -> Consumer:
        """See `Declarer`."""
        raise NotImplementedError

    @overload
    def task(self, function: WithContext[P, R], /) -> Task[P, R]: ...

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def task(self, /, *, key: str | None = None, **options: Unpack[TaskOptions]) -> _Decorator: ...

    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        key: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Make a function a task, which `defer` puts into a transaction and `postroom run` runs.

        If its first parameter is called `context`, it gets a handler's context. `key` names the
        parameter whose value is the ordering key: calls with the same one run in order.
        """
        return self._declarer().task(function, key, options)

    def periodic(
        self,
        when: Duration,
        /,
        *,
        timezone: str = "UTC",
        missed: Missed = "latest",
        **options: Unpack[TaskOptions],
    ) -> _Decorator:
        """Make a function a task that is put once for each tick of a cron expression or interval.

        A parameter called `at` gets the tick's time. `missed` says which ticks still run if no
        process has put them within a minute: only the `latest`, `all`, or none (`skip`).
        """
        decorator: _Decorator = self._declarer().periodic(when, timezone, missed, options)
        return decorator

    def _declarer(self) -> Declarer:
        return Declarer(Task, self._task_consumer, self.put)
