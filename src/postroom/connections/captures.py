"""The stores whose writes a test harness has taken over."""

from collections.abc import Sequence
from typing import Protocol

from postroom.message import Message
from postroom.store import Addressed

SERVICE_COMMITS = (
    "If code that you call commits, surround it and the put with "
    "`with app.begin(session, savepoint_commits=True):`"
)


class Capture(Protocol):
    """Takes a store's puts during a test; see `postroom.testing.harness`."""

    def salt(self, message: Message, *, until_start: bool) -> bytes:
        """Return what keeps the message's claim apart from those of other tests."""
        ...

    def encoded(self, events: Sequence[object], messages: tuple[Message, ...]) -> None:
        """Record the event of each message."""
        ...

    def received(self, message: Message) -> None:
        """Record a webhook, whose id other tests may use too."""
        ...

    def redirect(self, rows: list[Addressed]) -> list[Addressed]:
        """Return the rows to write in place of these."""
        ...


captures: dict[int, Capture] = {}
"""By the `id` of the store, to reach outboxes that were created on it outside the application."""
