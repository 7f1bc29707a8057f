"""The store contract: what a database driver implements for the outbox and the inbox."""

from collections.abc import Collection, Mapping, MutableMapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import Any, Literal, NamedTuple, Protocol, runtime_checkable

from postroom._internal.arguments import check_fields
from postroom.message import Entry, Message, State
from postroom.store.lane import Lane, Pause
from postroom.store.outcome import Dead, Retry, Settled
from postroom.store.statement import Statement

__all__ = [
    "KEPT_FAILURES",
    "NO_KEYS",
    "Activity",
    "ActivityReader",
    "Addressed",
    "AuditRecord",
    "AuditWriter",
    "Failure",
    "FailureLog",
    "HandlerChecks",
    "InboxLookup",
    "InboxStatus",
    "Kept",
    "Local",
    "Located",
    "Pausable",
    "Pause",
    "Query",
    "QuickStats",
    "RelayStatus",
    "Retaining",
    "Searchable",
    "StartLookup",
    "Stats",
    "Store",
    "StoreFeatures",
    "Swept",
    "TokenBuckets",
    "UniqueClaims",
    "Upgradable",
    "Writer",
    "consumer_of",
    "inbox_route",
]

_INBOX = "inbox:"
_PERIODIC = "periodic:"
NO_KEYS: Mapping[str, str] = MappingProxyType({})
KEPT_FAILURES = 20
"""How many failures of one message and route a `FailureLog` keeps."""
MAX_PAUSE_REASON = 400
"""The most bytes of a pause's reason."""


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
    """Failed attempts in the `FailureLog`."""


@runtime_checkable
class Writer(Protocol):
    """Builds the statements that run in a caller's transaction. Does no I/O.

    A statement reports its result only through its affected row count.
    """

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        ...

    def cancel(self, message_ids: Collection[str]) -> Statement:
        """Return the statement that deletes scheduled messages.

        It affects each of their rows that was still scheduled; a message has one per route.
        """
        ...

    def move(self, message_ids: Collection[str], deliver_at: datetime) -> Statement:
        """Return the statement that reschedules scheduled messages; it counts as `cancel` does.

        A message that expires at or before `deliver_at` is not moved.
        """
        ...

    def mark(self, consumer: str, message_id: str, *, key: str | None = None) -> Statement:
        """Return the statement that marks a message in the inbox; 1 row if new, 0 if a duplicate.

        With `key`, it also marks nothing and affects 0 rows while this consumer has a stored
        message of that key that must go first: one that is ready, waiting, held, or dead and
        blocking. A message that waits without blocking does not count. Omit `key` when marking a
        stored message itself.
        """
        ...

    def unmark(self, mark: Statement) -> Statement:
        """Return the statement that deletes only the inbox row this `mark` committed; 1 row."""
        ...

    def mark_many(
        self, consumer: str, message_ids: Collection[str], *, keys: Mapping[str, str] = NO_KEYS
    ) -> Statement:
        """Return the statement that marks many messages; 1 row for each that `mark` would count.

        `keys` maps ids to keys, for the messages that must not overtake a stored message. If fewer
        rows are affected than there are ids, the caller cannot know which were skipped: it must
        roll back and mark them one by one.
        """
        ...

    def keep(self, kept: Sequence[Kept]) -> Statement:
        """Return the statement that stores messages in this order; 1 row for each newly stored.

        Each row has its message's `expires_at`.
        A message that its consumer has already marked or stored changes nothing and affects no row.
        For a failed message, the statement waits for any transaction that is handling a duplicate.
        For a message that was not attempted, it does not wait; if that message is a duplicate, it
        is dropped when it is processed.
        """
        ...

    def start(self, consumer: str, message_id: str, attempt: int, *, most: int) -> Statement:
        """Return the statement that counts a handler start; 0 rows if there were `most` already.

        Commit it before the handler runs, so that the count survives a crash. Each attempt has its
        own count, so a recorded failure resets it.
        """
        ...

    def advance(
        self, consumer: str, key: str, version: int, *, gapless_from: int | None = None
    ) -> Statement:
        """Return the statement that records a key's version; 0 rows unless the version is higher.

        With `gapless_from`, only the next consecutive version affects a row, and a new key must
        start at `gapless_from`. Run it in the handler's transaction.
        """
        ...

    def passed(self, consumer: str, key: str, version: int) -> Statement:
        """Return the statement that affects 1 row if the key has reached this version.

        After `advance` affected no row, it distinguishes a stale message from an early one.
        """
        ...

    def hurry(self, consumer: str, key: str, *, up_to: int | None = None) -> Statement:
        """Return the statement that makes a key's waiting, non-blocking rows due now.

        It affects 1 row for each; `up_to` limits it to versions up to and including that one. A
        message that is being stored concurrently is missed, and waits until its own due time.
        """
        ...


@runtime_checkable
class Store(Writer, Protocol):
    """A database driver.

    Every method that changes rows runs one short transaction of its own. These methods raise
    `StoreUnavailable` while the database is down, read-only, or locked past its timeout. In that
    case nothing was changed or, if the connection was lost during the commit, possibly everything.
    """

    @property
    def name(self) -> str:
        """The driver's name, as in a URL scheme (`sqlite`)."""
        ...

    @property
    def features(self) -> StoreFeatures:
        """What this database can do."""
        ...

    async def open(self) -> None:
        """Connect; idempotent. The schema is checked by the first use that needs it."""
        ...

    async def close(self) -> None:
        """Disconnect; idempotent."""
        ...

    async def migrate(self) -> Sequence[str]:
        """Bring the schema up to date; return the names of the migrations applied now.

        Safe when several processes start at once.
        """
        ...

    def schema(self) -> str:
        """Return the SQL of all migrations, to be run manually."""
        ...

    # Methods for the relay

    async def lease(
        self,
        relay: str,
        *,
        routes: Mapping[str, bool],
        lease: timedelta,
        renewal: timedelta,
        busy: Collection[Lane] = (),
    ) -> Sequence[Lane]:
        """Renew the relay's lease, acquire and rebalance lanes, and return all lanes it now owns.

        `routes` maps each route that the relay serves to whether it can reach the route's broker
        now. With n live relays able to serve a route, no relay keeps more than 64/n of its lanes,
        rounded up. The relay gives up any lanes above that share, and the lanes of a route that it
        cannot serve while another relay can. Lanes in `busy` have messages in flight and are kept.

        Expiry uses the database's clock. A relay's lanes become free when its last renewal is older
        than its lease, some relay has observed that, and it is still true one `renewal` later. A
        stall of the database alone therefore costs no relay its lanes. Every change of owner
        increases the lane's epoch.

        Unless the result is a `LeasedLanes`, a consumer assumes that the previous owner of each new
        lane has crashed, and passes no `busy` lanes.
        """
        ...

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give up these lanes; any that the relay no longer owns are left unchanged."""
        ...

    async def leave(self, relay: str) -> None:
        """Give up all of the relay's lanes and deregister the relay."""
        ...

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Return ready rows of these lanes, in `seq` order within each lane. Locks nothing.

        Returns at most `limit` rows, `per_lane` rows per lane, and `max_bytes` of payloads, but at
        least one row if there is any. Rows whose seq is in `skip` are in flight and are never
        returned. A row with an earlier blocking row of the same route and key has `behind` set. A
        row that cannot be converted to a message has `unreadable` set, and does not prevent other
        rows from being read.
        """
        ...

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Record the outcomes of these entries; return the seqs that the relay still owned.

        Runs in one transaction, which first locks the lane rows whose owner and epoch match.
        Entries in lanes that changed owner are left unchanged. Rows are matched by seq and id, and
        must be ready.

        - A `Sent` row is kept as sent if `keep` is true, and otherwise deleted immediately.
        - A `Retry` row waits until now plus its delay, or until its expiry if that is earlier.
        - If a key's head is sent, or dead without blocking, the first chunk of its held rows
          becomes ready in the same transaction, unless another blocking row precedes them.
        """
        ...

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold these ready rows behind their key's head; return how many the relay still owned."""
        ...

    async def now(self) -> datetime:
        """Return the store's current time, which decides when messages are due and expire.

        Relays use it, so the clocks of their machines need not agree.
        """
        ...

    async def sweep(self, lanes: Sequence[Lane], *, limit: int, orphans: bool) -> Swept:
        """Make the due rows of these lanes ready, at most `limit` rows of each kind.

        Due retries keep their seq; due scheduled rows get new ones. A blocking dead row that has
        expired stops blocking. With `orphans`, held rows whose key's first blocking row is itself
        held are made ready, in order and in chunks. Writes nothing when nothing is due.

        With `orphans` a store should also delete dead inbox rows whose message the consumer has
        since marked; that may take several sweeps.
        """
        ...

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the timeout; with `features.wakes`, return when another connection commits.

        A commit between two calls of `wait` makes the second return immediately.
        """
        ...

    # Methods for operators. They change only rows that are not in flight; the relay then frees any
    # rows that the change unblocks.

    async def stats(self) -> Stats:
        """Return counts and ages."""
        ...

    async def find(self, query: Query, *, limit: int) -> Sequence[Entry]:
        """Return matching rows in `seq` order."""
        ...

    async def replay(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Make matching dead rows ready, and sent or waiting ones if the query names that state.

        Returns the count. A blocking dead row and a waiting row keep their seq; every other row
        gets a new one. Attempts are reset to 0, and the id is unchanged. A stored message that was
        handled loses its inbox row, so that it takes effect again. A large replay may use several
        transactions.

        A store may set `Entry.replayed` on an outbox row that was sent, and keep it through
        refusals, holds and further replays until the row is sent again; the built-in stores do.
        The relay then adds the header `postroom-replay`. Without it, a broker that detects
        duplicates may drop the replay.
        """
        ...

    async def discard(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Delete matching rows that are dead, waiting, held or scheduled; return how many.

        Ready rows are deleted too if the query names that state and a consumer's inbox route. A
        discarded stored message is marked in its consumer's inbox, so that no duplicate takes
        effect.
        """
        ...

    async def release(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Unblock keys: matching dead rows stop blocking the later messages of their key."""
        ...

    async def inboxes(self, *, window: timedelta) -> Sequence[InboxStatus]:
        """Return the consumers that have inbox rows, by name; must be fast for any table size.

        A row is old if its age exceeds `window`. Time in which the consumer handled nothing does
        not count, because a duplicate that was queued during its downtime can still arrive. Idle
        periods shorter than 1% of the window may count.
        """
        ...

    async def prune(
        self,
        *,
        sent_before: datetime | None,
        inbox_before: datetime | Mapping[str, datetime] | None,
        limit: int,
        actor: str,
        dry_run: bool,
    ) -> tuple[int, int]:
        """Delete sent rows and inbox rows older than these; return how many of each.

        `inbox_before` is either one cutoff for all consumers, or a cutoff for each consumer that it
        names. A consumer's start counts and key versions follow its own cutoff. Deletes in short
        transactions of at most `limit` rows, until nothing older is left.
        """
        ...

    async def audit(self, *, limit: int) -> Sequence[AuditRecord]:
        """Return the audit log, newest first."""
        ...


def driver_of(store: object) -> str:
    """Return the name of the store's driver, which identifies the kind of database.

    Empty for a `Writer` that has no name.
    """
    name: str = getattr(store, "name", "")
    return name


@runtime_checkable
class DueCheck(Protocol):
    """A store that can tell when it is too late to cancel a message with several rows."""

    def overdue(self, message_id: str, routes: Collection[str]) -> Statement:
        """Return the statement that locks the message's scheduled rows, and changes nothing.

        It affects those on these routes whose time has come once all of them are locked.
        """
        ...


@runtime_checkable
class UniqueClaims(Protocol):
    """A store that supports unique puts. Its `prune` also deletes the expired claims."""

    def claim(self, digest: bytes, window: timedelta) -> Statement:
        """Return the statement that claims 32 bytes until `window` from now; it counts 1.

        It counts 0 and changes nothing if an unexpired claim has them. It first waits for a
        transaction with an uncommitted claim of them, and succeeds if that rolls back.
        On PostgreSQL, a concurrent claim that commits may cause a unique violation instead of the
        0, so callers run the statement in a savepoint.
        """
        ...

    def unclaim(self, digest: bytes) -> Statement:
        """Return the statement that ends a claim which this transaction has taken."""
        ...


@runtime_checkable
class Local(Protocol):
    """A store that can identify its database without querying it."""

    @property
    def path(self) -> object:
        """The database's location, for display."""
        ...

    def here(self) -> Statement:
        """Return the statement that affects 1 row in its database, 0 in others; changes nothing."""
        ...


@runtime_checkable
class Located(Protocol):
    """An open store that identifies its database by querying it."""

    async def located(self) -> Statement:
        """Return the statement that affects 1 row in its database, 0 in others; changes nothing."""
        ...


@runtime_checkable
class QuickStats(Protocol):
    """Optional: a store that reports its backlog without reading its sent and inbox rows."""

    async def quick_stats(self) -> Stats:
        """Return `stats` without counts of sent rows, and with 0 for each consumer's inbox."""
        ...


@runtime_checkable
class AuditWriter(Protocol):
    """Optional: a store whose audit log also takes changes to a broker's dead letters."""

    async def record(self, action: str, *, actor: str, detail: str, count: int) -> None:
        """Add a record to the audit log, at the store's current time."""
        ...


@runtime_checkable
class Searchable(Protocol):
    """Optional: a store that lists its newest rows first, and finds a key among many sent rows."""

    async def search(
        self, query: Query, *, limit: int, before_seq: int | None = None, header_text: str = ""
    ) -> Sequence[Entry]:
        """Return the matching rows with the highest seqs below `before_seq`, in descending order.

        `header_text` is a hint, made of ASCII letters, digits and `_.:-`: rows that have it in none
        of their header values may be left out.
        """
        ...


@runtime_checkable
class InboxLookup(Protocol):
    """Optional: a store that tells which consumers have handled a message."""

    async def handled(self, message_id: str) -> Mapping[str, datetime]:
        """Return when each consumer marked the message, to the second or better.

        Must be fast for any table size.
        """
        ...


@runtime_checkable
class StartLookup(Protocol):
    """Optional: a store through which a consumer checks that its `begin` commits."""

    async def started(self, consumer: str, message_id: str) -> bool:
        """Return whether a `start` of this message is committed."""
        ...


@runtime_checkable
class SnapshotCheck(Protocol):
    """Optional: a store on which a handler can lock a row and still read older data."""

    def early_snapshot(self, *, batched: bool) -> Statement:
        """Return a first statement that counts 1 if a snapshot may start before a handler does."""
        ...


@runtime_checkable
class Retaining(Protocol):
    """Optional: a store that records each consumer's inbox retention, for whoever prunes."""

    def retain(self, consumer: str, retention: timedelta) -> Statement:
        """Return the statement that replaces the consumer's retention; its count is undefined."""
        ...

    async def retention_of(self, consumer: str) -> timedelta | None:
        """Return the consumer's recorded retention, which no prune deletes."""
        ...


@runtime_checkable
class HandlerChecks(Protocol):
    """Optional: the statements for handlers with `transaction=False` or `inbox=False`."""

    def owned(self, lane: Lane) -> Statement:
        """Return the statement that counts 1 if the lane still has this epoch; it needs no lock."""
        ...

    def unblocked(self, consumer: str, key: str | None) -> Statement:
        """Return the statement that counts 0 if `mark` would wait for this key, else 1."""
        ...


@runtime_checkable
class TokenBuckets(Protocol):
    """Optional: a store that keeps each consumer's rate limit, on its own clock."""

    async def take_tokens(
        self, consumer: str, *, interval: timedelta, burst: int, wanted: int
    ) -> tuple[int, timedelta]:
        """Reserve up to `wanted` tokens, `interval` apart; return their number and the first delay.

        The delay is negative if tokens have accumulated, up to `burst`. With no tokens, it says
        when to ask again. `postroom.stores.token_bucket.reserve` does the arithmetic.
        """
        ...


@runtime_checkable
class FailureLog(Protocol):
    """Optional: a store that keeps failed attempts; `prune` deletes those before `sent_before`."""

    async def record_failures(self, failures: Sequence[Failure]) -> None:
        """Add these in one transaction; keep the last `KEPT_FAILURES` of a message and route."""
        ...

    async def failures(self, message_id: str) -> Sequence[Failure]:
        """Return the message's failures on all routes, in the order in which they were added."""
        ...


@runtime_checkable
class ActivityReader(Protocol):
    """Optional: a store that counts what happened recently, without reading older rows."""

    async def activity(
        self, *, since: datetime, until: datetime, step: timedelta
    ) -> Sequence[Activity]:
        """Return one interval for each `step` from `since`, also those in which nothing happened.

        `until` is exclusive, and may shorten the last interval. Use whole seconds: an inbox may
        record its times only to the second. Raises ValueError unless `step` is positive.
        """
        ...


@runtime_checkable
class Pausable(Protocol):
    """Optional: a store that keeps operators' pauses; `lease` returns them in `LeasedLanes`.

    The actor and the reason are single lines. Each change is audited in its own transaction.
    """

    async def pause(self, route: str, *, actor: str, reason: str) -> bool:
        """Record a pause; return False, and change nothing, if the route has one."""
        ...

    async def resume(self, route: str, *, actor: str, reason: str) -> bool:
        """Remove the route's pause; return False if it has none."""
        ...

    async def pauses(self) -> Sequence[Pause]:
        """Return the current pauses; an actor may be cut after 200 bytes."""
        ...


@runtime_checkable
class Upgradable(Protocol):
    """Optional: a store that works, with fewer features, before its latest migrations."""

    async def pending_migrations(self) -> Sequence[str]:
        """Return the names of the migrations that `migrate` would apply."""
        ...


@runtime_checkable
class Sharing(Protocol):
    """Optional: a store that can share connections with other outboxes in its database."""

    def share(self, pools: MutableMapping[object, Any]) -> None:
        """Use the pool in `pools` for this database, or add one; call it before `open`.

        `pools` holds its values weakly.
        """
        ...

    @property
    def watched(self) -> bool:
        """Whether `wait` returns after every put, and when this property becomes false."""
        ...


IDENTIFIED_AGAIN = "it was identified again, and waits for its turn"


@runtime_checkable
class Reidentifies(Protocol):
    """Optional: a store that can change the identity of a stored message."""

    async def reidentify(self, entry: Entry, message: Message) -> bool:
        """Give the row the message's id, type, key, version and headers, and the lane of that key.

        The row keeps its seq. A dead one stays dead, and takes the entry's `blocks`. One that is
        ready, waiting or held becomes a blocking retry that is due now.

        Returns False if its id or lane has changed, or if it has finished, died or been replayed
        since it was read. Raises StoreError if another row of its route has the new id.
        """
        ...
