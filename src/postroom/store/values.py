"""The arguments and results of the store contract, and the names of routes."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from types import MappingProxyType
from typing import Literal, NamedTuple

from postroom._internal.arguments import check_fields
from postroom.message import Message, State
from postroom.store.outcome import Dead, Retry

_INBOX = "inbox:"
_PERIODIC = "periodic:"
NO_KEYS: Mapping[str, str] = MappingProxyType({})
KEPT_FAILURES = 20
"""How many failures of one message and route a store keeps."""
MAX_PAUSE_REASON = 400
"""The most bytes of a pause's reason."""
IDLE_INTERVALS = 100
"""The number of intervals in a retention window; those with an idle consumer do not count."""
POSITIONS_KEPT = "positions_kept"
"""True in the audit record of a replay that recorded the first seq of each row that it moved."""


def inbox_route(consumer: str) -> str:
    """Return the route that holds this consumer's stored messages."""
    return _INBOX + consumer


def consumer_of(route: str) -> str | None:
    """Return the consumer that an inbox route belongs to; None for an outbox route."""
    return route.removeprefix(_INBOX) if route.startswith(_INBOX) else None


def periodic_route(consumer: str, task: str) -> str:
    """Return the name under which a periodic task is paused; it has no rows."""
    return f"{_PERIODIC}{consumer}:{task}"


def periodic_task_of(route: str) -> tuple[str, str] | None:
    """Return the consumer and the task of a `periodic_route`; None for any other route."""
    consumer, _, task = route.removeprefix(_PERIODIC).partition(":")
    return (consumer, task) if route.startswith(_PERIODIC) and task else None


def route_title(route: str) -> str:
    """Return `route NAME`, `consumer NAME` or `periodic task NAME`."""
    if periodic := periodic_task_of(route):
        return f"periodic task {periodic[1]}"
    return f"route {route}" if (name := consumer_of(route)) is None else f"consumer {name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFeatures:
    """A database's capabilities, used by the code, the tests and the documentation."""

    wakes: bool
    """`wait` returns early when another connection commits."""
    durable: bool
    """Rows survive the end of the process."""
    many_processes: bool
    """Several processes may use it at once."""


class Addressed(NamedTuple):
    """A message and its route, ready to be inserted."""

    route: str
    message: Message


@dataclass(frozen=True, slots=True)
class Kept:
    """A message that a consumer stores in its own database, with its outcome so far.

    Its row keeps the message's expiry, and a retry waits no longer than that.

    The caller guarantees these limits: no NUL in any text, an id of 1 to 255 bytes in UTF-8, a key
    of at most 1024 bytes, and an inbox route name of at most 255 bytes.
    """

    consumer: str
    message: Message
    outcome: Retry | Dead | None = None
    """None if it was not attempted yet; the row is then ready, even behind earlier rows."""
    attempts: int = 0
    """Failed attempts, including the latest."""
    lane: int | None = None
    """For a message without a key: its lane, in place of that of its id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """A filter for rows; all given fields must match."""

    states: Collection[State] = ()
    ids: Collection[str] = ()
    route: str | None = None
    key: str | None = None
    type: str | None = None
    other_types: Collection[str] = ()
    """Types that match beside `type`, such as a task's name with its module."""
    topic: str | None = None
    created_from: datetime | None = None
    """Inclusive."""
    created_before: datetime | None = None
    """Exclusive."""
    settled_from: datetime | None = None
    """When a row became sent or dead; inclusive. Rows in other states never match."""
    settled_before: datetime | None = None
    """Exclusive."""
    due_before: datetime | None = None
    """When a waiting or scheduled row is due; exclusive."""
    after_seq: int = 0
    """Only rows with a higher seq, for pagination."""

    def __post_init__(self) -> None:
        """Reject values that could never match, such as a string in place of a collection."""
        check_fields(self)

    def has_type(self, message_type: str) -> bool:
        """Return whether the filter's types, or the lack of one, match."""
        return self.type in {None, message_type} or message_type in self.other_types


@dataclass(frozen=True, slots=True, kw_only=True)
class Swept:
    """What one sweep made ready."""

    due: int = 0
    """Retries whose backoff has elapsed; they keep their position in the order."""
    scheduled: int = 0
    """Scheduled messages that are due; each takes a new position at the end."""
    freed: int = 0
    """Held rows with no blocking row before them."""
    next_due: datetime | None = None
    """When the next retry or scheduled message of these lanes is due."""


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
    due_since: Mapping[str, datetime] | None = None
    """By route: when the oldest unsent row became due, at its put or its `deliver_at`.

    Includes scheduled rows that are overdue. If None, `oldest_unsent_at` is used instead.
    """
    dead_since: Mapping[str, datetime] = field(default_factory=dict)
    """By route: when the oldest dead row became dead."""
    blocked_by_route: Mapping[str, int] = field(default_factory=dict)
    """`blocked_keys` by route."""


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


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """One failed attempt to publish or handle a message."""

    message_id: str
    route: str
    """The outbox route, or the inbox route of the consumer that failed."""
    at: datetime
    outcome: Literal["retry", "dead", "dropped", "note"]
    """`dropped` is the failure of an `at_most_once` route. A `note` is no failure but a handler's
    text for the timeline; it is kept under an id of its own."""
    error: str
    attempt: int | None = None
    """The number of an attempt that will be retried, from 1."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """What happened in one interval of time."""

    at: datetime
    """The start of the interval."""
    sent: int
    """Outbox rows that were sent, and are still kept."""
    handled: int
    """Messages that consumers marked in their inboxes."""
    failed: int
    """Recorded failed attempts."""


class GapRecord(NamedTuple):
    """A range that a broker deleted unread, with the fields of `postroom.broker.Gap`."""

    group: str
    topic: str
    log: str
    start: int
    end: int
    is_certain: bool
    is_cleared: bool
    """Whether an operator has dealt with the range."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """The latest cutoffs of the prunes that have deleted something."""

    sent_before: datetime | None = None
    inbox_before: Mapping[str, datetime] = field(default_factory=dict)
    """Of ids and key versions, by consumer; the empty name stands for all consumers."""
    has_archive: bool = False
    """Whether a prune has written sent messages to an archive."""
    accepted_at: Mapping[str, datetime] = field(default_factory=dict)
    """By consumer: when its last pause with the cause `pruned_ids` was resumed."""
