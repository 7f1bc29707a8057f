"""Read a task function's annotations while its module may still be loading."""

import dataclasses
import inspect
import re
from collections.abc import Callable, Mapping
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, TypeAliasType, TypeVar, Union, get_args, get_origin, get_type_hints

from postroom._internal.arguments import signature_of
from postroom.consumer import AsyncCallContext, AsyncContext, CallContext, Context

CONTEXTS = (Context, CallContext, AsyncContext, AsyncCallContext)
_UNRESOLVED = (NameError, AttributeError, TypeError, SyntaxError)
"""An annotation that is written as text may be valid only for a type checker."""
_DATA = (Mapping, list, tuple, str, int)
_DATA_BY_NAME = re.compile(r"(\w+\.)?(Optional\[)?(dict|Dict|Mapping|MutableMapping)\b")


def resolve(function: Callable[..., Any], annotation: object) -> Any:
    """Return the annotation without forward references and aliases; raises NameError."""
    if annotation is inspect.Parameter.empty:
        return Any
    holder = SimpleNamespace(__annotations__={"value": annotation})
    names = getattr(inspect.unwrap(function), "__globals__", {})
    return _without_aliases(get_type_hints(holder, names, include_extras=True)["value"])


def _without_aliases(annotation: Any) -> Any:
    """Replace a `type` alias by its value, also in a union; deeper ones may be recursive."""
    if isinstance(annotation, UnionType):
        return Union[*map(_without_aliases, get_args(annotation))]
    alias = get_origin(annotation) or annotation
    if not isinstance(alias, TypeAliasType):
        return annotation
    value, given = (
        alias.__value__,
        dict(zip(alias.__type_params__, get_args(annotation), strict=False)),
    )
    if given and (parameters := getattr(value, "__parameters__", ())):
        value = value[*(given.get(parameter, Any) for parameter in parameters)]
    return _without_aliases(given.get(value, value) if isinstance(value, TypeVar) else value)


def members_of(annotation: Any) -> list[Any]:
    """Return the types of a union, or the annotation alone."""
    return list(get_args(annotation)) if isinstance(annotation, UnionType) else [annotation]


def classes_of(annotation: Any) -> list[type]:
    """Return the classes of a union's types, without None."""
    origins = (get_origin(member) or member for member in members_of(annotation))
    return [cls for cls in origins if isinstance(cls, type) and cls is not NoneType]


def context_parameter(function: Callable[..., Any]) -> inspect.Parameter | None:
    """Return the first parameter if it takes the handler's context."""
    first = next(iter(signature_of(function).parameters.values()), None)
    if first is None or first.name != "context" or holds_data(function, first):
        return None
    return first


def holds_data(function: Callable[..., Any], parameter: inspect.Parameter) -> bool:
    """Return whether it is annotated as data, such as the `context` of a template."""
    try:
        classes = classes_of(resolve(function, parameter.annotation))
    except _UNRESOLVED:
        return _DATA_BY_NAME.match(str(parameter.annotation)) is not None
    return bool(classes) and all(map(_is_data, classes))


def _is_data(cls: type) -> bool:
    if issubclass(cls, CONTEXTS):
        return False
    is_model = hasattr(cls, "__pydantic_validator__") or hasattr(cls, "__struct_fields__")
    return is_model or dataclasses.is_dataclass(cls) or issubclass(cls, _DATA)


def asks_for_transaction(function: Callable[..., Any]) -> bool:
    """Return whether its context is annotated as one that has a connection."""
    parameter = context_parameter(function)
    if parameter is None:
        return False
    try:
        classes = classes_of(resolve(function, parameter.annotation))
    except _UNRESOLVED:
        return re.match(r"(\w+\.)*(Async)?Context\b", str(parameter.annotation)) is not None
    return bool(classes) and all(cls in (Context, AsyncContext) for cls in classes)
