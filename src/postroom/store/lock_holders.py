"""What a store adds so that the status can name the session that stalls a consumer."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Protocol, runtime_checkable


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


@runtime_checkable
class FindsLockHolders(Protocol):
    """Optional: a store that can see the lock waits of its database."""

    async def lock_holders(self, *, within: timedelta) -> LockHolders:
        """Return who blocks the waits that began in this time and have lasted for a few seconds."""
        ...
