"""`Task`: a function, its registration as a handler, and `defer`."""

import copy
import inspect
from collections.abc import Callable, Coroutine, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import update_wrapper
from typing import (
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypedDict,
    TypeVar,
    Unpack,
    overload,
)
from uuid import UUID

from postroom._internal.arguments import check_arguments
from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, to_timedelta
from postroom.abilities.tasks import RunsTasks
from postroom.connections import (
    AsyncSqlalchemySession,
    AwaitedConnection,
    SqlalchemySession,
    SyncConnection,
)
from postroom.consumer import AsyncCallContext, AsyncContext, CallContext, Consumer, Context
from postroom.consumer.handlers import UNEVALUATED, is_async
from postroom.consumer.task_rules import ERROR, TICK, TaskRules
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.outbox import QueuedMessages
from postroom.retry import RetryPolicy
from postroom.route import local_type
from postroom.schedule import Missed, Schedule
from postroom.tasks.arguments import CONTEXTS, Arguments, takes_context

P = ParamSpec("P")
R = TypeVar("R")
Put = Callable[..., Any]
"""Takes a connection, an event and the options of a put."""
_MAX_NAME_BYTES = 100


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
    sensitive: bool
    """Never display or archive its arguments, and delete them once it is done."""


class DeferOptions(TypedDict, total=False):
    """The options of `Task.using`; all but `delay` are those of a put."""

    key: str | UUID | int | None
    delay: Duration
    """It does not run before this time has passed."""
    deliver_at: datetime | None
    unique: str | None
    unique_for: Duration
    headers: Mapping[str, str] | None


class _HookWithContext(Protocol[P]):
    def __call__(self, context: Any, error: str, *args: P.args, **kwargs: P.kwargs) -> object: ...


class BaseTask(Generic[P, R]):
    """A task without `defer`, whose form depends on the framework."""

    def __init__(
        self,
        function: Callable[..., R],
        consumer: Consumer,
        put: Put,
        options: TaskOptions,
        *,
        key: str | None = None,
        schedule: Schedule | None = None,
        missed: Missed = "latest",
    ) -> None:
        """Register the function with the consumer; raises SettingsError if it cannot run there."""
        self.name = _name_of(function, options.get("name"))
        self.consumer = consumer
        self._function = function
        self._put = put
        self._options = options
        self._key = key
        self._put_options: DeferOptions = {}
        self._rules = TaskRules(
            name=self.name,
            message_type=local_type(consumer.name, self.name),
            sensitive=options.get("sensitive", False),
            retry=options.get("retry"),
            schedule=schedule,
            missed=missed,
        )
        self._arguments = Arguments(
            function,
            name=self.name,
            message_type=self._rules.message_type,
            sensitive=self._rules.sensitive,
        )
        self._check()
        self._register(self._rules.message_type, function)
        consumer.handlers.tasks[self._rules.message_type] = self._rules
        update_wrapper(self, function, updated=())

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the function now, without a message; one that takes `context` needs it first."""
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        """Show its name."""
        return f"<task {self.name}>"

    def using(self, **options: Unpack[DeferOptions]) -> Self:
        """Return the task with these options for its `defer`."""
        _refuse_unknown(f"{self.name}.using()", options, DeferOptions)
        task = copy.copy(self)
        task._put_options = self._put_options | options  # noqa: SLF001 - a copy of this object
        return task

    @overload
    def on_failure(self, hook: _HookWithContext[P]) -> _HookWithContext[P]: ...

    @overload
    def on_failure(
        self, hook: Callable[Concatenate[str, P], object]
    ) -> Callable[Concatenate[str, P], object]: ...

    def on_failure(self, hook: Callable[..., object]) -> Callable[..., object]:
        """Run the hook, as a task of its own, each time a call becomes a dead letter.

        It takes an optional `context`, the last error as text, and the task's arguments.
        """
        if self._rules.hook_type is not None:
            raise SettingsError(f"task {self.name} has an on_failure hook already; combine them")
        self._require_store("on_failure")
        names = list(self._arguments.signature.parameters)
        leading = ["context", "error"] if takes_context(hook) else ["error"]
        try:
            inspect.signature(hook, **UNEVALUATED).bind(*leading, **dict.fromkeys(names))
        except TypeError:
            raise SettingsError(
                f"the on_failure hook of {self.name} takes the error and the task's arguments: "
                f"def hook({', '.join([*leading, *names])})"
            ) from None
        hook_type = f"{self._rules.message_type}:failed"
        self._register(hook_type, hook)
        self._rules.hook_type = hook_type
        self.consumer.handlers.tasks[hook_type] = TaskRules(
            name=f"{self.name}:failed",
            message_type=hook_type,
            sensitive=self._rules.sensitive,
            retry=self._rules.retry,
        )
        return hook

    def _defer(
        self, connection: object, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Any:
        values = self._bind(args, kwargs)
        options: dict[str, Any] = {"type": self._arguments.payload_class, **self._put_options}
        if self._key is not None:
            options.setdefault("key", self._arguments.value_of(self._key, values))
        elif self._rules.schedule is not None:
            options.setdefault("key", self.name)  # never at the same time as a tick
        if "delay" in options:
            if options.get("deliver_at") is not None:
                raise ValueError(f"{self.name}: give delay or deliver_at, not both")
            options["deliver_at"] = datetime.now(UTC) + _delay(options.pop("delay"))
        if isinstance(connection, CONTEXTS):
            return connection.put(values, **options)
        return self._put(connection, values, **options)

    def _bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
        try:
            return self._arguments.bind(args, kwargs)
        except TypeError as error:
            unknown = kwargs.keys() - self._arguments.signature.parameters.keys()
            misplaced = sorted(unknown & DeferOptions.__annotations__.keys())
            fix = f"; write {self.name}.using({misplaced[0]}=...).defer(...)" if misplaced else ""
            raise TypeError(f"{self.name}.defer(): {error}{fix}") from None

    def _check(self) -> None:
        parameters = self._arguments.signature.parameters
        if self.consumer.broker is not None:
            raise SettingsError(
                f"task {self.name}: declare its consumer {self.consumer.name!r} with broker=None"
            )
        if self._rules.message_type in self.consumer.handlers.tasks:
            raise SettingsError(
                f"two tasks are called {self.name}: give one another name=, and declare each "
                "only once"
            )
        if self._key is not None and self._key not in parameters:
            raise SettingsError(
                f"task {self.name}: key={self._key!r} must name one of its parameters; for a "
                f"value, write {self.name}.using(key=...)"
            )
        if self._rules.schedule is None:
            return
        self._require_store("periodic")
        for name, parameter in parameters.items():
            if name != "at" and parameter.default is parameter.empty:
                raise SettingsError(
                    f"periodic task {self.name} gets only `context` and the tick's time `at`: "
                    f"rename or remove {name}, or give it a default"
                )

    def _require_store(self, feature: str) -> None:
        store = self.consumer.store
        if not isinstance(store, RunsTasks):
            raise SettingsError(
                f"task {self.name}: {feature} needs a store that implements RunsTasks; upgrade "
                f"the driver of {type(store).__name__}"
            )

    def _register(self, message_type: str, function: Callable[..., Any]) -> None:
        """Add a handler that calls the function with a message's arguments."""
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise SettingsError(f"task {self.name} would never run as a generator; remove `yield`")
        transaction = self._options.get("transaction", True)
        has_context = takes_context(function)
        is_hook = message_type != self._rules.message_type

        def handler(stored: Message, context: object) -> Any:
            leading: tuple[object, ...] = (context,) if has_context else ()
            if is_hook:
                leading += (stored.headers.get(ERROR, ""),)
            values = self._arguments_of(stored, with_defaults=is_hook)
            return function(*leading, **values)

        async def async_handler(stored: Message, context: object) -> Any:
            return await handler(stored, context)

        chosen: Any = async_handler if is_async(function) else handler
        chosen.__name__ = getattr(function, "__name__", self.name)
        others = self.consumer.handlers.transactional() if transaction else ()
        if any(is_async(other) != is_async(function) for other in others):
            raise SettingsError(
                f"task {self.name}: the tasks that run in a transaction must all be async or all "
                "be sync, like the engine; change it, or declare it with transaction=False"
            )
        self.consumer.on(
            message_type,
            timeout=self._options.get("timeout"),
            time_limit=self._options.get("time_limit"),
            transaction=transaction,
            inbox=self._options.get("inbox", True),
        )(chosen)

    def _arguments_of(self, stored: Message, *, with_defaults: bool) -> dict[str, Any]:
        parameters = self._arguments.signature.parameters
        schedule = self._rules.schedule
        if TICK not in stored.headers:
            values = self._arguments.decode(stored)
        elif "at" in parameters:
            tick = datetime.fromisoformat(stored.headers[TICK])
            values = {"at": tick if schedule is None else tick.astimezone(schedule.zone)}
        else:
            values = {}
        if with_defaults:
            return {name: self._arguments.value_of(name, values) for name in parameters}
        return values


class Task(BaseTask[P, R]):
    """A function that runs in a worker after the caller's transaction has committed."""

    @overload
    def defer(
        self, connection: AsyncSqlalchemySession, /, *args: P.args, **kwargs: P.kwargs
    ) -> QueuedMessages: ...

    @overload
    def defer(
        self,
        connection: SqlalchemySession | SyncConnection | Context[Any] | CallContext,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> tuple[Message, ...]: ...

    @overload
    def defer(
        self,
        connection: AwaitedConnection | AsyncContext[Any] | AsyncCallContext,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Coroutine[Any, Any, tuple[Message, ...]]: ...

    def defer(self, connection: Any = None, /, *args: Any, **kwargs: Any) -> object:
        """Put a call into the transaction of a session, a connection or a handler's context.

        The result, the errors and the need for `await` are those of `Postroom.put`. Raises
        TypeError for a missing or unknown argument, and InvalidMessage for one that does not match
        its annotation.
        """
        if connection is None or isinstance(connection, int | str):
            raise TypeError(f"pass the session first: {self.name}.defer(session, ...)")
        return self._defer(connection, args, kwargs)


def check_task_options(options: TaskOptions, key: str | None) -> None:
    """Raise for an unknown option, or one of the wrong type."""
    _refuse_unknown("a task", options, TaskOptions)
    check_arguments(TaskOptions, SettingsError, **options)
    check_arguments(check_task_options, SettingsError, key=key)


def _refuse_unknown(what: str, options: Mapping[str, object], known: type) -> None:
    unknown = options.keys() - known.__annotations__.keys()
    if unknown:
        raise TypeError(
            f"{what} has no option {', '.join(sorted(unknown))}; it has "
            f"{', '.join(known.__annotations__)}"
        )


def _name_of(function: object, given: str | None) -> str:
    if not callable(function) or isinstance(function, type):
        raise SettingsError('a task is a function; to name it, write @app.task(name="...")')
    name = getattr(function, "__name__", "") if given is None else given
    is_valid = name.isprintable() and not {*name} & {*": <"}
    if not is_valid or not 0 < len(name.encode()) <= _MAX_NAME_BYTES:
        raise SettingsError(
            f"{name!r} cannot name a task: pass name= with 1 to {_MAX_NAME_BYTES} bytes, and no "
            "colon, space or <"
        )
    return name


def _delay(given: Duration) -> timedelta:
    if isinstance(given, bool) or not isinstance(given, Duration | int):
        raise TypeError('delay must be a timedelta, seconds or text such as "10m"')
    delay = to_timedelta("delay", given)
    check_span("delay", delay)
    return delay
