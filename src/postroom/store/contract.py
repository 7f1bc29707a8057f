"""The store contract: five parts by subject, and `Store`, which every driver implements in full.

Callers never ask what a store can do. Where a method has no meaning for a database, the store
returns a neutral answer or raises the refusal; `stores/neutral.py` has those.
"""

from __future__ import annotations  # so that `inspect.signature` needs no name for type checkers

from collections import Counter
from collections.abc import Callable, Collection, Mapping, MutableMapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

from postroom.message import Entry, Message
from postroom.store.external import Published, ReplicationSource, ReplicationStatus, Unverified
from postroom.store.lane import Lane, Lease, Load, Pause, PauseCause
from postroom.store.outcome import Settled
from postroom.store.reconciling import LossCheck
from postroom.store.statement import Statement
from postroom.store.tasks import ScheduleRecord
from postroom.store.values import (
    NO_KEYS,
    Activity,
    Addressed,
    AuditRecord,
    Failure,
    GapRecord,
    InboxStatus,
    Kept,
    Pruned,
    Query,
    Stats,
    StoreFeatures,
    Swept,
)

if TYPE_CHECKING:  # `import postroom` does not load the records of workers and operators
    from postroom.diagnostics import Problem
    from postroom.store.browsing import Checksum, DeadRows, Participants, Place
    from postroom.store.consumers import ConsumerRecord
    from postroom.store.debouncing import QueuedRow
    from postroom.store.erasing import KeyRow, Subject, Trace
    from postroom.store.failover import ServerRecord
    from postroom.store.finding_work import NewRow, PendingWork, WaitResult
    from postroom.store.lock_holders import LockHolders
    from postroom.store.moving import ConsumerTables
    from postroom.store.reconciling import SentRow
    from postroom.store.workers import HandOver, Worker


@runtime_checkable
class Writer(Protocol):
    """Builds the statements that run in a caller's transaction. Does no I/O.

    A statement reports its result only through its affected row count.
    """

    @property
    def name(self) -> str:
        """The driver's name, as in a URL scheme (`sqlite`)."""
        ...

    @property
    def url(self) -> str | None:
        """The URL of this store, with `***` for passwords; None if no other process can open it."""
        ...

    @property
    def path(self) -> Path | None:
        """The database's file, existing or not; None if it has none."""
        ...

    @property
    def location(self) -> object:
        """A value that is equal for stores of the same tables, as far as their URLs tell."""
        ...

    def here(self) -> Statement | None:
        """Return the statement of `located`; None if building it would need a query."""
        ...

    # The outbox

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        ...

    def insert_external(self, messages: Sequence[Addressed], routes: Collection[str]) -> Statement:
        """Return the statement of `insert`, but with the rows of these routes sent and marked."""
        ...

    def external_refusal(self, route: str) -> str | None:
        """Return why this route cannot be external, with the fix; None if it can."""
        ...

    def has_row(self, route: str, message_id: str) -> Statement:
        """Return the statement that counts 1 if the row exists, else 0."""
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

    def overdue(self, message_id: str, routes: Collection[str]) -> Statement:
        """Return the statement that locks the message's scheduled rows, and changes nothing.

        It affects those on these routes whose time has come once all of them are locked.
        """
        ...

    # Unique puts; `store/debouncing.py` has the rule for debounces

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

    def assign_claims(self, digests: Collection[bytes], message_id: str) -> Statement:
        """Return the statement that records whose claims this transaction has taken.

        The record is void once such a claim is taken again, also by a release that ignores it.
        """
        ...

    def free_claims(self, message_ids: Collection[str]) -> Sequence[Statement]:
        """Return statements, to run until one counts 0, that end the claims of scheduled messages.

        The messages stay scheduled until the transaction ends. Only the claims of the header
        `CLAIMS` must be found, and other messages must need no privilege on the table of claims.
        """
        ...

    def join_call(
        self, digest: bytes, route: str, call: Message, grace: timedelta
    ) -> Sequence[Statement]:
        """Return statements, to run until one counts 1: it has locked the digest's scheduled call.

        They wait for a concurrent transaction that is recording a call. All count 0 if the call or
        its record has expired, or it is due more than `grace` after the new `call`. The record is
        then locked.
        """
        ...

    def assign_call(self, digest: bytes, call: Message, grace: timedelta) -> Statement:
        """Return the statement that records the digest's call, until `grace` after that is due."""
        ...

    def schedule_call(self, route: str, message_id: str) -> Statement:
        """Return the statement that makes a new row scheduled and due, if it is ready."""
        ...

    # The inbox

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


class Lifecycle(Protocol):
    """The connections, the schema and the server."""

    @property
    def features(self) -> StoreFeatures:
        """What this database can do."""
        ...

    def share(self, pools: MutableMapping[object, Any]) -> None:
        """Use the pool in `pools` for this database, or add one; call it before `open`.

        `pools` holds its values weakly.
        """
        ...

    async def open(self) -> None:
        """Connect; idempotent. The schema is checked by the first use that needs it."""
        ...

    async def close(self) -> None:
        """Disconnect; idempotent."""
        ...

    async def now(self) -> datetime:
        """Return the store's current time, which decides when messages are due and expire.

        Relays use it, so the clocks of their machines need not agree.
        """
        ...

    async def located(self) -> Statement | None:
        """Return the statement that affects 1 row in this database, 0 in others; changes nothing.

        None if no connection can lead to another database.
        """
        ...

    # The schema

    async def migrate(self) -> Sequence[str]:
        """Bring the schema up to date; return the names of the migrations applied now.

        Safe when several processes start at once. Raises OperationError while relays or workers
        that cannot use the new schema are alive.
        """
        ...

    async def pending_migrations(self) -> Sequence[str]:
        """Return the names of the migrations that `migrate` would apply."""
        ...

    async def older_processes(self) -> Sequence[str] | None:
        """Return the live relays and workers for which `migrate` would raise.

        Returns None unless it would shut an older release out. Until then, only this method,
        `missing_grants`, `located` and `inboxes` read that release's tables.
        """
        ...

    async def missing_grants(self, *, consumers: bool) -> Sequence[str]:
        """Return the statements that let the store's account run relays, or also consumers.

        It returns none for an account that is not meant to, and none that `migrate` will run.
        """
        ...

    def schema(self) -> str:
        """Return the SQL of all migrations, to be run manually."""
        ...

    def downgrade_script(self) -> str:
        """Return the SQL after which the previous release runs again; raises SettingsError."""
        ...

    async def uses_alembic(self) -> bool:
        """Return whether the database has Alembic's version table."""
        ...

    async def diagnose(self) -> Sequence[Problem]:
        """Return what is wrong with the tables and the server, for `doctor`; changes nothing."""
        ...

    async def server_problems(self) -> Sequence[Problem]:
        """Return the part of `diagnose` that is quick enough for each start and status."""
        ...

    # Failovers; `store/failover.py` defines a server's identity

    async def server(self, *, max_age: float) -> str | None:
        """Return the identity of the writable server; None if it has none.

        If no connection was opened in the last `max_age` seconds, one is opened to find out. When
        the identity changes, the store closes its other connections.
        """
        ...

    async def record_server(
        self, consumer: str, server: str, *, previous: str | None, pause: bool
    ) -> str | None:
        """Record that the consumer now works with this server; return the one before, if any.

        `previous` is what the caller remembers. With `pause`, the first process to record a change
        also pauses the consumer, with the cause `failover`. All relays share the empty
        name. Raises OtherServerError unless the store is on that server.
        """
        ...

    async def server_records(self, *, consumer: str | None = None) -> Sequence[ServerRecord]:
        """Return the server of this consumer, or else those of the relays and of all consumers."""
        ...


class Relaying(Protocol):
    """How rows leave the outbox: through a relay, a consumer's worker or a connector."""

    async def lease(
        self,
        relay: str,
        *,
        routes: Mapping[str, bool],
        lease: timedelta,
        renewal: timedelta,
        busy: Collection[Lane] = (),
        load: Load = Load.AVAILABLE,
    ) -> Lease:
        """Renew the relay's lease, acquire and rebalance lanes, and return all lanes it now owns.

        `routes` maps each route that the relay serves to whether it can reach the route's broker
        now. With n live relays able to serve a route, no relay keeps more than 64/n of its lanes,
        rounded up. The relay gives up any lanes above that share, and the lanes of a route that it
        cannot serve while another relay can. Lanes in `busy` have messages in flight and are kept.
        A process whose `load` is `STALLED` has no share while a peer is `AVAILABLE`.

        Expiry uses the database's clock. A relay's lanes become free when its last renewal is older
        than its lease, some relay has observed that, and it is still true one `renewal` later. A
        stall of the database alone therefore costs no relay its lanes. Every change of owner
        increases the lane's epoch.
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
        - The hook of a `DeadWithHook` is stored in the same transaction.
        - If the server can be replaced, a `HandledOn` is checked in the same transaction.
        """
        ...

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold these ready rows behind their key's head; return how many the relay still owned."""
        ...

    async def sweep(
        self, lanes: Sequence[Lane], *, limit: int, orphans: bool, resumed: Sequence[Lane] = ()
    ) -> Swept:
        """Make the due rows of these lanes ready, at most `limit` rows of each kind.

        Due retries keep their seq; due scheduled rows get new ones. A blocking dead row that has
        expired stops blocking. With `orphans`, held rows whose key's first blocking row is itself
        held are made ready, in order and in chunks. Writes nothing when nothing is due.

        With `orphans` a store also deletes dead inbox rows whose message the consumer has
        since marked; that may take several sweeps. Rows that a caller has locked stay scheduled.

        `resumed` has the lanes that are new or were paused, of which the owner has no row in
        memory. There, an overdue scheduled row goes before the later rows of its key.
        """
        ...

    async def record_failures(self, failures: Sequence[Failure]) -> None:
        """Add these in one transaction; keep the last `KEPT_FAILURES` of a message and route."""
        ...

    # Finding work

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the timeout; with `features.wakes`, return when another connection commits.

        A commit between two calls of `wait` makes the second return immediately.
        """
        ...

    @property
    def watched(self) -> bool:
        """Whether `wait` returns after every put, and when this property becomes false."""
        ...

    @property
    def last_wait(self) -> WaitResult:
        """Why the last `wait` has returned; `COMMIT` if that is unknown."""
        ...

    async def new_rows(
        self, *, after: int, count: int, seqs: Collection[int]
    ) -> tuple[Sequence[NewRow], int]:
        """Return the rows of the next `count` seqs and of `seqs`, and the highest seq in use.

        If it returns no rows after a commit, every route reads.
        """
        ...

    async def pending_work(self, lanes: Sequence[Lane]) -> PendingWork:
        """Return the work in these lanes; changes nothing.

        This and `new_rows` only decide when a route reads and sweeps, never what it may send. A
        store may report work that does not exist.
        """
        ...

    # External routes; see `store/external.py`

    @property
    def verify_external(self) -> bool | None:
        """Unless False, a row is pruned only once seen in Kafka; None also needs a working slot."""
        ...

    def limited_to(self, horizon: int | None) -> Store:
        """Return a view of this open store that trusts the slot only up to this horizon."""
        ...

    async def replication_source(self) -> ReplicationSource:
        """Return where a connector finds the rows.

        This, `replication_status` and `last_external` raise SettingsError if no connector can read
        the database.
        """
        ...

    async def replication_status(self) -> ReplicationStatus:
        """Inspect the server, the publication and the slot; changes none of them."""
        ...

    async def has_publication(self) -> bool:
        """Return whether the connector's publication exists."""
        ...

    async def last_external(self) -> int | None:
        """Return the highest seq of the rows that were left to the connector."""
        ...

    async def has_external(self, *, before: datetime) -> bool:
        """Return whether the oldest sent rows include one of an external route before this time."""
        ...

    async def confirmed_horizon(self, *, actor: str, dry_run: bool) -> int | None:
        """Return a transaction id before which the connector has confirmed all rows, if known."""
        ...

    async def unverified(
        self,
        *,
        topic: str | None = None,
        first_seq: int = 0,
        last_seq: int | None = None,
        horizon: int | None = None,
        before: datetime | None = None,
        exclude: Collection[int] = (),
    ) -> Sequence[Unverified]:
        """Summarize the external rows within these limits that have not been seen in Kafka."""
        ...

    async def published_seqs(self, topic: str, records: Sequence[Published]) -> Sequence[int]:
        """Return the seqs of the rows of these records; changes nothing."""
        ...

    async def mark_verified(self, topic: str, records: Sequence[Published]) -> None:
        """Let the rows of these records be pruned."""
        ...

    async def record_skip(self, *, actor: str) -> None:
        """Report a connector that has skipped rows, until its publication is recreated."""
        ...


class Consuming(Protocol):
    """What consumers and their workers need beside `Writer` and `Relaying`."""

    # Statements for the consumer's transaction

    def owned(self, lane: Lane) -> Statement:
        """Return the statement that counts 1 if the lane still has this epoch; it needs no lock."""
        ...

    def owned_many(self, lanes: Collection[Lane]) -> Statement:
        """Return the statement that counts the lanes that still have their epochs."""
        ...

    def unblocked(self, consumer: str, key: str | None) -> Statement:
        """Return the statement that counts 0 if `mark` would wait for this key, else 1."""
        ...

    def still_handed_over(self, row: HandOver) -> Statement:
        """Return the statement that counts 1 if the row still waits for this worker."""
        ...

    def retain(self, consumer: str, retention: timedelta) -> Statement:
        """Return the statement that replaces the consumer's retention; its count is undefined."""
        ...

    def on_server(self, server: str) -> Statement:
        """Return the statement that counts 1 on this server, and 0 on others."""
        ...

    def mark_on_server(self, mark: Statement, server: str) -> Statement | None:
        """Return a form of `mark` that inserts nothing on other servers; None if there is none."""
        ...

    def early_snapshot(self, *, batched: bool) -> Statement | None:
        """Return a first statement that counts 1 if a snapshot may start before a handler does.

        None if a handler that locks a row cannot read older data afterwards.
        """
        ...

    # The inbox and stored messages

    async def started(self, consumer: str, message_id: str) -> bool:
        """Return whether a `start` of this message is committed."""
        ...

    async def count_marked(self, consumer: str, message_ids: Sequence[str]) -> int:
        """Return how many of the distinct ids the consumer's inbox has."""
        ...

    async def queued_after(self, entry: Entry, *, limit: int) -> Sequence[QueuedRow]:
        """Return the next rows of a stored message's key, in order."""
        ...

    async def existing_seqs(self, seqs: Sequence[int]) -> Collection[int]:
        """Return those whose rows have not been deleted."""
        ...

    async def reidentify(self, entry: Entry, message: Message) -> bool:
        """Give the row the message's id, type, key, version and headers, and the lane of that key.

        The row keeps its seq. A dead one stays dead, and takes the entry's `blocks`. One that is
        ready, waiting or held becomes a blocking retry that is due now. Without a key, the row
        keeps its lane too: a consumer with a `Source` orders keyless rows by using one lane.

        Returns False if its id or lane has changed, or if it has finished, died or been replayed
        since it was read. Raises StoreError if another row of its route has the new id.
        """
        ...

    async def take_tokens(
        self, consumer: str, *, interval: timedelta, burst: int, wanted: int
    ) -> tuple[int, timedelta]:
        """Reserve up to `wanted` tokens, `interval` apart; return their number and the first delay.

        The delay is negative if tokens have accumulated, up to `burst`. With no tokens, it says
        when to ask again. `postroom.stores.token_bucket.reserve` does the arithmetic.
        """
        ...

    # Periodic tasks

    async def schedules(self) -> Sequence[ScheduleRecord]:
        """Return the records of the periodic tasks, by consumer and name."""
        ...

    async def advance_schedule(
        self, record: ScheduleRecord, ticks: Sequence[Kept], skipped: Sequence[datetime]
    ) -> bool:
        """Write the record, store the ticks and audit the skipped ones, in one transaction.

        Returns False, and changes nothing, unless the stored record has this record's revision,
        or none is stored and that revision is 0. It stores the record's `next_revision()`.
        """
        ...

    # Consumers

    async def consumers(self, name: str | None = None) -> Sequence[ConsumerRecord]:
        """Return the records of all consumers by name, or only that of the named one."""
        ...

    async def change_consumer(
        self, name: str, update: Callable[[ConsumerRecord, datetime], ConsumerRecord]
    ) -> None:
        """Replace the consumer's record; concurrent changes take turns.

        `update` gets the stored record, or an empty one, and the store's time. It may run again.
        """
        ...

    # Workers

    async def record_worker(self, worker: Worker, *, forget: Collection[str]) -> None:
        """Write a heartbeat, and delete the named workers.

        The store shifts the worker's times so that `seen_at` is its own time.
        """
        ...

    async def workers(self) -> Sequence[Worker]:
        """Return the workers by consumer and name."""
        ...

    async def hand_over(self, rows: Sequence[HandOver], *, lease: timedelta) -> frozenset[int]:
        """Make the rows wait for `lease` from now, blocking their keys; return their seqs.

        It changes a row only if that waits for this worker, or is ready in `HandOver.lane`.
        """
        ...

    async def settle_handed_over(self, row: HandOver, settled: Settled, *, keep: bool) -> bool:
        """Record the outcome, under the same condition; a sweep then frees the key's held rows."""
        ...

    # Cancellations

    async def request_cancel(self, worker: str, message_id: str, *, actor: str) -> None:
        """Record a cancellation for the workers that `all_workers` names, until it is cleared."""
        ...

    async def cancellations(self, consumer: str) -> Mapping[str, str]:
        """Return the actors of the requests to `all_workers`, by the message's fingerprint."""
        ...

    async def clear_cancellations(self, consumer: str, fingerprints: Collection[str]) -> None:
        """Let these messages run again."""
        ...

    async def make_due(self, seq: int) -> None:
        """End the delay of a scheduled or waiting row."""
        ...

    async def unschedule(self, seq: int) -> None:
        """Turn a scheduled row into a waiting one with the same due time, which no put joins."""
        ...


class Operating(Protocol):
    """The queries and changes of operators.

    A change affects only rows that are not in flight; the relay then frees any rows that it
    unblocks. Its audit record has the query's `route`, `key` and `ids` as JSON.
    """

    # Status

    async def stats(self) -> Stats:
        """Return counts and ages."""
        ...

    async def quick_stats(self) -> Stats:
        """Return `stats` without counts of sent rows, and with 0 for each consumer's inbox."""
        ...

    async def participants(self) -> Participants:
        """Return the relays and consumers; one with only held or dead rows may be missing."""
        ...

    async def inboxes(
        self, *, window: timedelta, at: datetime | None = None
    ) -> Sequence[InboxStatus]:
        """Return the consumers that have inbox rows, by name; must be fast for any table size.

        A row is old if its age exceeds `window`. Time in which the consumer handled nothing does
        not count, because a duplicate that was queued during its downtime can still arrive. Idle
        periods shorter than 1% of the window may count. With `at`, `old_before` is what a prune at
        that time has seen.
        """
        ...

    async def activity(
        self, *, since: datetime, until: datetime, step: timedelta
    ) -> Sequence[Activity]:
        """Return one interval for each `step` from `since`, also those in which nothing happened.

        `until` is exclusive, and may shorten the last interval. Use whole seconds: an inbox may
        record its times only to the second. Raises ValueError unless `step` is positive.
        """
        ...

    async def lock_holders(self, *, within: timedelta) -> LockHolders:
        """Return who blocks the waits that began in this time and have lasted for a few seconds."""
        ...

    async def is_read_only(self) -> bool:
        """Return whether the database refuses writes, so that no relay or worker can run."""
        ...

    # Rows

    async def find(self, query: Query, *, limit: int) -> Sequence[Entry]:
        """Return matching rows in `seq` order."""
        ...

    async def entries_at(self, seqs: Sequence[int]) -> Sequence[Entry]:
        """Return the rows that have these seqs, in any state."""
        ...

    async def search(
        self, query: Query, *, limit: int, before_seq: int | None = None, header_text: str = ""
    ) -> Sequence[Entry]:
        """Return the matching rows with the highest seqs below `before_seq`, in descending order.

        `header_text` is a hint, made of ASCII letters, digits and `_.:-`, and in double quotes
        if it is a whole value: rows that have it in none of their headers may be left out.
        """
        ...

    async def search_range(
        self,
        query: Query,
        *,
        limit: int,
        before_seq: int | None = None,
        header_text: str = "",
        id_range: tuple[str, str] | None = None,
    ) -> Sequence[Entry]:
        """Like `search`, but read only the rows between the seqs, or those in `id_range`.

        `search` reads through the indexes of states and keys, and this through that of seqs or ids.
        """
        ...

    async def seq_at(self, moment: datetime) -> int | None:
        """Return the seq of the first row to be sent of those put since then."""
        ...

    async def seq_before(self, moment: datetime) -> int:
        """Return a seq below all rows put since then, unless the clock was set back."""
        ...

    async def handled(self, message_id: str) -> Mapping[str, datetime]:
        """Return when each consumer marked the message, to the second or better.

        Must be fast for any table size.
        """
        ...

    async def failures(self, message_id: str) -> Sequence[Failure]:
        """Return the message's failures on all routes, in the order in which they were added."""
        ...

    def route_query(self, route: str) -> str:
        """Return SQL for a route's rows, by which a test reads its own open transaction.

        Raises SettingsError if the store has no SQL.
        """
        ...

    # Lists, which read no payloads

    async def dead_checksums(self, *, times: bool) -> Mapping[int, Checksum]:
        """Return the checksum of each block with dead rows; without `times`, from an index."""
        ...

    async def dead_rows(self, first_seq: int, last_seq: int) -> DeadRows:
        """Return the dead rows in this inclusive range, in any order."""
        ...

    async def blocked_heads(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the first matching rows with a key that wait, or are dead and block it."""
        ...

    async def next_scheduled(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the matching scheduled rows that are due first."""
        ...

    async def held_behind(self, seqs: Sequence[int]) -> Mapping[int, int]:
        """Return, for each of these rows, the number of held rows with its route and key."""
        ...

    async def types(self, query: Query, *, limit: int) -> Sequence[str]:
        """Return the type of each matching row, in any order."""
        ...

    # Changes

    async def replay(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Make matching dead rows ready, and sent or waiting ones if the query names that state.

        Returns the count. A blocking dead row and a waiting row keep their seq; every other row
        gets a new one. Attempts are reset to 0, and the id is unchanged. A stored message that was
        handled loses its inbox row, so that it takes effect again. A large replay may use several
        transactions.

        An outbox row that was sent gets `Entry.replayed` until it is sent again, so that no broker
        drops it as a duplicate. A row whose call is still running is left out.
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

    async def pause(
        self, route: str, *, actor: str, reason: str, cause: PauseCause = "operator"
    ) -> bool:
        """Record a pause; return False, and change nothing, if the route has one.

        The actor and the reason are single lines. Pauses and resumes are audited.
        """
        ...

    async def resume(self, route: str, *, actor: str, reason: str) -> bool:
        """Remove the route's pause; return False if it has none."""
        ...

    async def pauses(self) -> Sequence[Pause]:
        """Return the current pauses."""
        ...

    def consumer_tables(self) -> ConsumerTables:
        """Return the steps that move or retire a consumer."""
        ...

    # The original order of replayed rows

    async def ordered_rows(self, query: Query, *, limit: int) -> Sequence[SentRow]:
        """Return the matching rows that are neither scheduled nor dead, in `seq` order."""
        ...

    async def first_seqs(self, seqs: Sequence[int]) -> Mapping[int, int]:
        """Return the first seq of those rows that were moved."""
        ...

    async def replay_rows(self, query: Query, seqs: Sequence[int], *, actor: str) -> int:
        """Replay those of the rows that match the query, in the given order; return how many."""
        ...

    # Reconciling

    async def sent_seqs(self, since: datetime | None) -> range:
        """Return a range with the seqs of all rows that were sent since then."""
        ...

    async def sent_rows(self, first_seq: int, *, limit: int) -> Sequence[SentRow]:
        """Return the sent rows from this seq on, in order."""
        ...

    async def sent_during(self, since: int, until: int, *, limit: int) -> Sequence[SentRow]:
        """Return the first rows sent from `since` to before `until`, by that time."""
        ...

    async def loss_checks(self) -> Sequence[LossCheck]:
        """Return the checks by consumer."""
        ...

    async def save_loss_check(
        self, check: LossCheck, *, previous: int | None, lost: Sequence[int] = ()
    ) -> bool:
        """Write the check, and record the rows with the seqs `lost`, in one transaction.

        Returns False, and changes nothing, unless the stored check has `previous` as `checked_at`.
        A loss lasts while its row stays sent.
        """
        ...

    async def lost_rows(self, consumer: str, *, after_seq: int, limit: int) -> Sequence[SentRow]:
        """Return the next rows that the consumer has lost, in `seq` order."""
        ...

    async def forget_losses(self, consumer: str, seqs: Sequence[int]) -> None:
        """Delete the records of these losses."""
        ...

    async def record_gap(self, gap: GapRecord, *, actor: str) -> None:
        """Add the record, and its line in the audit log."""
        ...

    async def gaps(self) -> Sequence[GapRecord]:
        """Return the records of gaps, in any order; they may overlap."""
        ...

    async def unmarked(self, consumer: str, message_ids: Sequence[str]) -> set[str]:
        """Return those of the ids that the consumer's inbox does not have."""
        ...

    async def redeliver(self, consumer: str, rows: Sequence[Kept], *, actor: str) -> int:
        """Store the messages as `keep` does, in one audited transaction; return how many.

        A sent row of the consumer without an inbox row is replaced: its commit was lost.
        """
        ...

    # Retention and archives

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
        transactions of at most `limit` rows, until nothing older is left. It also deletes
        expired claims, and the failures before `sent_before`.
        """
        ...

    async def pruned(self) -> Pruned:
        """Return the cutoffs, which a prune records in the transaction that deletes."""
        ...

    async def retention_of(self, consumer: str) -> timedelta | None:
        """Return the consumer's recorded retention, which no prune deletes."""
        ...

    async def consumers_with_state(self, *, before: datetime) -> Collection[str]:
        """Return the consumers that have key versions or start counts from before then."""
        ...

    async def last_version_change(self, consumer: str, *, before: datetime) -> datetime | None:
        """Return the time of the consumer's newest key version from before then."""
        ...

    async def prune_rows(
        self, seqs: Sequence[int], *, before: datetime, actor: str, archived: bool = True
    ) -> int:
        """Do what `prune` does for `sent_before`, but delete no other sent rows than these.

        It records whether they were `archived`.
        """
        ...

    async def restore(self, rows: Sequence[Entry], *, actor: str) -> int:
        """Add the rows as ready replays, except those that the outbox has; return how many.

        The `seq` of each is its original position, or 0 if that is unknown. Each keeps its
        `created_at`. The audit record is a `replay`, with their `ids` in its JSON detail.
        """
        ...

    # Erasing

    async def key_rows(self, key: str, *, actor: str, dry_run: bool) -> Sequence[KeyRow]:
        """Return the key's rows, newest first; it may record a connector's position."""
        ...

    async def erase_rows(self, subject: Subject, query: Query, *, actor: str) -> int:
        """Discard the rows with the query's route and ids in one transaction; return how many.

        The audit records of an erasure have neither the key nor ids.
        """
        ...

    async def erase_traces(
        self, subject: Subject, *, only_by_id: bool, actor: str, dry_run: bool
    ) -> Counter[Trace]:
        """Erase and count everything else; mentions are counted even if they are kept.

        That is failures, readable ids and keys, other keys' errors, and audit records. With
        `only_by_id`, it is only what is stored under the subject's `ids` and `failure_ids`.
        """
        ...

    # The audit log

    async def record(self, action: str, *, actor: str, detail: str, count: int) -> None:
        """Add a record to the audit log, at the store's current time."""
        ...

    async def audit(self, *, limit: int) -> Sequence[AuditRecord]:
        """Return the audit log, newest first."""
        ...

    async def audit_after(self, number: int, *, limit: int) -> Sequence[tuple[int, AuditRecord]]:
        """Return the audit records after this number, with their numbers, oldest first."""
        ...

    async def audit_version(self) -> object:
        """Return a value that changes with every record that is added to the audit log."""
        ...


@runtime_checkable
class Store(Writer, Lifecycle, Relaying, Consuming, Operating, Protocol):
    """A database driver.

    Every method that changes rows runs one short transaction of its own. These methods raise
    `StoreUnavailable` while the database is down, read-only, or locked past its timeout. In that
    case nothing was changed or, if the connection was lost during the commit, possibly everything.
    """


async def pauses_by_route(store: Operating) -> dict[str, Pause]:
    """Return the operators' pauses, sorted by route."""
    pauses = sorted(await store.pauses(), key=lambda pause: pause.route)
    return {pause.route: pause for pause in pauses}
