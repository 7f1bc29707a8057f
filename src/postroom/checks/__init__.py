"""Checks for problems that do not stop a running system, each with a suggested fix."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports

if TYPE_CHECKING:
    from postroom.checks.finding import Finding
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"Finding": "finding"})

__all__ = ["Finding"]
