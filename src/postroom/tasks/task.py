"""`Task`: a function whose calls can be deferred."""

# ruff: noqa: SLF001 - users do not see the registration of a task

import copy
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial, update_wrapper
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Protocol,
    Self,
    Unpack,
    overload,
)

from postroom.connections import (
    AsyncSqlalchemySession,
    AwaitedConnection,
    SqlalchemySession,
    SyncConnection,
)
from postroom.consumer import AsyncCallContext, AsyncContext, CallContext, Consumer, Context
from postroom.consumer.task_rules import MODULE, POSITIONAL, UNSET
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.outbox.put import QueuedMessages
from postroom.policies.schedule import Missed, Schedule
from postroom.tasks.options import DeferOptions, TaskOptions, put_options_of, refuse_unknown

if TYPE_CHECKING:
    from postroom.tasks.registration import TaskRegistration

_CALL_HEADERS = frozenset({MODULE, POSITIONAL, UNSET})
Put = Callable[..., Any]
"""Takes a connection, an event and the options of a put."""


class _HookWithContext[**P](Protocol):
    def __call__(self, context: Any, error: str, *args: P.args, **kwargs: P.kwargs) -> object: ...


class BaseTask[**P, R]:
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
        engine_is_async: bool | None = None,
        check_context: Callable[[str, Any], None] | None = None,
    ) -> None:
        """Register the function with the consumer; raises SettingsError if it cannot run there.

        `check_context` takes the task's name, and raises if a context of another consumer cannot
        defer it.
        """
        from postroom.tasks.registration import TaskRegistration  # noqa: PLC0415 - slow to import

        self.consumer = consumer
        self._registration = TaskRegistration(
            function, consumer, options, key=key, engine_is_async=engine_is_async
        )
        self._function = function
        self._put = put
        self._check_context = check_context
        self._key = key
        self._is_periodic = schedule is not None
        self._expires_in = options.get("expires_in")
        self._put_options: DeferOptions = {}
        if schedule is not None:
            self._registration.set_schedule(schedule, missed)
        self._registration.add()
        update_wrapper(self, function, updated=())

    @property
    def name(self) -> str:
        """Its `name=`, or its function's name; after the module's, if another task has that too."""
        return self._registration.rules.name

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the function now, without a message; one that takes `context` needs it first."""
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        """Show its name."""
        return f"<task {self.name}>"

    def using(self, **options: Unpack[DeferOptions]) -> Self:
        """Return the task with these options for its `defer`."""
        refuse_unknown(f"{self.name}.using()", options, DeferOptions)
        task = copy.copy(self)
        task._put_options = self._put_options | options
        return task

    @overload
    def on_failure(self, hook: _HookWithContext[P]) -> _HookWithContext[P]: ...

    @overload
    def on_failure(
        self, hook: Callable[Concatenate[str, P], object]
    ) -> Callable[Concatenate[str, P], object]: ...

    @overload
    def on_failure[H: Callable[..., object]](self, *, transaction: bool) -> Callable[[H], H]: ...

    def on_failure(
        self, hook: Callable[..., object] | None = None, *, transaction: bool | None = None
    ) -> Callable[..., object]:
        """Run the hook, as a task of its own, each time a call becomes a dead letter.

        It takes an optional `context`, the last error as text, and the task's arguments. By
        default it has a transaction if the task has one, or if `context` is annotated as `Context`
        or `AsyncContext`.

        The hook has the call's headers, the call's id as `causation-id`, no key, and the task's
        options except its "ignore" rules. A call that is reprocessed has already succeeded, and
        runs no hook. A second run of the hook has new idempotency keys, unless the first run's
        inbox row was pruned.

        A replay leaves out a call whose hook has run, runs or waits, with a warning. It is refused
        instead if it names that call's id, or if no other call matches.
        """
        if not isinstance(transaction, bool | None):
            raise SettingsError(f"transaction must be True or False, not {transaction!r}")
        if hook is None:
            return partial(self.on_failure, transaction=transaction)
        self._registration.add_hook(hook, transaction=transaction)
        return hook

    def _defer(self, target: object, args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
        arguments, rules = self._registration.arguments, self._registration.rules
        values = self._bind(args, kwargs)
        options = put_options_of(rules.name, self._put_options, self._expires_in)
        options["type"] = arguments.layout().payload_class
        if self._key is not None:
            options.setdefault("key", arguments.value_of(self._key, values))
        elif self._is_periodic or (rules.schedule is not None and values.keys() <= {"at"}):
            options.setdefault("key", rules.name)  # never at the same time as a tick
        call_headers = rules.call_headers()
        call = arguments.event_of(values, call_headers)
        headers = options.get("headers") or {}
        if isinstance(headers, Mapping):  # the put refuses anything else
            # They may be copied from another call.
            own = {name: headers[name] for name in headers if name not in _CALL_HEADERS}
            if args and hasattr(self._function, "__wrapped__"):
                own[POSITIONAL] = str(len(args))
            options["headers"] = {**own, **call_headers}
        if not isinstance(target, Context | CallContext | AsyncContext | AsyncCallContext):
            return self._put(target, call, **options)
        if self._check_context is not None and target.consumer != self.consumer.name:
            self._check_context(rules.name, target)
        return target.put(call, **options)

    def _hide_arguments(self, error: BaseException) -> None:
        """Keep sensitive arguments from error trackers; `defer` must delete its own variables."""
        if self._registration.rules.sensitive:
            from postroom.process.frames import clear_locals  # noqa: PLC0415 - only for errors

            clear_locals(error)

    def _bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
        arguments = self._registration.arguments
        try:
            return arguments.bind(args, kwargs)
        except TypeError as error:
            unknown = kwargs.keys() - arguments.signature.parameters.keys()
            misplaced = sorted(unknown & DeferOptions.__annotations__.keys())
            fix = f"; write {self.name}.using({misplaced[0]}=...).defer(...)" if misplaced else ""
            if arguments.takes_context and ("context" in unknown or "too many" in str(error)):
                fix = "; its `context` comes from the worker, unless it is annotated as a dict"
            raise TypeError(f"{self.name}.defer(): {error}{fix}") from None


class Task[**P, R](BaseTask[P, R]):
    """A function that runs in a worker after the caller's transaction has committed.

    An annotated parameter also takes a datetime without a time zone, and None if that is its
    default. `Any`, `dict` and `list` take the same values as an unannotated parameter, at any
    depth; a member of a `StrEnum` or `IntEnum` arrives as its value only if the worker has not
    imported its class. A parameter `context` that is annotated as data, such as `context: dict`, is
    an ordinary argument. A pydantic model keeps its unset fields, so
    `model_dump(exclude_unset=True)` gives the same result in the task as in the caller.

    A type that cannot be stored raises SettingsError where the task is declared. In an optional
    parameter or field it only causes a warning, and calls must omit the argument or pass None. An
    annotation whose name is imported only under `TYPE_CHECKING` raises SettingsError in `defer`,
    and in a starting worker unless the task is periodic. An argument that would reach the task
    changed raises InvalidMessage in `defer`.
    """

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
        try:
            return self._defer(connection, args, kwargs)
        except BaseException as error:
            self._hide_arguments(error)
            del args, kwargs
            raise


def registration_of(task: BaseTask[Any, Any]) -> TaskRegistration:
    """Return what the task was declared with."""
    return task._registration
