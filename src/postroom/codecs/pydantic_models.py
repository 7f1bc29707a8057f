"""Encode and decode pydantic models and dataclasses with pydantic itself.

Imported only when such a class is used, so that pydantic stays optional.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial
from typing import Any

import msgspec
from pydantic import PydanticUserError, TypeAdapter, ValidationError
from pydantic_core import SchemaValidator

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.pydantic_decimals import DecimalPaths, decimal_paths, quoted
from postroom.codecs.sqlmodel_tables import has_table, validating

_MAX_ERRORS = 3
"""The maximum number of validation errors to report; a wrong class fails on every field."""


def write(event: object, *, by_alias: bool = True, exclude_unset: bool = False) -> bytes:
    """Return the model as JSON that it can read back: with aliases, without computed fields."""
    cls: Any = type(event)
    return _adapter(cls).dump_json(
        event, by_alias=by_alias, exclude_unset=exclude_unset, round_trip=True, warnings="error"
    )


def write_for_others(event: object) -> bytes:
    """Return the model as JSON with its aliases and computed fields."""
    cls: Any = type(event)
    return _adapter(cls).dump_json(event, by_alias=True)


def computed_fields(cls: type) -> list[str]:
    """Return the names of the computed fields of the model and of the models in it."""
    computed = (each for each in _schemas(cls) if each.get("type") == "computed-field")
    return sorted({each["property_name"] for each in computed})


@cache
def has_output_aliases(cls: type) -> bool:
    """Return whether the model, or one in it, writes a field under another name than it reads."""
    return any(
        isinstance(alias := each.get("serialization_alias"), str)
        and alias != each.get("validation_alias")
        for each in _schemas(cls)
    )


def _schemas(cls: type) -> Iterator[dict[str, Any]]:
    waiting: list[Any] = [_adapter(cls).core_schema]
    while waiting:
        schema = waiting.pop()
        if isinstance(schema, list | tuple):
            waiting.extend(schema)
        elif isinstance(schema, dict):
            yield schema
            waiting.extend(schema.values())


def from_data(data: object, cls: type) -> object:
    """Return the model for a codec's Python values. Raises ValueError with the failing path."""
    if has_output_aliases(cls):
        data = _with_input_names(data, cls)
    return _validated(_adapter(cls).validate_python, data)


def _with_input_names(data: object, cls: type) -> object:
    from postroom.codecs.pydantic_aliases import with_input_names  # noqa: PLC0415 - rarely needed

    return with_input_names(data, dict(_adapter(cls).core_schema))


def _validated(validate: Callable[[Any], Any], value: object) -> Any:
    try:
        return validate(value)
    except ValidationError as error:
        raise ValueError("; ".join(_error_lines(error))) from None


def reader(cls: type) -> Callable[[bytes], object]:
    """Return a JSON decoder for the model; it raises ValueError with the failing path."""
    _adapter(cls)  # refuses an unusable class now

    def read(payload: bytes) -> object:
        validate, places = _validation(cls)
        try:
            return validate(payload if places is None else quoted(payload, places))
        except ValidationError as error:
            # No chaining: the traceback would show payload values.
            raise ValueError("; ".join(_error_lines(error))) from None

    return read


def read_own_output(cls: type, payload: bytes) -> object:
    """Like `reader`, for what `write_for_others` writes."""
    with suppress(*JSON_ERRORS):  # pydantic reports it
        data = json.loads(payload, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)
        payload = msgspec.json.encode(_with_input_names(data, cls))
    return reader(cls)(payload)


def codec_of(
    annotation: Any,
) -> tuple[Callable[[Any], Any], Callable[[Any], bytes], Callable[[bytes], Any]] | None:
    """Return functions that validate, encode and decode a type; None if pydantic lacks it too.

    They raise ValueError, without the value.
    """
    try:
        adapter = TypeAdapter(annotation)
        adapter.json_schema()  # fails for a type that it can only check, such as a callable
    except PydanticUserError:
        return None
    except ImportError as error:  # EmailStr needs a package of its own
        raise TypeError(str(error)) from None

    return (
        partial(_validated, adapter.validate_python),
        partial(adapter.dump_json, by_alias=True, round_trip=True, warnings="error"),
        partial(_validated, adapter.validate_json),
    )


@cache
def _adapter(cls: type) -> TypeAdapter[Any]:
    return TypeAdapter(cls)


@cache
def _validation(cls: type) -> tuple[Callable[[bytes], object], DecimalPaths | None]:
    """Inspect the schema on first read; forward references may be unresolved before that."""
    adapter = _adapter(cls)
    schema = dict(adapter.core_schema)
    if not has_table(schema):
        return adapter.validate_json, decimal_paths(schema)
    rewritten = validating(schema)
    return SchemaValidator(rewritten).validate_json, decimal_paths(rewritten)


def _error_lines(error: ValidationError) -> Iterator[str]:
    """Yield each error with its path, in msgspec's format."""
    found = error.errors(include_url=False, include_context=False, include_input=False)
    for fault in found[:_MAX_ERRORS]:
        steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in fault["loc"])
        yield f"{fault['msg']} - at `${''.join(steps)}`"
    if len(found) > _MAX_ERRORS:
        yield f"and {len(found) - _MAX_ERRORS} more"
