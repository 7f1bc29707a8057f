"""Convert between a task function's arguments and a message's payload."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from types import SimpleNamespace
from typing import Any, NotRequired, TypedDict, cast, get_origin, get_type_hints

from postroom.codecs import decode
from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.serializers import reader
from postroom.consumer import AsyncCallContext, AsyncContext, CallContext, Context
from postroom.consumer.handlers import UNEVALUATED
from postroom.errors import SettingsError, UnknownType
from postroom.message import Message, message

_BY_NAME = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)
CONTEXTS = (Context, CallContext, AsyncContext, AsyncCallContext)


def takes_context(function: Callable[..., Any]) -> bool:
    """Return whether the function's first parameter is called `context`."""
    return next(iter(inspect.signature(function, **UNEVALUATED).parameters), None) == "context"


def _is_context_or_session(annotation: object) -> bool:
    """Return whether it is the class of a handler's context, or of a SQLAlchemy session."""
    cls = get_origin(annotation) or annotation
    return cls in CONTEXTS or hasattr(cls, "expunge_all")


class Arguments:
    """The payload is a JSON object with the arguments that the caller gave, by name."""

    def __init__(
        self, function: Callable[..., Any], *, name: str, message_type: str, sensitive: bool
    ) -> None:
        """Raise SettingsError for a parameter that a message cannot hold."""
        self._function = function
        self._name = name
        self._mark = message(message_type, sensitive=sensitive)
        # Errors name the class of the value that is put.
        self._named_dict = type(name, (dict,), {})
        signature = inspect.signature(function, **UNEVALUATED)
        parameters = list(signature.parameters.values())[int(takes_context(function)) :]
        for parameter in parameters:
            if parameter.kind not in _BY_NAME:
                raise SettingsError(
                    f"task {name}: arguments are stored by name, so {parameter.name} cannot be "
                    "positional-only or variadic; use named parameters, or a list or dict"
                )
            if parameter.name == "context":
                raise SettingsError(f"task {name}: `context` must be its first parameter")
        self.signature = signature.replace(parameters=parameters)
        # An annotation may name a class that its module defines later.
        with suppress(NameError):
            self._build_class()

    @cached_property
    def payload_class(self) -> type:
        """A `TypedDict` of the parameters, marked as the task's message type."""
        try:
            return self._build_class()
        except NameError as error:
            raise SettingsError(
                f"task {self._name}: {error}; its annotations are needed at run time, so import "
                "that name at the top of the module, outside TYPE_CHECKING"
            ) from None

    def _build_class(self) -> type:
        parameters = self.signature.parameters.values()
        annotations = {
            parameter.name: Any if parameter.annotation is parameter.empty else parameter.annotation
            for parameter in parameters
        }
        fields = get_type_hints(
            SimpleNamespace(__annotations__=annotations),
            getattr(inspect.unwrap(self._function), "__globals__", {}),
            include_extras=True,
        )
        for parameter in parameters:
            if _is_context_or_session(fields[parameter.name]):
                raise SettingsError(
                    f"task {self._name}: {parameter.name} cannot be an argument; name the first "
                    "parameter `context`, and use context.connection as the session"
                )
            if parameter.default is not parameter.empty:
                fields[parameter.name] = NotRequired[fields[parameter.name]]
        payload_class: type = cast("Any", TypedDict)(self._name, fields)
        try:
            reader(payload_class)
        except JSON_ERRORS as error:
            raise SettingsError(
                f"task {self._name} has a parameter that JSON cannot represent: {error}"
            ) from error
        return self._mark(payload_class)

    def bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
        """Return the arguments by name; raises TypeError as a call of the function would."""
        bound = self.signature.bind(*args, **kwargs)
        values: dict[str, Any] = self._named_dict(bound.arguments)
        return values

    def value_of(self, name: str, values: Mapping[str, Any]) -> Any:
        """Return an argument, or its default."""
        return values.get(name, self.signature.parameters[name].default)

    def decode(self, stored: Message) -> dict[str, Any]:
        """Return the arguments; raises UnknownType if only a newer worker can take them."""
        unknown = decode(stored, dict).keys() - self.signature.parameters.keys()
        if unknown:
            raise UnknownType(f"task {self._name} has no parameter {', '.join(sorted(unknown))}")
        values: dict[str, Any] = decode(stored, self.payload_class)
        return values
