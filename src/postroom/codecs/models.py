"""Models and dataclasses of pydantic, written and read by pydantic itself.

Loaded only when such a class shows up, so that nobody else needs pydantic.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from typing import Any

from pydantic import TypeAdapter, ValidationError

from postroom.codecs.decimals import Places, places_in, quoted

_SAID = 3
"""How many faults of a payload are told; one wrong class finds one in every field."""


def write(event: object) -> bytes:
    """Return the model as the JSON that it reads: by its aliases, without computed fields."""
    cls: Any = type(event)
    return _adapter(cls).dump_json(event, by_alias=True, round_trip=True, warnings="error")


def reader(cls: type) -> Callable[[bytes], object]:
    """Return what reads JSON as the model; it raises a ValueError that says where it failed."""
    validate = _adapter(cls).validate_json

    def read(payload: bytes) -> object:
        places = _decimals(cls)
        if places is not None and (exact := quoted(payload, places)) != payload:
            # A constraint such as decimal_places may accept only the rounded number.
            with suppress(ValidationError):
                return validate(exact)
        try:
            return validate(payload)
        except ValidationError as error:
            # Not from it: a traceback would show what was in the payload.
            raise ValueError("; ".join(_faults(error))) from None

    return read


@cache
def _adapter(cls: type) -> TypeAdapter[Any]:
    return TypeAdapter(cls)


@cache
def _decimals(cls: type) -> Places | None:
    """Look at the first read: until then a model may have unresolved forward references."""
    return places_in(_adapter(cls).core_schema)


def _faults(error: ValidationError) -> Iterator[str]:
    """Say what is wrong and where, as msgspec does for the other classes."""
    found = error.errors(include_url=False, include_context=False, include_input=False)
    for fault in found[:_SAID]:
        steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in fault["loc"])
        yield f"{fault['msg']} - at `${''.join(steps)}`"
    if len(found) > _SAID:
        yield f"and {len(found) - _SAID} more"
