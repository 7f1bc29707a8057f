"""Status records that a store reports about its outbox, relays and inboxes."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from postroom.message import State


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayStatus:
    """The status of a relay, as recorded in the database."""

    name: str
    seen_at: datetime
    alive: bool
    lanes: int
    routes: tuple[str, ...]
    """Routes that it serves."""
    paused_routes: tuple[str, ...]
    """Routes whose broker it cannot reach."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stats:
    """The state of the outbox, readable without any relay running."""

    counts: Mapping[str, Mapping[State, int]]
    """Rows by route and state; states without rows may be missing."""
    oldest_unsent_at: Mapping[str, datetime]
    """By route: the creation time of the oldest row that is ready, waiting or held."""
    blocked_keys: int
    """Keys with a row that blocks later ones (waiting or parked)."""
    relays: Sequence[RelayStatus]
    inbox: Mapping[str, int]
    """Inbox rows by consumer."""
    schema_version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxStatus:
    """The status of one consumer's inbox."""

    consumer: str
    first_at: datetime
    """When the oldest message in the inbox was handled."""
    last_at: datetime
    """When the newest message in the inbox was handled."""
    old_before: datetime | None
    """Rows handled before this time are old enough to prune; None if there are none."""
    alive: bool
    """Whether a live process is serving the consumer's stored messages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditRecord:
    """One change made by an operator; dry runs are not recorded."""

    at: datetime
    actor: str
    action: str
    detail: str
    count: int
