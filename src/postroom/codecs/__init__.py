"""Encode events as JSON messages and decode them, rejecting values that do not round-trip."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.codecs.decoding import JSON, decode
from postroom.codecs.encoding import PutOptions, encode, encode_to
from postroom.codecs.validation import (
    MAX_CONTENT_TYPE_BYTES,
    MAX_KEY_BYTES,
    MAX_TOPIC_BYTES,
    MAX_TYPE_BYTES,
    RESERVED,
    check,
    check_moment,
)

if TYPE_CHECKING:
    from postroom.codecs.envelope import ENVELOPE, flaw, received
else:
    __getattr__, __dir__ = lazy_exports(
        __name__, {"ENVELOPE": "envelope", "flaw": "envelope", "received": "envelope"}
    )

__all__ = [
    "ENVELOPE",
    "JSON",
    "MAX_CONTENT_TYPE_BYTES",
    "MAX_KEY_BYTES",
    "MAX_TOPIC_BYTES",
    "MAX_TYPE_BYTES",
    "RESERVED",
    "PutOptions",
    "check",
    "check_moment",
    "decode",
    "encode",
    "encode_to",
    "flaw",
    "received",
]
