"""Find the field behind a failure, a rename or a rounding, by decoding a changed example.

Comparing schemas would not see aliases, validators and upcasters.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from difflib import get_close_matches
from typing import Any

from postroom.codecs.roundtrip import walk
from postroom.operations.contracts.schemas import ClassSchema

Decode = Callable[[Any], object]
"""Returns the consumer's event for a payload, or raises."""
_Path = tuple[str, ...]
"""The names of nested fields; lists on the way stand for all their items."""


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


def rounded_fields(payloads: Sequence[Any], decode: Decode) -> list[str]:
    """Return the fields that are sent as decimal text, and that the consumer reads as floats."""

    def floats(payload: object) -> set[float]:
        try:
            return {value for _, value in walk(decode(payload), "") if isinstance(value, float)}
        except Exception:  # noqa: BLE001 - a validator may raise anything
            return set()

    fields: dict[str, None] = {}
    for payload in payloads:
        read = floats(payload)
        for path, number, replaced in _decimals(payload, lambda whole: whole):
            # Another field may have the same value, so a changed one must arrive too.
            others = (number + 1, number - 1, number / 2) if float(number) in read else ()
            if any(float(other) in floats(replaced(str(other))) - read for other in others):
                fields[path[1:]] = None
    return list(fields)


def _decimals(
    value: Any, replaced: Callable[[Any], Any], path: str = ""
) -> Iterator[tuple[str, Decimal, Callable[[Any], Any]]]:
    """Yield each decimal text, with a function that returns the payload with another text."""
    if isinstance(value, str) and re.fullmatch(r"-?[0-9]+\.[0-9]+", value):
        yield path, Decimal(value), replaced
    elif isinstance(value, dict | list):
        for step in value if isinstance(value, dict) else range(len(value)):

            def with_part(part: object, step: Any = step) -> object:
                changed = value.copy()
                changed[step] = part
                return replaced(changed)

            name = f"{path}.{step}" if isinstance(step, str) else path
            yield from _decimals(value[step], with_part, name)


def renamed_fields(
    payloads: Sequence[Any], cls: Any, decode: Decode
) -> Iterator[tuple[str, list[str] | None]]:
    """Yield each field that keeps its default, with the unread fields that would fill it.

    That list is empty if the field is sent under its own name and is lost, as in an upcaster. It
    is None if the field is not sent and nothing would fill it, as before the producer adds it.
    """
    definitions = ClassSchema(cls, "received").definitions.values()
    optional = {
        name: None
        for schema in definitions
        for name in schema.get("properties", ())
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
            yield ".".join(path), []
    unsent = {name: None for name in optional if all(path[-1] != name for path in sent)}
    for parent in dict.fromkeys(path[:-1] for path in ignored):
        names = [path[-1] for path in ignored if path[:-1] == parent]
        for wanted in (name for name in optional if (*parent, name) not in sent):
            fitting = [name for name in names if _fills(results((*parent, name), wanted), events)]
            if fitting:
                unsent.pop(wanted, None)
                yield ".".join((*parent, wanted)), get_close_matches(wanted, fitting) or fitting
    yield from unsent.items()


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
