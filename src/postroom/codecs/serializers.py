"""Encode and decode JSON with msgspec, or with pydantic for pydantic classes."""

from collections.abc import Callable
from functools import cache
from typing import Any

import msgspec

JSON_ERRORS = (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError)
"""The exceptions raised for a value that cannot be encoded or bytes that cannot be decoded."""


def to_json(value: object) -> bytes:
    """Return the value as JSON; raises one of `JSON_ERRORS` on failure."""
    cls: Any = type(value)
    return writer(cls)(value)


@cache
def writer(cls: Any) -> Callable[[object], bytes]:
    """Return a JSON encoder for the class; it raises one of `JSON_ERRORS` on failure."""
    if _is_model(cls):
        from postroom.codecs import pydantic_models

        return pydantic_models.write
    return _encoder.encode


@cache
def reader(cls: Any) -> Callable[[bytes], object]:
    """Return a JSON decoder for the class; it raises one of `JSON_ERRORS`, with the path."""
    if _is_model(cls):
        from postroom.codecs import pydantic_models

        return pydantic_models.reader(cls)
    return msgspec.json.Decoder(cls, dec_hook=_read_part).decode


def plain(value: object) -> object:
    """Return the value as dicts, lists and simple values, for a comparison by content."""
    return msgspec.to_builtins(value, enc_hook=vars)


@cache
def _is_model(cls: Any) -> bool:
    """Return whether the class is a pydantic model or pydantic dataclass."""
    return hasattr(cls, "__pydantic_validator__")


def _write_part(value: object) -> msgspec.Raw:
    """Encode a pydantic model that is nested in another type."""
    cls: Any = type(value)
    if not _is_model(cls):
        raise TypeError(f"Encoding objects of type {cls.__qualname__} is unsupported")
    return msgspec.Raw(to_json(value))


def _read_part(cls: type, value: object) -> object:
    """Decode a pydantic model that is nested in another type; return other values unchanged."""
    return reader(cls)(_encoder.encode(value)) if _is_model(cls) else value


_encoder = msgspec.json.Encoder(enc_hook=_write_part)
