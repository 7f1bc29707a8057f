"""What relays and consumers ask of a store whose server can be replaced.

A server's identity names its history of commits: it changes with a failover, and not with a
restart. What a process has read or committed is valid only for the identity under which it did so.

With the default leases, a store leaves the old primary within 20 seconds after its address has
moved. With a list of hosts, an old primary that accepts writes can still be chosen. If a server
refuses to give its identity, the store asks again within about five minutes. A proxy that sends
reads to a replica costs up to four more round trips per transaction.
"""

from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from postroom.errors import StoreUnavailable
from postroom.store.outcome import Sent

REPAIR = (
    "run `postroom --app PRODUCER reconcile MODULE:CONSUMER --repair --include-in-flight` for each "
    "consumer with a broker whose inbox is in this database; see docs/guides/failover.md"
)
PAUSE_ACTOR = "on_failover"
PAUSE_REASON = (
    "its database may have lost commits; repair with `reconcile` before you resume. If this "
    "database is a copy, as for staging, do neither while it has the original's broker"
)


class OtherServerError(StoreUnavailable):
    """A connection leads to another server than the one that this process has worked with."""


class CommitsLostError(StoreUnavailable):
    """The server lacks inbox rows whose commit was confirmed."""


@dataclass(frozen=True, slots=True)
class HandledOn(Sent):
    """The outcome of a stored message, which `settle` checks in its transaction.

    It raises OtherServerError if `server` is given and is another one, and CommitsLostError if the
    message should have an inbox row and has none.
    """

    server: str | None
    has_inbox_row: bool


class ServerRecord(NamedTuple):
    """The server that one consumer, or the relays, last worked with."""

    server: str
    previous: str | None
    """None until the first change; the same as `server` if that has lost commits."""
    since: datetime


def describe_change(previous: str, server: str) -> str:
    """Return what happened to the database, for a log or the status."""
    if previous == server:
        return "the database has lost commits that it had confirmed"
    return (
        f"the database's server has changed from {previous} to {server}, as in a failover or a "
        "restore, and may lack the last commits"
    )


def unrecorded_change(recorded: str | None, previous: str | None, server: str) -> str | None:
    """Return the server before this one, unless another process has recorded the change."""
    if recorded != server:
        return recorded or previous
    has_lost_commits = previous == server
    return previous if has_lost_commits else None
