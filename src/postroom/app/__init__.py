"""The application: `Postroom` declares it, `Resources` owns its drivers, and `Runner` runs it."""

from postroom.app.postroom import Postroom, applications, require_unique_names
from postroom.app.resources import driver_url
from postroom.app.runner import in_background

__all__ = ["Postroom", "applications", "driver_url", "in_background", "require_unique_names"]
