"""Find the field behind a failure or a rename, by changing an example and decoding it again.

Comparing schemas would not see aliases, validators and upcasters.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from difflib import SequenceMatcher
from typing import Any, NamedTuple

from postroom.codecs.roundtrip import walk
from postroom.operations.contracts.schemas import ClassSchema

Decode = Callable[[Any], object]
"""Returns the consumer's event for a payload, or raises."""
_Path = tuple[str, ...]
"""The names of nested fields; lists on the way stand for all their items."""

_SIMILAR = 0.6


def failing_field(
    good: Any, bad: Any, error: str, error_of: Callable[[Any], str | None]
) -> tuple[str, Any, str]:
    """Return the path, the value and the error of the part of `bad` that makes `good` fail.

    If no single part does, that is `bad` itself, with an empty path and its own `error`.
    """
    if isinstance(good, dict) and isinstance(bad, dict):
        steps = [(name, name, f".{name}") for name in bad if name in good]
    elif isinstance(good, list) and isinstance(bad, list) and good:
        steps = [(0, index, "[]") for index in range(len(bad))]
    else:
        steps = []
    for step, bad_step, text in steps:

        def error_with(value: object, step: Any = step) -> str | None:
            changed = good.copy()
            changed[step] = value
            return error_of(changed)

        if part_error := error_with(bad[bad_step]):
            path, value, error = failing_field(good[step], bad[bad_step], part_error, error_with)
            return text + path, value, error
    return "", bad, error


class Unsent(NamedTuple):
    """A field of the consumer that keeps its default, although an ignored field would fit it."""

    path: str
    candidates: list[str]
    """Empty if it is sent under its own name, and is lost on the way, as in an upcaster."""
    is_likely: bool
    """Whether the names are similar, or else the types are, and no other field is ignored."""


def renamed_fields(payloads: Sequence[Any], cls: Any, decode: Decode) -> Iterator[Unsent]:
    """Yield the consumer's fields that a sent field would fill if it had their name."""
    definitions = ClassSchema(cls, "received").definitions.values()
    optional = {
        name: {"type": "null"} in part.get("anyOf", ())
        for schema in definitions
        for name, part in schema.get("properties", {}).items()
        if name not in schema.get("required", ())
    }
    if not optional:
        return
    events = [_content(decode, payload) for payload in payloads]

    def results(path: _Path, name: str | None) -> list[object]:
        return [_content(decode, _renamed(payload, path, name)) for payload in payloads]

    sent = list({path: None for payload in payloads for path in _paths(payload, ())})
    unread = [path for path in sent if results(path, None) == events]
    ignored = [path for path in unread if path[:-1] not in unread]
    for path in (path for path in ignored if path[-1] in optional):
        if _is_lost(path, payloads, [decode(payload) for payload in payloads]):
            yield Unsent(".".join(path), [], is_likely=True)
    for parent in dict.fromkeys(path[:-1] for path in ignored):
        names = [path[-1] for path in ignored if path[:-1] == parent]
        fitting = {
            wanted: [name for name in names if _fills(results((*parent, name), wanted), events)]
            for wanted in optional
            if (*parent, wanted) not in sent
        }
        unsent = {wanted: candidates for wanted, candidates in fitting.items() if candidates}
        for wanted, candidates in unsent.items():
            similar = [name for name in candidates if _are_similar(name, wanted)]
            has_null = {None in _values(payloads, (*parent, name)) for name in candidates}
            is_only_one = len(names) <= len(unsent) and optional[wanted] in has_null
            is_likely = bool(similar) or is_only_one
            yield Unsent(".".join((*parent, wanted)), similar or candidates, is_likely)


def _is_lost(path: _Path, payloads: Sequence[Any], events: list[object]) -> bool:
    """Return whether the sent values differ, while the event's field of that name does not."""
    parts = (part for event in events for part in walk(event, ""))
    read = {repr(value) for at, value in parts if re.sub(r"\[\d+\]", "", at[1:]) == ".".join(path)}
    return len(read) == 1 and len(set(map(repr, _values(payloads, path)))) > 1


def _values(value: object, path: _Path) -> list[object]:
    if not path:
        return [value]
    if isinstance(value, dict):
        return _values(value[path[0]], path[1:]) if path[0] in value else []
    return (
        [each for item in value for each in _values(item, path)] if isinstance(value, list) else []
    )


def _fills(renamed: list[object], original: list[object]) -> bool:
    """Most values may fit even if the field's constraints have changed with its name."""
    return any(new is not None and new != old for new, old in zip(renamed, original, strict=True))


def _content(decode: Decode, payload: object) -> object:
    """Return the event's values, without generated ones such as a new UUID; None if it fails."""
    try:
        events = decode(payload), decode(payload)
    except Exception:  # noqa: BLE001 - a validator or an upcaster may raise anything
        return None
    first, second = ({(path, _text(value)) for path, value in walk(event, "")} for event in events)
    return first & second


def _text(value: object) -> str:
    has_parts = any(path for path, _ in walk(value, ""))
    return type(value).__name__ if has_parts else repr(value)


def _paths(value: object, parent: _Path) -> Iterator[_Path]:
    if isinstance(value, list):
        for item in value:
            yield from _paths(item, parent)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield *parent, name
            yield from _paths(item, (*parent, name))


def _renamed(value: Any, path: _Path, name: str | None) -> Any:
    """Return a copy in which the field has this name, or for None is missing."""
    if isinstance(value, list):
        return [_renamed(item, path, name) for item in value]
    if not isinstance(value, dict) or path[0] not in value:
        return value
    if len(path) > 1:
        return value | {path[0]: _renamed(value[path[0]], path[1:], name)}
    others = {key: item for key, item in value.items() if key != path[0]}
    return others if name is None else others | {name: value[path[0]]}


def _are_similar(first: str, second: str) -> bool:
    shorter, longer = sorted(
        (re.sub(r"[\W_]", "", name).lower() for name in (first, second)), key=len
    )
    return shorter in longer or SequenceMatcher(None, shorter, longer).ratio() >= _SIMILAR
