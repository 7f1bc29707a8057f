"""The application: `Postroom` declares it, `Resources` owns its drivers, and `Runner` runs it."""

from postroom._internal.tasks import in_background
from postroom.app.postroom import Postroom, applications, require_unique_names

__all__ = ["Postroom", "applications", "in_background", "require_unique_names"]
