"""Encode events as JSON messages and decode them, rejecting values that do not round-trip."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.codecs.decoding import decode
from postroom.codecs.encoding import encode

if TYPE_CHECKING:
    from postroom.codecs.envelope import received
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"received": "envelope"})

__all__ = ["decode", "encode", "received"]
