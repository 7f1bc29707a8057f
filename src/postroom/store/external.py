"""The contract for external routes, which a change data capture connector publishes.

Their rows are inserted as sent, so that no relay takes them, and with a mark by which the
database passes only them to the connector.
"""

import re
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from postroom.errors import InvalidMessage
from postroom.message import Entry, Message, State, is_sensitive

MARK = "[postroom-external]"
"""The `error` column of such a row; equals the query `external-mark`.

A publication cannot filter by route or state, because those columns have user-defined types.
"""
STALL = timedelta(minutes=10)
"""How long a connector may leave a message unconfirmed; by default it confirms once a minute."""
RESTORED = (
    "the connector went beyond what it has published, as after a restore from a backup, so it "
    "may have skipped messages"
)
"""The `ReplicationStatus.problem` that waiting does not resolve."""
OPT_OUT = "or trust the connector, with the store option verify_external=false"
VERIFIED_ONLY = 0
"""The horizon at which only rows that were seen in Kafka may be deleted."""
LOG_RECORD_HEADER = 24
"""No log record has fewer bytes, and some clients name a position one byte after the last."""
_TOPIC = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,249}")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationSource:
    """The table that a connector reads."""

    name: str
    """The name of the slot, the publication and the connector; unique for the table."""
    host: str
    port: int
    sslmode: str | None
    user: str
    database: str
    schema: str
    table: str
    row_filter: str
    """The SQL condition that selects the rows of external routes."""
    offset_limit: str = "cast(null as numeric)"
    """SQL for the highest offset at which the slot's connector may resume; null if unknown."""
    saved_offset_limit: str = "cast(null as numeric)"
    """SQL for that limit as it was when the connector resumed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationStatus:
    """What the database knows about the connector."""

    problem: str | None
    """Why messages are not being published; None if no reason is known."""
    fix: str
    position: int
    """The end of the write-ahead log, in bytes; 0 unless `wal_level` is logical."""
    confirmed: int | None
    """The position that the connector has confirmed; None without a usable slot."""
    reader: int | None
    """The id of the server process that streams to the connector; None if it is not connected."""

    @property
    def lag_bytes(self) -> int | None:
        """The size of the log that the connector has not confirmed."""
        return None if self.confirmed is None else max(self.position - self.confirmed, 0)


class Published(NamedTuple):
    """The headers by which a record in Kafka names its row."""

    seq: int
    id: str
    outbox: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Unverified:
    """One topic's rows of external routes that have not been seen in Kafka."""

    topic: str
    count: int
    first_seq: int
    last_seq: int
    oldest_at: datetime
    newest_at: datetime


def is_external(entry: Entry) -> bool:
    """Return whether the row was left to the connector, which may not have published it yet."""
    return entry.error == MARK and entry.state is State.SENT


def error_of(entry: Entry) -> str | None:
    """Return the row's error for display; the mark is none."""
    return None if is_external(entry) else entry.error


def check_message(message: Message, route: str) -> None:
    """Raise InvalidMessage if the connector could not publish the message as a relay would."""
    if message.deliver_at is not None or message.expires_at is not None:
        raise InvalidMessage(
            f"route {route!r} is external, and its connector can neither schedule nor expire a "
            f"message: omit deliver_at and expires_at, or give {message.type} another route"
        )
    if is_sensitive(message):
        raise InvalidMessage(
            f"route {route!r} is external, and keeps its rows until a prune, but {message.type} "
            "is sensitive and must be deleted once it is sent: give it another route"
        )
    if not _TOPIC.fullmatch(message.topic):
        raise InvalidMessage(
            f"{message.topic[:100]!r} is not a valid Kafka topic, and would stop the connector of "
            f"route {route!r}: use up to 249 letters, digits and the characters . _ -"
        )
