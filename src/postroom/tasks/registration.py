"""Register a task and its hook as handlers of a consumer."""

import inspect
import sys
from collections.abc import Callable
from datetime import datetime
from pathlib import PurePath
from typing import Any

from postroom._internal.arguments import signature_of
from postroom.consumer import Consumer
from postroom.consumer.handler_functions import is_async
from postroom.consumer.task_rules import ERROR, HOOK_SUFFIX, POSITIONAL, TaskRules
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.policies.route import local_type
from postroom.policies.schedule import Missed, Schedule
from postroom.store.tasks import TICK
from postroom.tasks.annotations import asks_for_transaction, context_parameter
from postroom.tasks.arguments import Arguments, is_required
from postroom.tasks.options import TaskOptions

_MAX_NAME_BYTES = 100
_VARIADIC: dict[object, str] = {
    inspect.Parameter.VAR_POSITIONAL: "*",
    inspect.Parameter.VAR_KEYWORD: "**",
}


class TaskRegistration:
    """One task's function, rules and arguments, which its copies from `using` share."""

    def __init__(
        self,
        function: Callable[..., Any],
        consumer: Consumer,
        options: TaskOptions,
        *,
        key: str | None,
        engine_is_async: bool | None,
    ) -> None:
        """Check the declaration, and raise SettingsError if it cannot run in that consumer.

        `engine_is_async` is None if the consumer has a `begin` of its own.
        """
        self.function = function
        self._consumer = consumer
        self.options = options
        self.key = key
        self.hook: tuple[Callable[..., Any], bool] | None = None
        """Its `on_failure` function, and whether that has a transaction."""
        self._engine_is_async = engine_is_async
        self._engine_mismatch: str | None = None
        name = _name_of(function, options.get("name"))
        code = getattr(inspect.unwrap(function), "__code__", None)
        self.rules = TaskRules(
            name=name,
            message_type=local_type(consumer.name, name),
            sensitive=options.get("sensitive", False),
            retry=options.get("retry"),
            errors=options.get("errors", {}),
            module=None if "name" in options else _module_of(function),
            source_file=getattr(code, "co_filename", None),
        )
        self.arguments = Arguments(function, self.rules)
        self.rules.decode = self._decode
        self.rules.check = self._require_runnable
        if consumer.broker is not None:
            raise SettingsError(
                f"task {name}: declare its consumer {consumer.name!r} with broker=None"
            )
        if key is not None and key not in self.arguments.signature.parameters:
            raise SettingsError(
                f"task {name}: key={key!r} must name one of its parameters; for a value, write "
                f"{name}.using(key=...)"
            )
        # A plain function without `context` cannot reach the transaction of an async engine.
        can_join = not engine_is_async or is_async(function) or self.arguments.takes_context
        self._transaction = options.get("transaction", can_join)
        self._check_function(function, transaction=self._transaction)

    def add(self) -> None:
        """Make the consumer run the task."""
        self._avoid_namesakes()
        self._add_handler(self.rules, self.function, transaction=self._transaction)

    def _avoid_namesakes(self) -> None:
        """Put the module before the name of each task whose function's name is not unique.

        All of them change, so that the names do not depend on the order of the imports.
        """
        rules, handlers = self.rules, self._consumer.handlers
        namesakes = [task for task in handlers.tasks.values() if task.short_name == rules.name]
        for other in namesakes:
            # One file has both also if its module is imported under two names.
            is_same_file = other.source_file is not None and other.source_file == rules.source_file
            if other.module == rules.module or is_same_file:
                raise SettingsError(
                    f"two tasks are called {rules.name}: give one another name=, and declare each "
                    "only once; a script runs twice if it is imported, as by "
                    'uvicorn.run("main:web"), so declare its tasks in another module'
                )
        for task in (rules, *namesakes) if namesakes else ():
            if task.module is not None:
                name = _name_of(self.function, f"{task.module}.{task.short_name}")
                handlers.rename_task(task, name, local_type(self._consumer.name, name))

    def set_schedule(self, schedule: Schedule, missed: Missed) -> None:
        """Make it a periodic task."""
        name = self.rules.name
        self._consumer.handlers.require_incomplete()
        if self.rules.schedule is not None:
            raise SettingsError(
                f"task {name} has a schedule already; for a second one, pass another name="
            )
        for parameter in self.arguments.signature.parameters.values():
            if parameter.name != "at" and is_required(parameter):
                raise SettingsError(
                    f"periodic task {name} gets only `context` and the tick's time `at`: "
                    f"rename or remove {parameter.name}, or give it a default"
                )
        self.rules.schedule, self.rules.missed = schedule, missed

    def add_hook(self, hook: Callable[..., Any], *, transaction: bool | None) -> None:
        """Make the consumer run the hook for each call that becomes a dead letter."""
        rules = self.rules
        if rules.hook_type is not None:
            raise SettingsError(f"task {rules.name} has an on_failure hook already; combine them")
        self._check_hook_signature(hook)
        if transaction is None:
            fits_engine = self._engine_is_async in (None, is_async(hook))
            transaction = self._transaction or (fits_engine and asks_for_transaction(hook))
            if self._engine_is_async and not fits_engine and context_parameter(hook) is None:
                transaction = False
        self._check_function(hook, transaction=transaction)
        hook_rules = TaskRules(
            name=rules.name + HOOK_SUFFIX,
            message_type=rules.message_type + HOOK_SUFFIX,
            sensitive=rules.sensitive,
            retry=rules.retry,
            # An error that is harmless for the task would drop its compensation without a trace.
            errors={kind: action for kind, action in rules.errors.items() if action != "ignore"},
            module=rules.module,
            decode=self._decode,
        )
        self._add_handler(hook_rules, hook, transaction=transaction)
        rules.hook_type = hook_rules.message_type
        self.hook = hook, transaction

    def _check_hook_signature(self, hook: Callable[..., Any]) -> None:
        parameters = self.arguments.signature.parameters.values()
        leading = ["error"] if context_parameter(hook) is None else ["context", "error"]
        named = [each for each in parameters if each.kind not in _VARIADIC]
        args, kwargs = self.arguments.for_call({parameter.name: None for parameter in named})
        signature = signature_of(hook)
        variadic = {parameter.kind for parameter in parameters if parameter.kind in _VARIADIC}
        try:
            signature.bind(*leading, *args, **kwargs)
            fits = variadic <= {parameter.kind for parameter in signature.parameters.values()}
        except TypeError:
            fits = False
        if not fits:
            names = [_VARIADIC.get(parameter.kind, "") + parameter.name for parameter in parameters]
            raise SettingsError(
                f"the on_failure hook of {self.rules.name} takes the error and the task's "
                f"arguments: def hook({', '.join([*leading, *names])})"
            )

    def _check_function(self, function: Callable[..., Any], *, transaction: bool) -> None:
        name = self.rules.name
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise SettingsError(f"task {name} would never run as a generator; remove `yield`")
        if not transaction:
            return
        about = f"task {name}" if function is self.function else f"the on_failure hook of {name}"
        kinds = {is_async(other) for other in self._consumer.handlers.transactional()}
        needed = "`def`, because its transaction is sync"
        if not is_async(function):
            needed = "`async def`, because its transaction is async"
        problem = f"{about} must be {needed}; or declare it with transaction=False"
        if kinds - {is_async(function)}:
            if self._engine_is_async == is_async(function):
                for task in self._consumer.handlers.tasks.values():
                    task.check()  # an earlier task is the wrong one
            raise SettingsError(problem)
        if self._engine_is_async not in (None, is_async(function)):
            # A process that only defers it may have another kind of engine than the worker.
            self._engine_mismatch = problem

    def _require_runnable(self) -> None:
        if self._engine_mismatch is not None:
            raise SettingsError(self._engine_mismatch)
        if self.rules.schedule is None:  # a tick needs no annotations
            self.arguments.layout()

    def _add_handler(
        self, rules: TaskRules, function: Callable[..., Any], *, transaction: bool
    ) -> None:
        """Add a handler that calls the function with a message's arguments."""
        has_context = context_parameter(function) is not None
        is_hook = rules is not self.rules
        is_plain_call = self.arguments.are_by_name and not hasattr(function, "__wrapped__")

        def handler(stored: Message, context: object) -> Any:
            leading: tuple[object, ...] = (context,) if has_context else ()
            values = self._decode(stored)
            if is_hook:
                leading += (stored.headers.get(ERROR, ""),)
                args, kwargs = self.arguments.for_call(values)
            elif is_plain_call:
                return function(*leading, **values)
            else:
                args, kwargs = self.arguments.as_deferred(values, stored.headers.get(POSITIONAL))
            return function(*leading, *args, **kwargs)

        async def async_handler(stored: Message, context: object) -> Any:
            return await handler(stored, context)

        chosen: Any = async_handler if is_async(function) else handler
        chosen.__name__ = getattr(function, "__name__", rules.name)
        self._consumer.on(
            rules.message_type,
            timeout=self.options.get("timeout"),
            time_limit=self.options.get("time_limit"),
            transaction=transaction,
            # A hook's inbox row gives the hook of the next failure another id.
            inbox=is_hook or self.options.get("inbox", True),
        )(chosen)
        self._consumer.handlers.tasks[rules.message_type] = rules

    def _decode(self, stored: Message) -> dict[str, Any]:
        # A call with arguments has only copied the header.
        if TICK not in stored.headers or stored.payload != b"{}":
            values = self.arguments.decode(stored)
        elif "at" in self.arguments.signature.parameters:
            values = {"at": datetime.fromisoformat(stored.headers[TICK])}
        else:
            return {}
        schedule = self.rules.schedule
        if schedule is not None and isinstance(at := values.get("at"), datetime) and at.tzinfo:
            values["at"] = at.astimezone(schedule.zone)
        return values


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


def _module_of(function: Callable[..., Any]) -> str | None:
    """Return the name under which a worker would import the function's module, if it is known."""
    name: str | None = getattr(function, "__module__", None)
    if name not in {"__main__", "__mp_main__"}:
        return name
    script = sys.modules.get(str(name))
    spec, path = getattr(script, "__spec__", None), getattr(script, "__file__", "")
    if spec is not None:
        return str(spec.name)
    return PurePath(path).stem if path.endswith(".py") else None
