"""Encode events as JSON messages and decode them, rejecting values that do not round-trip."""

from postroom._internal.lazy import lazy_exports

__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
