"""JSON as text: by msgspec, and by pydantic for the classes that are its own."""

from collections.abc import Callable
from functools import cache
from typing import Any

import msgspec

UNFIT = (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError)
"""What is raised for a value that cannot be written, and for bytes that cannot be read."""


def written(value: object) -> bytes:
    """Return the value as JSON; raises one of `UNFIT` if it cannot be."""
    cls: Any = type(value)
    return writer(cls)(value)


@cache
def writer(cls: Any) -> Callable[[object], bytes]:
    """Return what writes objects of the class as JSON; it raises one of `UNFIT`."""
    if _is_model(cls):
        from postroom.codecs import models

        return models.write
    return _encoder.encode


@cache
def reader(cls: Any) -> Callable[[bytes], object]:
    """Return what reads JSON as the class; it raises one of `UNFIT`, which says where it failed."""
    if _is_model(cls):
        from postroom.codecs import models

        return models.reader(cls)
    return msgspec.json.Decoder(cls, dec_hook=_read_part).decode


def plain(value: object) -> object:
    """Return the value as dicts, lists and simple values, for a comparison by content."""
    return msgspec.to_builtins(value, enc_hook=vars)


@cache
def _is_model(cls: Any) -> bool:
    """Whether pydantic made the class: a model, or one of its dataclasses."""
    return hasattr(cls, "__pydantic_validator__")


def _write_part(value: object) -> msgspec.Raw:
    """Write a model that stands within something else."""
    cls: Any = type(value)
    if not _is_model(cls):
        raise TypeError(f"Encoding objects of type {cls.__qualname__} is unsupported")
    return msgspec.Raw(written(value))


def _read_part(cls: type, value: object) -> object:
    """Read a model that stands within something else; what is no model is left as it is."""
    return reader(cls)(_encoder.encode(value)) if _is_model(cls) else value


_encoder = msgspec.json.Encoder(enc_hook=_write_part)
