"""The decorators `task` and `periodic`, for every kind of application."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, Unpack, overload

from postroom._internal.durations import Duration
from postroom.connections.captures import captures
from postroom.consumer import Consumer
from postroom.consumer.contexts import store_of_context
from postroom.errors import PutRefused, SettingsError
from postroom.policies.schedule import Missed, Schedule, check_missed
from postroom.store import Writer
from postroom.tasks.options import TaskOptions, check_task_options
from postroom.tasks.task import BaseTask, Put, Task, registration_of

DEFAULT_CONSUMER = "tasks"


class WithContext[**P, R](Protocol):
    """A function whose first parameter is called `context`."""

    def __call__(self, context: Any, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run it."""
        ...


class _Decorator(Protocol):
    @overload
    def __call__[**P, R](self, function: WithContext[P, R], /) -> Task[P, R]: ...

    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...


@dataclass(frozen=True)
class Declarer:
    """Creates the tasks of one application."""

    kind: type[BaseTask[Any, Any]]
    consumer_for: Callable[[Consumer | None], Consumer]
    """Adds a given consumer to the application, or returns its default one."""
    put: Put
    engine_is_async: Callable[[Consumer], bool | None]
    """Returns None if the consumer has a `begin` of its own."""
    check_context: Callable[[str, Any], None] | None = None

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
        if options.get("expires_in") is not None:
            raise SettingsError('ticks do not expire; for late ticks, pass missed="skip"')
        schedule = Schedule.parse(when, timezone)

        def declare(function: Callable[..., Any]) -> BaseTask[Any, Any]:
            if not isinstance(function, BaseTask):
                return self._declare(options, function, schedule=schedule, missed=missed)
            original = registration_of(function)
            if original.key is not None or (original.options | options).get("expires_in"):
                raise SettingsError(
                    f"ticks cannot have the key or expires_in of task {function.name}: declare a "
                    f"periodic task that calls {function.name}.defer(context)"
                )
            if options.keys() & {"name", "consumer"}:
                return self._copy(function, options, schedule=schedule, missed=missed)
            if options:
                raise SettingsError(
                    f"task {function.name} has its own options: move {', '.join(options)} to its "
                    "declaration, or pass name= for a separate periodic task"
                )
            original.set_schedule(schedule, missed)
            return function

        return declare

    def _copy(
        self, task: BaseTask[Any, Any], options: TaskOptions, **rules: Any
    ) -> BaseTask[Any, Any]:
        """Declare a task's function again, with its options and its hook."""
        original = registration_of(task)
        copied = self._declare(original.options | options, original.function, **rules)
        if original.hook is not None:
            hook, transaction = original.hook
            registration_of(copied).add_hook(hook, transaction=transaction)
        return copied

    def _declare(
        self, options: TaskOptions, function: Callable[..., Any], **rules: Any
    ) -> BaseTask[Any, Any]:
        consumer = self.consumer_for(options.get("consumer"))
        return self.kind(
            function,
            consumer,
            self.put,
            options,
            engine_is_async=self.engine_is_async(consumer),
            check_context=self.check_context,
            **rules,
        )


class DeclaresTasks:
    """Adds `task` and `periodic` to an application; see `Declarer` for its private methods."""

    put: Put

    def _task_consumer(self, given: Consumer | None) -> Consumer:
        raise NotImplementedError

    def _engine_is_async(self, consumer: Consumer) -> bool | None:
        raise NotImplementedError

    def _task_store(self) -> Writer:
        """Return the store into which `put` writes."""
        raise NotImplementedError

    @overload
    def task[**P, R](self, function: WithContext[P, R], /) -> Task[P, R]: ...

    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...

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

        A worker refuses to start if a task in a transaction is sync and its engine async, or the
        reverse. The exception is a plain function that takes no `context`: on an async engine, it
        is treated as having `transaction=False`. A process that only defers the task may have
        either kind of engine.

        A decorator below `task` gets the arguments by position or by name, as they were passed to
        `defer`. To handle both forms, read `inspect.signature(function).bind(*args,
        **kwargs).arguments`.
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

        Given a task, it adds the schedule to that task.

        A parameter called `at` gets the tick's time. `missed` says which ticks still run if no
        process has started them within a minute: only the `latest`, `all`, or none (`skip`).

        Behind a backlog that always exceeds the interval, `latest` still runs every second tick. A
        task's calls with arguments do not wait for its running tick.

        With `name`, a given task is copied for a second schedule, with its options and any
        `on_failure` hook that is already declared. An invalid or misleading schedule raises
        SettingsError: for "*/90 * * * *", write "90m". Intervals are not affected by daylight
        saving time, so one above an hour is refused with any time zone but UTC.

        A pause skips a tick that was due but has not started. With `missed="all"`, such a tick
        still runs during the pause, provided that a worker runs before the resume. A triggered run
        and a replayed tick are never skipped. A trigger is refused while a tick is due but no
        worker has put it yet, because that tick would then run out of order.
        """
        decorator: _Decorator = self._declarer().periodic(when, timezone, missed, options)
        return decorator

    def _declarer(self) -> Declarer:
        return Declarer(
            Task, self._task_consumer, self.put, self._engine_is_async, self._check_context
        )

    def _check_context(self, name: str, context: Any) -> None:
        require_same_database(name, context, self._task_store())


def require_same_database(name: str, context: Any, own_store: Writer) -> None:
    """Refuse a call that would commit where no worker of the task reads."""
    store = store_of_context(context)
    own_url, url = own_store.url, None if store is None else store.url
    if own_url is None or url is None or id(store) in captures:
        return
    if own_url != url and _tables_of(own_url) != _tables_of(url):
        raise PutRefused(
            f"task {name} is stored in {own_url}, but consumer {context.consumer!r} commits to "
            f"{url}, where it would never run; declare the task on an application of that "
            "database, or give both the same URL if they are one database"
        )


def _tables_of(url: str) -> tuple[object, ...]:
    """Return the parts of a store's URL that select its tables."""
    from urllib.parse import parse_qs, urlsplit  # noqa: PLC0415 - only for two databases

    parts = urlsplit(url)
    query = parse_qs(parts.query)
    hosts = parts.netloc.rpartition("@")[2].replace("localhost", "127.0.0.1")
    hosts = re.sub(r":(5432|3306|1433)\b", "", hosts)
    options = [query.get(option) for option in ("host", "port", "dbname", "prefix")]
    return hosts, parts.path, query.get("schema", ["public"]), options
