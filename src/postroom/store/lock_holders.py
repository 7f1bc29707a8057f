"""The sessions whose locks block others, as the database names them."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from postroom._internal.clock import span
from postroom._internal.printable import printable


@dataclass(frozen=True, slots=True, kw_only=True)
class LockHolder:
    """A session for which others wait. Its statement is left out, because that may hold data."""

    name: str
    """Such as `session 412`."""
    user: str
    application: str = ""
    seconds: float | None
    """The age of its transaction or, without one, of its last statement; None if it is hidden."""
    remedy: str
    """How to release its locks; the least harmful way comes first."""

    def __str__(self) -> str:
        """Return the name with the details that help to recognize it."""
        details = [f"application {self.application}"] if self.application else []
        details.append(f"user {self.user or 'unknown'}")
        if self.seconds is not None:
            details.append(f"for {span(timedelta(seconds=max(self.seconds, 0)))}")
        return printable(f"{self.name} ({', '.join(details)})")


def wait_or_end(statement: str) -> str:
    """Return the remedy for a session that this SQL ends."""
    return f"wait for that session, or end it and roll its transaction back with `{statement}`"


@dataclass(frozen=True, slots=True, kw_only=True)
class LockHolders:
    """Why the sessions of a database wait."""

    holders: Sequence[LockHolder] = ()
    """The oldest first."""
    how_to_find: str = ""
    """Set if sessions wait for a lock, and the server does not name its holder."""
    blocks_handlers: bool = True
    """False if no handler's transaction waits; a handler may still have a connection of its own."""
    missing_grant: str = ""
    """What this role needs to see the rest."""
    has_failed: bool = False

    @property
    def is_cause(self) -> bool:
        """Whether the handlers wait for a lock, as far as the server tells."""
        return bool(self.holders or self.how_to_find) and self.blocks_handlers

    @property
    def lock(self) -> str:
        """The words for the lock, with its holders."""
        names = " and ".join(map(str, self.holders))
        return f"a lock that is held by {names}" if names else "a lock"

    @property
    def remedy(self) -> str:
        """The next step."""
        return self.holders[0].remedy if self.holders else self.how_to_find

    def table_error(self, location: str) -> str:
        """Return the text of the error for a lock on one of Postroom's own tables."""
        return f"{location}: one of Postroom's tables has {self.lock}; {self.remedy}"
