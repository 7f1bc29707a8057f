"""Read a task function's annotations while its module may still be loading."""

import dataclasses
import inspect
import re
from collections.abc import Callable, Mapping
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from postroom.consumer import AsyncCallContext, AsyncContext, CallContext, Context
from postroom.consumer.handlers import UNEVALUATED

CONTEXTS = (Context, CallContext, AsyncContext, AsyncCallContext)
_DATA = (Mapping, list, tuple, str, int)
_DATA_BY_NAME = re.compile(r"(\w+\.)?(Optional\[)?(dict|Dict|Mapping|MutableMapping)\b")


def resolve(function: Callable[..., Any], annotation: object) -> Any:
    """Return the annotation without forward references; raises NameError."""
    if annotation is inspect.Parameter.empty:
        return Any
    holder = SimpleNamespace(__annotations__={"value": annotation})
    names = getattr(inspect.unwrap(function), "__globals__", {})
    return get_type_hints(holder, names, include_extras=True)["value"]


def members_of(annotation: Any) -> list[Any]:
    """Return the types of a union, or the annotation alone."""
    is_union = get_origin(annotation) in (Union, UnionType)
    return list(get_args(annotation)) if is_union else [annotation]


def classes_of(annotation: Any) -> list[type]:
    """Return the classes of a union's types, without None."""
    origins = (get_origin(member) or member for member in members_of(annotation))
    return [cls for cls in origins if isinstance(cls, type) and cls is not NoneType]


def context_parameter(function: Callable[..., Any]) -> inspect.Parameter | None:
    """Return the first parameter if it takes the handler's context."""
    first = next(iter(inspect.signature(function, **UNEVALUATED).parameters.values()), None)
    if first is None or first.name != "context" or holds_data(function, first):
        return None
    return first


def holds_data(function: Callable[..., Any], parameter: inspect.Parameter) -> bool:
    """Return whether it is annotated as data, such as the `context` of a template."""
    try:
        classes = classes_of(resolve(function, parameter.annotation))
    except NameError:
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
    except NameError:
        return re.match(r"(\w+\.)*(Async)?Context\b", str(parameter.annotation)) is not None
    return bool(classes) and all(cls in (Context, AsyncContext) for cls in classes)


def may_be_defined_later(function: Callable[..., Any], name: str | None) -> bool:
    """Return whether the function's module can still bind the name; True without its source."""
    import ast  # noqa: PLC0415 - only for a forward reference

    module = inspect.getmodule(inspect.unwrap(function))
    if module is None:
        return True
    try:
        waiting: list[ast.AST] = [ast.parse(inspect.getsource(module))]
    except (OSError, TypeError, SyntaxError):
        return True
    while waiting:
        match node := waiting.pop():
            case ast.If() if "TYPE_CHECKING" in ast.unparse(node.test).split("."):
                waiting += node.orelse
            case ast.ClassDef(name=bound) | ast.Name(id=bound, ctx=ast.Store()) if bound == name:
                return True
            case ast.alias() if (node.asname or node.name.partition(".")[0]) in (name, "*"):
                return True
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                pass
            case _:
                waiting += ast.iter_child_nodes(node)
    return False
