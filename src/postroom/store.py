"""The contract to a database: few methods, each in the words of the outbox."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import NamedTuple, Protocol, runtime_checkable

from postroom._arguments import check_fields
from postroom.lane import Lane
from postroom.message import Entry, Message, State
from postroom.outcome import Dead, Retry, Settled
from postroom.statement import Statement
from postroom.status import AuditRecord, InboxStatus, RelayStatus, Stats

__all__ = [
    "NO_KEYS",
    "Addressed",
    "AuditRecord",
    "InboxStatus",
    "Kept",
    "Query",
    "RelayStatus",
    "Stats",
    "Store",
    "StoreFeatures",
    "Swept",
    "Writer",
    "consumer_of",
    "inbox_route",
]

_INBOX = "inbox:"
NO_KEYS: Mapping[str, str] = MappingProxyType({})


def inbox_route(consumer: str) -> str:
    """Return the route under which the messages stand that this consumer has stored."""
    return _INBOX + consumer


def consumer_of(route: str) -> str | None:
    """Return whose stored messages the route has; None for a route of the outbox."""
    return route.removeprefix(_INBOX) if route.startswith(_INBOX) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFeatures:
    """What differs between databases; the same object serves code, tests and documentation."""

    wakes: bool
    """`wait` returns early when another connection commits."""
    durable: bool
    """Rows survive the end of the process."""
    many_processes: bool
    """Several processes may use it at once."""


class Addressed(NamedTuple):
    """A message and the route that takes it, ready to be inserted."""

    route: str
    message: Message


@dataclass(frozen=True, slots=True)
class Kept:
    """A message that a consumer stores in its own database, and what became of it so far.

    It has arrived in time, so its row does not expire, however long it waits there.

    Whoever stores it sees to it that it fits: no NUL in any text, an id of 1 to 255 octets in
    UTF-8, a key of at most 1024, and a consumer whose route has at most 255.
    """

    consumer: str
    message: Message
    outcome: Retry | Dead | None = None
    """None if it was not tried yet: then it is ready, whatever stands before it."""
    attempts: int = 0
    """How often it has failed, the last time included."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """Which rows a person means; all given fields must match."""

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
    """When a row was sent or given up; inclusive, and no row that is neither."""
    settled_before: datetime | None = None
    """Exclusive."""
    due_before: datetime | None = None
    """When a waiting or scheduled row is due; exclusive."""
    after_seq: int = 0
    """Only rows with a higher seq, to page on."""

    def __post_init__(self) -> None:
        """Refuse what would find nothing, such as a text in the place of several."""
        check_fields(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Swept:
    """What one sweep made ready."""

    due: int = 0
    """Retries whose backoff is over; they keep their place in the order."""
    scheduled: int = 0
    """Scheduled messages that are due; each takes a new place at the end."""
    freed: int = 0
    """Held rows with no blocking row before them."""
    next_due: datetime | None = None
    """When the next retry or scheduled message of these lanes is due."""


@runtime_checkable
class Writer(Protocol):
    """The part that joins a caller's transaction. No I/O: it only writes SQL.

    A statement tells what happened by the number of rows that it affects, and by nothing else.
    """

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        ...

    def cancel(self, message_ids: Collection[str]) -> Statement:
        """Return the statement that deletes scheduled messages; 1 row for each that still was."""
        ...

    def move(self, message_ids: Collection[str], deliver_at: datetime) -> Statement:
        """Return the statement that moves scheduled messages, past no expiry; 1 row for each."""
        ...

    def mark(self, consumer: str, message_id: str, *, key: str | None = None) -> Statement:
        """Return the statement that affects 1 row at the first sight of a message, else 0.

        With a key also 0, and nothing is marked, while a message of that key is stored for this
        consumer that must go first: ready, waiting, held, or dead and blocking. Not one that
        waits without blocking. For a stored message itself leave the key out.
        """
        ...

    def unmark(self, mark: Statement) -> Statement:
        """Return the statement that takes back what this `mark` committed, and no other; 1 row."""
        ...

    def mark_many(
        self, consumer: str, message_ids: Collection[str], *, keys: Mapping[str, str] = NO_KEYS
    ) -> Statement:
        """Return the statement that marks them all; 1 row for each that `mark` would count.

        `keys` has the keys of those that may not overtake a stored message, by their ids. Where
        fewer rows are affected than there are ids nobody can tell which: roll back, and mark
        them one by one.
        """
        ...

    def keep(self, kept: Sequence[Kept]) -> Statement:
        """Return the statement that stores messages, in this order; 1 row for each stored now.

        No row, and nothing changes, for one that its consumer has marked or stored before. One
        that has failed waits for a copy that is taking effect at this moment; one that was not
        tried does not, and is dropped as a duplicate when its turn comes.
        """
        ...

    def start(self, consumer: str, message_id: str, attempt: int, *, most: int) -> Statement:
        """Return the statement that counts a start; 0 rows if there were `most` already.

        To be committed before the handler runs: whatever ends the process then leaves the count
        behind. Each attempt has a count of its own, so that a failure that was written down
        begins a new one.
        """
        ...

    def advance(
        self, consumer: str, key: str, version: int, *, gapless_from: int | None = None
    ) -> Statement:
        """Return the statement that remembers how far a key has got; 0 rows if it does not rise.

        With `gapless_from` only the very next version affects a row; a key never seen begins
        with that one. To be run in the transaction of the effect.
        """
        ...

    def passed(self, consumer: str, key: str, version: int) -> Statement:
        """Return the statement that affects 1 row if the key has got as far as this version.

        It tells the stale from the early where `advance` affected no row.
        """
        ...

    def hurry(self, consumer: str, key: str, *, up_to: int | None = None) -> Statement:
        """Return the statement that makes rows due now that wait without blocking their key.

        1 row for each; with `up_to` only for versions up to that one. A message that is being
        stored at the same moment is not seen, and waits for its own time.
        """
        ...


@runtime_checkable
class Store(Writer, Protocol):
    """One implementation per database.

    Every method that changes rows is one short transaction of its own. While the database is
    down, locked for longer than its time-out, or read-only they raise `StoreUnavailable`; then
    nothing is changed, or (connection lost at commit) all of it is.
    """

    @property
    def name(self) -> str:
        """The driver's name, as in an address (`sqlite`)."""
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
        """Return the SQL of all migrations, for a person who runs it by hand."""
        ...

    # The relay's side

    async def lease(
        self,
        relay: str,
        *,
        routes: Mapping[str, bool],
        lease: timedelta,
        renewal: timedelta,
        busy: Collection[Lane] = (),
    ) -> Sequence[Lane]:
        """Renew the relay's liveness, take and share lanes, and return all that it owns now.

        `routes` names the routes it serves, and whether it can reach their broker now. Fair
        shares: with n live relays able to serve a route nobody keeps more than 64/n lanes,
        rounded up; lanes over that, and lanes of a route that this relay cannot serve while
        another can, are given back unless they are in `busy` (something is in flight).

        The database's clock decides. A relay's lanes are free when its last renewal is older
        than its lease, was seen so by some relay, and is still so one `renewal` later: a stall
        of the database alone robs nobody. Every change of owner raises the lane's epoch.
        """
        ...

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give these lanes back; those that are not ours any more are left alone."""
        ...

    async def leave(self, relay: str) -> None:
        """Give back everything that the relay owns and forget it."""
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

        At most `limit` rows, `per_lane` of each lane, and `max_bytes` of payloads (but at least
        one row if there is any); never rows whose seq is in `skip` (they are in flight). A row
        with an earlier blocking row of its route and key comes with `behind` set; one that
        cannot be made a message again comes with `unreadable` set and stops no other.
        """
        ...

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Write down what became of these entries; return the seqs that were still ours.

        One transaction, which first locks the lane rows with owner and epoch matched: entries
        of lanes that changed owner are left alone. Rows are matched by seq and id and must be
        ready. `Sent` rows are kept as sent (`keep`) or deleted at once. A `Retry` waits until
        now plus its delay, or until the message expires if that is earlier. Where a key's head
        was sent or given up without blocking and no blocking row remains before them, the
        first chunk of its held rows becomes ready in the same transaction.
        """
        ...

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Put these ready rows behind the head of their key; return how many were still ours."""
        ...

    async def now(self) -> datetime:
        """Return the time by which this store's messages are due and expire.

        A relay goes by it, so that the clocks of its machines need not agree.
        """
        ...

    async def sweep(self, lanes: Sequence[Lane], *, limit: int, orphans: bool) -> Swept:
        """Make ready what is due in these lanes, at most `limit` rows of each kind.

        Due retries keep their seq; due scheduled rows take new ones. A dead row that blocks
        and has expired stops blocking. With `orphans`, held rows whose first blocking row is
        itself a held one are freed, in order and in chunks. Writes nothing when nothing is due.

        With `orphans` a store should also delete dead inbox rows whose message the consumer has
        since marked; that may take several sweeps.
        """
        ...

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the time-out; with `features.wakes`, only until somebody else commits.

        A commit between two calls of `wait` ends the second at once.
        """
        ...

    # The operator's side. Only rows at rest are changed; the relay frees what that unblocks.

    async def stats(self) -> Stats:
        """Return counts and ages."""
        ...

    async def find(self, query: Query, *, limit: int) -> Sequence[Entry]:
        """Return matching rows in `seq` order."""
        ...

    async def replay(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Make matching dead (or, if the query names them, sent or waiting) rows ready.

        Returns how many. A dead row that blocks its key keeps its seq, and so does a waiting one;
        every other takes a new one. Attempts start at 0 again; the id stays.
        """
        ...

    async def discard(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Delete matching rows that are dead, waiting, held or scheduled; return how many.

        Ready ones too where the query names that state and the route of a consumer's inbox. What a
        consumer had stored counts as seen by it, so that no other copy takes effect.
        """
        ...

    async def release(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Let keys go on past their dead heads: matching dead rows stop blocking."""
        ...

    async def inboxes(self, *, window: timedelta) -> Sequence[InboxStatus]:
        """Return the consumers with inbox rows, by name; quick, however many rows there are.

        Old is what lies further back than the window, where time does not count in which the
        consumer handled nothing: a copy that waited while it was down can still come. Gaps of
        less than a hundredth of the window may count.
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

        Inbox rows go by one moment for all consumers, or by one for each that is named. Works in
        short transactions of at most `limit` rows, until nothing older is left.
        """
        ...

    async def audit(self, *, limit: int) -> Sequence[AuditRecord]:
        """Return what people changed, the newest first."""
        ...
