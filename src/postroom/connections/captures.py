"""The stores whose writes a test harness has taken over."""

from dataclasses import dataclass
from typing import Protocol

from postroom.message import Message
from postroom.store import Addressed

SERVICE_COMMITS = (
    "If code that you call commits, surround it and the put with "
    "`with app.begin(session, savepoint_commits=True):`"
)


@dataclass(slots=True, kw_only=True, eq=False)
class LatePut:
    """A put into a session or connection that has committed before."""

    kind: str
    """Either "session" or "connection"."""
    line: str
    types: frozenset[str]
    is_open: bool = True
    """Whether a commit may still follow."""

    def describe(self) -> str:
        """Return the cause and the fix."""
        state = "is still open" if self.is_open else "ended"
        other_fix = f". {SERVICE_COMMITS}" if self.kind == "session" else ""
        return (
            f"the put at {self.line} came after the commit, and is not sent "
            f"({', '.join(sorted(self.types))}): a {self.kind} {state} without a commit of that "
            f"put. Call put() or defer() before {self.kind}.commit(); to drop a put on purpose, "
            f"call {self.kind}.rollback(){other_fix}"
        )


class Capture(Protocol):
    """Takes a store's puts during a test; see `postroom.testing.harness`."""

    def salt(self, message: Message, *, until_start: bool) -> bytes:
        """Return what keeps the message's claim apart from those of other tests."""
        ...

    def encoded(self, events: tuple[object, ...], messages: tuple[Message, ...]) -> None:
        """Record the event of each message."""
        ...

    def received(self, message: Message) -> None:
        """Record a webhook, whose id other tests may use too."""
        ...

    def redirect(self, rows: list[Addressed]) -> list[Addressed]:
        """Return the rows to write in place of these."""
        ...

    def put_late(self, put: LatePut) -> None:
        """Record a put that needs another commit."""
        ...

    def lost(self, put: LatePut, *, is_collected: bool) -> None:
        """Record that its session or connection was closed or collected without that commit."""
        ...


captures: dict[int, Capture] = {}
"""By the `id` of the store, to reach outboxes that were created on it outside the application."""
