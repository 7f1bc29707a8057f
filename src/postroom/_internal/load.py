"""An internal addition to the store contract: a heartbeat tells how busy its process is."""

from enum import IntEnum

LOAD_AWARE_DRIVERS = frozenset({"memory", "sqlite", "postgresql", "mysql", "mssql"})
"""Their `lease` takes a `Load` in place of True. Older releases read each of them as true."""


class Load(IntEnum):
    """Whether a process that can serve a route has room for more of its messages."""

    AVAILABLE = 1
    BUSY = 2
    """Every slot is in use."""
    STALLED = 3
    """Every slot has a slow handler."""
