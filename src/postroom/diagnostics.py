"""The configuration problems that drivers report to `doctor` and to the log."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A problem that a driver found on its server, and how to fix it."""

    problem: str
    fix: str
    advisory: bool = False
    """Whether it may be intended, or delivery does not depend on it; `doctor` then only warns."""
    refuses: bool = False
    """Whether the driver does not publish or subscribe because of it; `init` then waits with an
    upgrade that the older release could not follow."""
