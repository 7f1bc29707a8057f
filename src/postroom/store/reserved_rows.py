"""Rows that are stored in a table with another purpose.

Processes of other releases read them, so they cannot change. New state gets its own table or
column. docs/reference/tables.md lists them for operators.
"""

import json
from collections.abc import Collection
from datetime import UTC, datetime
from hashlib import sha256
from secrets import token_hex
from typing import NamedTuple, Self

from postroom.store import Failure, inbox_route

RELAYS = ""
"""Takes the place of a consumer's name in the server record that all relays share."""

_STALL_DATE = datetime(2000, 1, 1, tzinfo=UTC)
"""Keeps stall reports out of the counts of recent failures."""


def all_workers(consumer: str) -> str:
    """Return the name by which `request_cancel` reaches a consumer's present and future workers."""
    return f"postroom:consumer:{digest_of([consumer])}"  # a long name would not fit the column


def digest_of(names: Collection[str]) -> str:
    """Return a short hash; with it, a heartbeat confirms the cancellations that it has read."""
    return sha256(" ".join(sorted(names)).encode()).hexdigest()[:16]


def probe_id() -> str:
    """Return a new id that no message has, so that no probe waits for the row lock of another."""
    return f"postroom-probe-{token_hex(10)}"


def webhook_ids(id_digest: str, body_digest: str, scope: str) -> tuple[str, str]:
    """Return the inbox ids which record that a webhook's id is taken, and by which body."""
    return f"postroom:webhook-id:{id_digest}{scope}", f"postroom:webhook-body:{body_digest}{scope}"


def notes_id(message_id: str) -> str:
    """Return the id of a message's notes, which keeps them apart from its failures."""
    return f"postroom:note:{message_id}"


def stalls_id(consumer: str) -> str:
    """Return the id of a consumer's stall reports in the failure table."""
    return f"postroom:stall:{consumer}"


class StallReport(NamedTuple):
    """What holds up one process of a consumer; stored as a JSON array in this order."""

    process: str
    timestamp: float
    pause_reason: str
    handler_seconds: float

    def as_failure(self, consumer: str) -> Failure:
        """Return its row."""
        return Failure(
            message_id=stalls_id(consumer),
            route=inbox_route(consumer),
            at=_STALL_DATE,
            outcome="retry",
            error=json.dumps(self),
        )

    @classmethod
    def of(cls, row: Failure) -> Self:
        """Read a row; raises ValueError or TypeError if it is damaged."""
        process, timestamp, reason, seconds = json.loads(row.error)
        return cls(process, timestamp, str(reason), float(seconds))
