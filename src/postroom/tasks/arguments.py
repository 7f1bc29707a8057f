"""Convert between a task function's arguments and a message's payload."""

import inspect
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from inspect import Parameter
from types import GenericAlias, NoneType
from typing import (
    Any,
    NamedTuple,
    NotRequired,
    TypedDict,
    Unpack,
    cast,
    get_args,
    get_origin,
)

from postroom._internal.arguments import signature_of
from postroom._internal.logs import warn_once
from postroom.codecs import decode
from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.serializers import models_in, reader, to_json, unsupported_class
from postroom.codecs.task_details import details_of, with_details
from postroom.codecs.task_values import Converter, constraint_check, restore_untyped, store_untyped
from postroom.consumer.task_rules import UNSET, TaskRules
from postroom.errors import InvalidMessage, SettingsError, Undecodable, UnknownType
from postroom.message import Message, is_sensitive, message
from postroom.tasks.annotations import (
    CONTEXTS,
    classes_of,
    context_parameter,
    holds_data,
    members_of,
    resolve,
)

_SHAPES = "$types"
"""The payload's key for the shapes of `codecs/task_values.py`; no parameter can have this name."""
_DETAILS = "task-details"
"""The key among the shapes for the results of `details_of`, by parameter."""
_MAX_UNSET_HEADER = 1000
"""Bytes; a longer value goes compressed among the shapes, instead of in a header."""
_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_POSITIONAL = (Parameter.VAR_POSITIONAL, Parameter.POSITIONAL_ONLY)
_JSON_TYPES = (str, int, float, bool, NoneType, list, dict, Any, object)
_PLAIN = frozenset({str, int, float, bool, NoneType})


class _Layout(NamedTuple):
    """How the parameters are stored under one name of the task."""

    message_type: str
    payload_class: type
    """A `TypedDict` of the parameters, marked as the message type."""
    call_class: type[dict[str, Any]]
    """Errors name the class of the value that is put."""
    keys: frozenset[str]
    untyped: frozenset[str]
    converters: Mapping[str, Converter]
    constraints: Mapping[str, Callable[[Any], object]]
    sequences: frozenset[str]
    """The parameters that take any sequence, and get a list."""
    with_models: frozenset[str]
    """The parameters whose values can contain pydantic models."""


class _HiddenDict(dict[str, Any]):
    """A sensitive call; an error tracker prints the variables of each frame."""

    def __repr__(self) -> str:
        return "<hidden>"


class Arguments:
    """The payload is a JSON object with the arguments that the caller gave, by name.

    `*args` is a list and `**kwargs` an object, each under its parameter's name.
    """

    def __init__(self, function: Callable[..., Any], rules: TaskRules) -> None:
        """Raise SettingsError for a parameter that a message cannot hold."""
        self._function = function
        self._rules = rules
        self.takes_context = context_parameter(function) is not None
        signature = signature_of(function)
        parameters = list(signature.parameters.values())[int(self.takes_context) :]
        self.signature = signature.replace(parameters=parameters)
        self._check_names()
        self.are_by_name = not any(
            parameter.kind in (*_VARIADIC, *_POSITIONAL) for parameter in parameters
        )
        """Whether the function can be called with the decoded arguments as keywords."""
        self._layout: _Layout | None = None
        with suppress(NameError):  # its module may define the name later
            self._layout = self._build_layout()

    def _check_names(self) -> None:
        name = self._rules.name
        late = self.signature.parameters.get("context")
        if late is not None and late.default is late.empty and not holds_data(self._function, late):
            raise SettingsError(
                f"task {name}: for a handler's context, `context` must be its first parameter; "
                "for an argument, annotate it, as in `context: dict`"
            )
        if next(iter(self.signature.parameters), None) == "self":
            warn_once(
                f"task {name}",
                "its parameter `self` is an ordinary argument, which each call must pass",
                "in place of Celery's bind=True, name the first parameter `context`",
            )

    def layout(self) -> _Layout:
        """Raise SettingsError if an annotation names something that is still not defined."""
        layout = self._layout
        if layout is None or layout.message_type != self._rules.message_type:
            try:
                layout = self._layout = self._build_layout()
            except NameError as error:
                raise SettingsError(
                    f"task {self._rules.name}, {error}; annotations are needed at run time, so "
                    "import that name at the top of the module, outside TYPE_CHECKING"
                ) from None
        return layout

    def _build_layout(self) -> _Layout:
        rules = self._rules
        fields: dict[str, Any] = {_SHAPES: NotRequired[dict[str, Any]]}
        converters: dict[str, Converter] = {}
        untyped: set[str] = set()
        constraints: dict[str, Callable[[Any], object]] = {}
        sequences: set[str] = set()
        with_models: set[str] = set()
        for name, parameter in self.signature.parameters.items():
            annotation = self._annotation_of(parameter)
            converter = self._converter_for(parameter, annotation)
            if converter or models_in(annotation):
                with_models.add(name)
            if converter is not None:
                converters[name], annotation = converter, Any
            elif _is_untyped(annotation):
                untyped.add(name)
            elif check := constraint_check(annotation):
                constraints[name] = check
            elif Sequence in classes_of(annotation):
                sequences.add(name)
            fields[name] = annotation if is_required(parameter) else NotRequired[annotation]
        payload_class: type = cast("Any", TypedDict)(rules.name, fields)
        return _Layout(
            message_type=rules.message_type,
            payload_class=message(rules.message_type, sensitive=rules.sensitive)(payload_class),
            call_class=type(
                rules.name,
                (_HiddenDict if rules.sensitive else dict,),
                {"__postroom_naive_times__": True},
            ),
            keys=frozenset(fields),
            untyped=frozenset(untyped),
            converters=converters,
            constraints=constraints,
            sequences=frozenset(sequences),
            with_models=frozenset(with_models),
        )

    def _annotation_of(self, parameter: Parameter) -> Any:
        """Return the type of the parameter's value in the payload."""
        try:
            annotation = resolve(self._function, parameter.annotation)
        except NameError as error:
            raise NameError(f"parameter {parameter.name}: {error}", name=error.name) from None
        if any(map(_is_context_or_session, classes_of(annotation))):
            about = f"task {self._rules.name}"
            fix = "name the first parameter `context`, and use context.connection as the session"
            if parameter.default is parameter.empty and NoneType not in members_of(annotation):
                raise SettingsError(f"{about}: {parameter.name} cannot be an argument; {fix}")
            warn_once(about, f"the worker passes no session or context as {parameter.name}", fix)
            return NoneType
        if parameter.kind in _VARIADIC and get_origin(annotation) is Unpack:
            return get_args(annotation)[0]
        if parameter.kind in _VARIADIC and (annotation is tuple or _is_untyped(annotation)):
            annotation = Any  # `**kwargs: dict` mostly means the whole, not each value
        if parameter.kind is Parameter.VAR_POSITIONAL:
            return GenericAlias(list, annotation)
        if parameter.kind is Parameter.VAR_KEYWORD:
            return GenericAlias(dict, (str, annotation))
        if parameter.default is None and annotation not in (Any, object):
            return annotation | None
        return annotation

    def _converter_for(self, parameter: Parameter, annotation: Any) -> Converter | None:
        """Return None if a message's field can have the type."""
        try:
            if unsupported_class(annotation) is None:
                return None
            is_accepted_by_msgspec = True
        except JSON_ERRORS:
            is_accepted_by_msgspec = False
        try:
            return Converter(members_of(annotation))
        except TypeError as error:
            about = f"task {self._rules.name}, parameter {parameter.name}"
            if not is_accepted_by_msgspec or (
                is_required(parameter) and unsupported_class(annotation, skip_optional=True)
            ):
                raise SettingsError(f"{about}: {error}") from None
            warn_once(about, "a call cannot pass every value of its type", str(error))
            return None

    def bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
        """Return the arguments by name; raises TypeError as a call of the function would."""
        values: dict[str, Any] = self.signature.bind(*args, **kwargs).arguments
        for name in () if self.are_by_name else values:
            if self.signature.parameters[name].kind is Parameter.VAR_POSITIONAL:
                values[name] = list(values[name])
        return values

    def event_of(self, values: Mapping[str, Any], headers: dict[str, str]) -> dict[str, Any]:
        """Return what is put, and add to its headers; raises InvalidMessage for a wrong value."""
        layout = self.layout()
        event = layout.call_class(values)
        stored: tuple[object, object]
        for name, value in values.items():
            try:
                if details := details_of(value, is_untyped=name in layout.untyped):
                    event.setdefault(_SHAPES, {}).setdefault(_DETAILS, {})[name] = details
                if name in layout.constraints:
                    stored = layout.constraints[name](value), None
                elif name in layout.converters:
                    stored = layout.converters[name].store(value)
                elif name in layout.untyped and type(value) not in _PLAIN:
                    stored = store_untyped(value) or (value, None)
                elif type(value) is tuple and name in layout.sequences:
                    stored = list(value), None
                else:
                    continue
            except ValueError as error:
                detail = "it does not match its annotation" if self._rules.sensitive else error
                raise InvalidMessage(f"{self._rules.name}[{name!r}]: {detail}") from None
            event[name], shape = stored
            if shape is not None:
                event.setdefault(_SHAPES, {})[name] = shape
        if layout.with_models:
            models = {name: values[name] for name in values if name in layout.with_models}
            _record_unset(models, event, headers)
        return event

    def value_of(self, name: str, values: Mapping[str, Any]) -> Any:
        """Return an argument, or its default."""
        return values.get(name, self.signature.parameters[name].default)

    def decode(self, stored: Message) -> dict[str, Any]:
        """Return the arguments by name.

        Raises UnknownType if only a newer worker can take them, and Undecodable if none can.
        """
        layout = self.layout()
        unknown = decode(stored, dict).keys() - layout.keys
        if unknown:
            listed = ", ".join(sorted(unknown))
            raise UnknownType(f"task {self._rules.name} has no parameter {listed}")
        values: dict[str, Any] = decode(stored, layout.payload_class)
        if layout.with_models or _SHAPES in values:
            self._restore(stored, layout, values)
        return values

    def _restore(self, stored: Message, layout: _Layout, values: dict[str, Any]) -> None:
        shapes = values.pop(_SHAPES, {})
        for name, json in values.items():
            try:
                if name in layout.converters:
                    values[name] = layout.converters[name].restore(json, shapes.get(name))
                elif name in layout.untyped:
                    values[name] = restore_untyped(json, shapes.get(name))
                if details := shapes.get(_DETAILS, {}).get(name):
                    values[name] = with_details(values[name], details)
            except (*JSON_ERRORS, KeyError, AttributeError) as error:
                detail = type(error).__name__ if is_sensitive(stored) else error
                raise Undecodable(f"{stored.type}, parameter {name}: {detail}") from None
        if UNSET in stored.headers:
            _restore_unset(values, stored.headers[UNSET])
        elif UNSET in shapes:
            _restore_unset(values, str(shapes[UNSET]))

    def as_deferred(
        self, values: Mapping[str, Any], positional: str | None
    ) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """Return the arguments by position and by name as `defer` got them, which a decorator sees.

        `positional` is the text of the header with their number.
        """
        count = int(positional) if positional is not None and positional.isdecimal() else 0
        bound = inspect.BoundArguments(self.signature, dict(values))
        kinds = [self.signature.parameters[name].kind for name in values]
        if Parameter.VAR_POSITIONAL in kinds:
            return self.for_call(values)  # a parameter before it may have been added since
        return _split(bound, max(count, kinds.count(Parameter.POSITIONAL_ONLY)))

    def for_call(self, values: Mapping[str, Any]) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """Return all arguments with their defaults: by position where required, and by name."""
        bound = inspect.BoundArguments(self.signature, dict(values))
        bound.apply_defaults()
        kinds = [parameter.kind for parameter in self.signature.parameters.values()]
        if Parameter.VAR_POSITIONAL in kinds:
            return bound.args, bound.kwargs
        return _split(bound, kinds.count(Parameter.POSITIONAL_ONLY))


def _record_unset(
    values: Mapping[str, Any], event: dict[str, Any], headers: dict[str, str]
) -> None:
    """Without this, `model_dump(exclude_unset=True)` would return every field in the worker."""
    from postroom.codecs.unset_fields import unset_fields  # noqa: PLC0415 - only with pydantic

    try:
        unset = unset_fields(values)
    except RecursionError:  # the put refuses a value that contains itself
        return
    encoded = to_json(unset)
    if len(encoded) > _MAX_UNSET_HEADER:
        event.setdefault(_SHAPES, {})[UNSET] = b64encode(zlib.compress(encoded)).decode()
    elif unset:
        headers[UNSET] = encoded.decode()


def _restore_unset(values: Mapping[str, Any], text: str) -> None:
    from postroom.codecs.unset_fields import mark_unset  # noqa: PLC0415 - only with pydantic

    try:
        encoded = text.encode() if text.startswith("{") else zlib.decompress(b64decode(text))
        unset: Any = reader(dict[str, list[str]])(encoded)
    except (*JSON_ERRORS, zlib.error) as error:
        raise Undecodable(f"{UNSET}: {error}") from None
    mark_unset(values, unset)


def _split(bound: inspect.BoundArguments, count: int) -> tuple[Sequence[Any], Mapping[str, Any]]:
    """Return the first `count` arguments by position, and the others by name."""
    names = list(bound.signature.parameters)
    by_name = dict(zip(names[count:], bound.args[count:], strict=False))
    return bound.args[:count], by_name | bound.kwargs


def is_required(parameter: Parameter) -> bool:
    """Return whether each call must pass it."""
    return parameter.default is parameter.empty and parameter.kind not in _VARIADIC


def _is_context_or_session(cls: type) -> bool:
    return cls in CONTEXTS or callable(getattr(cls, "expunge_all", None))


def _is_untyped(annotation: Any) -> bool:
    """Return whether it has only JSON's own types, and leaves some type open."""
    waiting, is_open = [annotation], False
    while waiting:
        for member in members_of(waiting.pop()):
            origin = get_origin(member) or member
            if origin not in (*_JSON_TYPES, Mapping, Sequence):
                return False
            is_container = origin in (list, dict, Mapping, Sequence)
            is_open |= origin in (Any, object) or (is_container and not get_args(member))
            waiting += get_args(member)
    return is_open
