"""Built-in observers: logs and health checks."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports

if not TYPE_CHECKING:
    __getattr__, __dir__ = lazy_exports(__name__, {})  # only its submodules
