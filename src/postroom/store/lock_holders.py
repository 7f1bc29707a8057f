"""The sessions that stall a consumer, for the status."""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class LockHolder:
    """A session for which others wait. Its statement is left out, because that may hold data."""

    session: int
    user: str
    application: str
    seconds: float | None
    """The age of its transaction or, without one, of its last statement; None if it is hidden."""
    end_statement: str
    """The SQL that ends it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockHolders:
    """Why the sessions of a database wait."""

    holders: Sequence[LockHolder] = ()
    """The likeliest first."""
    is_exact: bool = True
    """False if the server only tells which sessions are old enough to hold the lock."""
    blocks_handlers: bool = True
    """False if no handler's transaction waits; a handler may still have a connection of its own."""
    missing_grant: str = ""
    """What this role needs to see the rest."""
    has_failed: bool = False

    @property
    def is_cause(self) -> bool:
        """Whether the handlers wait for these sessions, as far as the server tells."""
        return bool(self.holders) and self.blocks_handlers
