"""Encode an event as a JSON payload, and verify that it round-trips."""

from collections.abc import Callable
from datetime import UTC, datetime
from functools import cache
from typing import Any, NamedTuple

from postroom.codecs.faults import NAIVE, cause, walk
from postroom.codecs.text import UNFIT, plain, reader, writer
from postroom.codecs.timed import timed_fields
from postroom.errors import InvalidMessage


class _Form(NamedTuple):
    """The cached encoder and decoder for the events of one class."""

    write: Callable[[object], bytes]
    read: Callable[[bytes], object]
    comparable: bool
    """Whether two events with the same content are equal."""


def payload_of(event: object, cls: Any) -> bytes:
    """Return the event as JSON. Raises `InvalidMessage` unless it decodes to an equal value."""
    made: Any = type(event)
    try:
        write, read, comparable = _form(made, cls)
        payload = write(event)
        back = read(payload)
    except UNFIT as error:
        raise InvalidMessage(cause(event, error)) from error
    try:
        same = event == back if comparable else plain(event) == plain(back)
    except (ArithmeticError, TypeError, ValueError):  # a signaling NaN cannot even be compared
        same = False
    if not same:
        raise InvalidMessage(cause(event, None))
    if cls is not Any:
        _refuse_naive(event, cls)
    return payload


@cache
def _form(made: Any, cls: Any) -> _Form:
    config = getattr(made, "__struct_config__", None)
    comparable = made.__eq__ is not object.__eq__ and (config is None or config.eq)
    return _Form(writer(made), reader(cls), comparable)


def _refuse_naive(event: object, cls: Any) -> None:
    fields = timed_fields(cls)
    if fields is None or type(event) is not cls:
        _refuse_naive_in(event, "")
        return
    for name in fields:
        value = getattr(event, name)
        if type(value) is not datetime or value.tzinfo is not UTC:
            _refuse_naive_in(value, f".{name}")


def _refuse_naive_in(whole: object, path: str) -> None:
    for place, value in walk(whole, path):
        if isinstance(value, datetime) and value.utcoffset() is None:
            raise InvalidMessage(f"{place} {NAIVE}")
