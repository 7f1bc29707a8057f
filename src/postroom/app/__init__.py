"""The application: `Postroom` declares it, `Resources` owns its drivers, and `Runner` runs it."""

from postroom.app.postroom import (
    Postroom,
    applications,
    driver_url,
    in_background,
    require_unique_names,
)

__all__ = ["Postroom", "applications", "driver_url", "in_background", "require_unique_names"]
