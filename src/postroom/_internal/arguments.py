"""Check arguments against their type hints at construction, rather than at first use."""

import inspect
from annotationlib import Format
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields
from datetime import datetime, timedelta
from enum import Enum
from functools import cache, lru_cache
from types import NoneType, UnionType
from typing import (
    Any,
    Generic,
    Literal,
    get_args,
    get_origin,
    get_protocol_members,
    get_type_hints,
    is_protocol,
)

from postroom._internal.redact import redacted


def check_fields(declared: Any, error: type[Exception] = ValueError) -> None:
    """Raise `error` for the first field of a dataclass that does not match its type hint."""
    for name, default, hint in _fields(declared.__class__):
        value = getattr(declared, name)
        if value is not default:
            _require(name, value, hint, error)


@cache
def _fields(cls: Any) -> list[tuple[str, object, Any]]:
    hints = _hints(cls)
    return [(each.name, each.default, hints[each.name]) for each in fields(cls)]


def check_arguments(
    function: Callable[..., object], error: type[Exception], **given: object
) -> None:
    """Raise `error` for the first argument that does not match its type hint.

    `function` is the function that received the arguments, or the `__init__` of the class.
    """
    hints = _hints(function)
    for name, value in given.items():
        _require(name, value, hints[name], error)


@cache
def _hints(function: Callable[..., object]) -> Mapping[str, Any]:
    return get_type_hints(function)


_MAX_REPR = 200


def _require(name: str, value: object, hint: Any, error: type[Exception]) -> None:
    for part, wrong, allowed in _mismatches(name, value, hint):
        if isinstance(wrong, type) and wrong in (allowed, *get_args(allowed)):
            got = f"the class itself: write {wrong.__name__}()"
        else:
            got = redacted(repr(wrong))[:_MAX_REPR]
        raise error(f"{part} must be {_describe(allowed)}, not {got}")


def _mismatches(name: str, value: object, hint: Any) -> Iterator[tuple[str, object, Any]]:
    """Yield the name, value and expected type of each innermost part that does not match."""
    if type(value) is hint:  # fast path for the common case
        return
    kind, of = get_origin(hint) or hint, get_args(hint)
    if kind is UnionType:
        if type(value) in of:
            return
        found = [list(_mismatches(name, value, each)) for each in of]
        if all(found):
            yield from found[0] if of[1:] == (NoneType,) else [(name, value, hint)]
    elif not _fits(value, kind, of):
        yield name, value, hint
    elif isinstance(value, Mapping) and of:
        for key, each in value.items():
            yield from _mismatches(f"a key of {name}", key, of[0])
            yield from _mismatches(f"{name}[{getattr(key, '__name__', repr(key))}]", each, of[1])
    elif _is_list(kind, of) and isinstance(value, Collection):
        # One-shot iterators are not checked, because that would consume them.
        for number, each in enumerate(value):
            yield from _mismatches(f"{name}[{number}]", each, of[0])


def signature_of(
    function: Callable[..., object], *, follow_wrapped: bool = True
) -> inspect.Signature:
    """Return a user's function's signature, whose annotations may use names that are undefined."""
    return inspect.signature(
        function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
    )


def check_run(result: object, name: str, fix: str) -> None:
    """Raise TypeError if a user's function returned an awaitable or generator that never ran."""
    unrun = (inspect.isawaitable, inspect.isgenerator, inspect.isasyncgen)
    if result is None or not any(is_one(result) for is_one in unrun):
        return
    if inspect.iscoroutine(result):
        result.close()  # avoids the "never awaited" warning
    raise TypeError(f"the {name} has not run, it returned a {type(result).__name__}: {fix}")


def _fits(value: object, kind: Any, of: tuple[Any, ...]) -> bool:
    """Return whether the value has that type, ignoring its contents."""
    if kind is Literal:
        return value in of
    if kind is type:
        if Generic in getattr(get_origin(value), "__mro__", ()):
            value = get_origin(value)
        return isinstance(value, type) and issubclass(value, of or object)
    if kind in (int, float):
        return isinstance(value, int | kind) and not isinstance(value, bool)
    if _is_list(kind, of):
        return isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping)
    if isinstance(kind, type) and issubclass(kind, Enum):
        return value in list(kind)
    return not isinstance(kind, type) or _is_instance(value, kind)


def _is_instance(value: Any, kind: Any) -> bool:
    if is_protocol(kind):  # `isinstance` takes a millisecond for the members of a store
        return all(hasattr(value, name) for name in _members_not_in(value.__class__, kind))
    return isinstance(value, kind)


@lru_cache(maxsize=64)
def _members_not_in(cls: Any, protocol: Any) -> list[str]:
    return [name for name in get_protocol_members(protocol) if not hasattr(cls, name)]


def _is_list(kind: Any, of: tuple[Any, ...]) -> bool:
    """Return whether the hint is a list-like type with an element type."""
    return bool(of) and kind in _LISTS


def _describe(hint: Any) -> str:
    """Describe a type hint for an error message."""
    kind, of = get_origin(hint) or hint, get_args(hint)
    if kind is UnionType:
        return " or ".join(map(_describe, of))
    if kind is Literal:
        return f"one of {', '.join(map(repr, of))}"
    if kind is type and of:
        return f"a class of {of[0].__name__}"
    if _is_list(kind, of):
        return "a list or tuple"
    name = kind.__name__
    return _WORDS.get(kind) or f"{'an' if name[0] in 'AEIO' else 'a'} {name}"


_LISTS = (tuple, Sequence, Collection, Iterable)
_WORDS: Mapping[object, str] = {
    NoneType: "None",
    Callable: "a function",
    Mapping: "a dict",
    bool: "True or False",
    datetime: "a datetime",
    float: "a number",
    int: "a whole number",
    str: "a string",
    timedelta: "a timedelta",
    type: "a class",
}
