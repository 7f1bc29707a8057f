"""Optional driver protocols that report configuration problems to `doctor` and to the log."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, runtime_checkable


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A problem that a driver found on its server, and how to fix it."""

    problem: str
    fix: str
    advisory: bool = False
    """Whether it may be intended, or delivery does not depend on it; `doctor` then only warns."""


@runtime_checkable
class Diagnosable(Protocol):
    """A store or broker that can check its own configuration, such as its indexes."""

    async def diagnose(self) -> Sequence[Problem]:
        """Return the problems found, and change nothing. Raises if the server is unavailable."""
        ...
