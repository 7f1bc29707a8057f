"""The application: `Postroom` declares it, `Resources` owns its drivers, and `Runner` runs it."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom._internal.tasks import in_background
from postroom.app.postroom import Postroom, applications, require_unique_names

if TYPE_CHECKING:
    from postroom.app.resources import driver_url
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"driver_url": "resources"})

__all__ = ["Postroom", "applications", "driver_url", "in_background", "require_unique_names"]
