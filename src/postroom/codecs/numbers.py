"""Check that decoding has changed no number."""

import math
import re
from collections.abc import Callable, Iterator
from decimal import Decimal

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.roundtrip import parts_of

_STRING_OR_NUMBER = re.compile(
    rb'"[^"\\]*(?:\\.[^"\\]*)*"|(-?\d+(?:\.\d+)?(?:[eE][-+]?\d{1,3})?)', re.DOTALL
)


def refuse_non_finite(value: object, path: str = "$", *, allows_infinity: bool = False) -> None:
    """Raise ValueError for NaN or infinity, which would spread through a sum without an error.

    The infinities that `put` accepts pass: a Decimal's, and those of a model that writes them.
    """
    if isinstance(value, float | Decimal):
        is_nan = value.is_nan() if isinstance(value, Decimal) else math.isnan(value)
        if is_nan or (isinstance(value, float) and math.isinf(value) and not allows_infinity):
            raise ValueError(f"{value} is not a finite number - at `{path}`")
        return
    config = getattr(value, "model_config", None) or getattr(value, "__pydantic_config__", None)
    if isinstance(config, dict):
        allows_infinity = config.get("ser_json_inf_nan", "null") != "null"
    for step, part in parts_of(value):
        refuse_non_finite(part, path + step, allows_infinity=allows_infinity)


def with_every_digit[T](event: T, document: bytes, parse: Callable[[bytes], T]) -> T:
    """Return the event with the Decimals and ints that were rounded on their way through a float.

    pydantic reads a JSON number as a float first, but a string exactly. So those numbers are read
    again as strings; raises ValueError if that fails, or changes anything else.
    """
    texts = {text for text in _STRING_OR_NUMBER.findall(document) if text}
    written = {text: Decimal(text.decode()) for text in texts}
    leaves = list(_leaves(event))
    changed = {leaf for _, leaf in leaves if _is_exact_number(leaf)} - {*written.values()}
    rounded = {text: found for text in texts if (found := _roundings(text) & changed)}
    if not rounded:
        return event
    path = next(
        path
        for path, leaf in leaves
        if _is_exact_number(leaf) and any(leaf in found for found in rounded.values())
    )
    refusal = ValueError(f"the number would be rounded - at `{path}`")
    quoted = _STRING_OR_NUMBER.sub(
        lambda found: b'"%b"' % found[1] if found[1] in rounded else found[0], document
    )
    try:
        exact = parse(quoted)
        pairs = list(zip(leaves, _leaves(exact), strict=True))
    except JSON_ERRORS:
        raise refusal from None
    for (_, first), (_, second) in pairs:
        is_number = _is_exact_number(first)
        if type(first) is not type(second) or (
            is_number
            and first != second
            and not any(first in rounded[text] and second == written[text] for text in rounded)
        ):
            raise refusal
    return exact


def _roundings(text: bytes) -> set[object]:
    """Return the Decimal and the int that the number gives after it was a float."""
    number = float(text)
    return {Decimal(repr(number)), Decimal(number)}


def _is_exact_number(value: object) -> bool:
    return type(value) is int or (isinstance(value, Decimal) and value.is_finite())


def _leaves(value: object, path: str = "$") -> Iterator[tuple[str, object]]:
    parts = list(parts_of(value))
    if not parts:
        yield path, value
    for step, part in parts:
        yield from _leaves(part, path + step)
