"""Implement the store contract on PostgreSQL."""

from collections.abc import Awaitable, Callable, Collection, Mapping, MutableMapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from operator import methodcaller
from typing import Any, Self
from urllib.parse import quote, urlencode

from asyncpg import QueryCanceledError

from postroom._internal.clock import Clock, SystemClock, from_micros, to_micros
from postroom._internal.logs import get_logger
from postroom.diagnostics import Problem
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import Entry, Message
from postroom.store import Addressed, StoreFeatures, Swept
from postroom.store.external import (
    RESTORED,
    VERIFIED_ONLY,
    Published,
    ReplicationSource,
    ReplicationStatus,
    Unverified,
)
from postroom.store.finding_work import NewRow, PendingWork
from postroom.store.lane import Lane, Lease, Load
from postroom.store.lock_holders import LockHolders
from postroom.store.outcome import Settled
from postroom.store.reserved_ids import all_workers
from postroom.store.statement import Statement
from postroom.stores.passwords import Password
from postroom.stores.postgresql import reading, replication, settling, statements, sweeping
from postroom.stores.postgresql.database import Database, Patience
from postroom.stores.postgresql.dialect import PostgresqlDialect
from postroom.stores.postgresql.drift import find_drift, order_problems
from postroom.stores.postgresql.home import tolerate_unreadable_home
from postroom.stores.postgresql.listener import FLAG_MICROS, Listener
from postroom.stores.postgresql.lock_holders import find_lock_holders
from postroom.stores.postgresql.low_water_marks import LOOKBACK, Marks
from postroom.stores.postgresql.names import Names, migrations, queries
from postroom.stores.postgresql.pending import PendingSearch
from postroom.stores.postgresql.read_connection import ReadConnection
from postroom.stores.postgresql.schema import cluster_problems, create_schema, require_utf8
from postroom.stores.postgresql.search_budget import Progress
from postroom.stores.postgresql.sequences import PostgresqlSequences
from postroom.stores.postgresql.shared_pool import POOL_SIZE, SHARE_SIZE, PoolShare, SharedPool
from postroom.stores.postgresql.stalled_sessions import blocked_renewals
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.postgresql.watcher import Watch
from postroom.stores.rows import digest, micros, used_lanes
from postroom.stores.sql.migrations import check, script
from postroom.stores.sql.overdue import place_overdue
from postroom.stores.sql.queries import check_prefix
from postroom.stores.sql.sequences import OUTBOX, Lag
from postroom.stores.sql.servers import ServerStore
from postroom.stores.sql.statements import Values

_log = get_logger(__name__)


class PostgresqlStore(ServerStore):
    """An outbox and inbox in the application's PostgreSQL database.

    Any number of processes and machines may use it. Leases and due times use the database's clock.
    It works behind a transaction pooler, where it gets no notifications and relays only poll.
    """

    name = "postgresql"
    _how_to_free_space = (
        "enlarge the disk, or drop an unused index or replication slot; then prune again, and "
        "run VACUUM on the outbox and inbox tables so that new rows reuse their space"
    )
    features = StoreFeatures(wakes=True, durable=True, many_processes=True)

    def __init__(
        self,
        dsn: str,
        *,
        schema: str | None = None,
        prefix: str = "postroom_",
        clock: Clock | None = None,
        connections: int = 4,
        patience: Patience | None = None,
        password: Password | None = None,
        verify_external: bool | None = None,
    ) -> None:
        """Set the database URL, schema and table prefix; opens nothing.

        Without `schema`, the connection's search path locates the tables. `clock` replaces the
        database's clock, for tests. Raises ValueError for an invalid schema or prefix, or if
        `connections` is less than 1.

        `password` overrides the URL's. It may be a function, sync or async, which is called for
        each new connection: use that for tokens that expire.

        A row of an external route is pruned only once it was seen in Kafka, unless
        `verify_external` is False. Unless it is True, the connector must also be working.
        """
        if connections < 1:
            raise ValueError(f"connections={connections}: must be at least 1")
        self.dsn = dsn
        self.verify_external = verify_external
        self._is_limited = False
        self._horizon_limit: int | None = None
        self._names = Names(schema, check_prefix(prefix))
        self._clock = clock
        self._sql = queries(self._names)
        self._migrations = migrations(self._names)
        self._marks = Marks(lookback=LOOKBACK)
        self._sequences: PostgresqlSequences = PostgresqlSequences(self._names)
        self._progress = Progress()
        self._pending = PendingSearch()
        self._password = password
        tolerate_unreadable_home()
        self._database = Database(
            dsn,
            self._sql,
            size=connections,
            timeouts=patience or Patience(),
            now=self._now,
            password=password,
        )
        self._dialect = PostgresqlDialect(self._database, self._names)
        self._database.check = self._check
        self._database.on_lost = self._forget
        self._database.on_new_server = self._leave_previous_server
        self._listener: Listener | None = None
        self._reader: ReadConnection | None = None
        self._watch: Watch | None = None

    def share(self, pools: MutableMapping[object, Any]) -> None:
        """Share connections with the other stores of this URL, if it has a schema or a prefix."""
        if self._names == Names(None, "postroom_"):
            return
        timeouts = self._database.timeouts
        new = SharedPool(self.dsn, size=POOL_SIZE, timeouts=timeouts, password=self._password)
        pool = pools.setdefault((self.dsn, self._password), new)
        self._database = PoolShare(pool, self.dsn, self._sql, size=SHARE_SIZE, now=self._now)
        self._database.check, self._database.on_lost = self._check, self._forget
        self._dialect = PostgresqlDialect(self._database, self._names)
        self._watch = Watch(pool.watcher, self._database)

    @property
    def watched(self) -> bool:
        """Whether `wait` returns after every put; only on a shared pool."""
        return self._watch is not None and self._watch.active

    @property
    def url(self) -> str:
        """The URL of this store, as the setting `store` takes it; passwords appear as `***`."""
        options = {} if self._names.schema is None else {"schema": self._names.schema}
        if self._names.prefix != "postroom_":
            options["prefix"] = self._names.prefix
        location = self._database.location
        separator = "&" if "?" in location else "?"
        return location + separator + urlencode(options, quote_via=quote) if options else location

    @property
    def location(self) -> object:
        """With the DSN, because `url` hides passwords, and sometimes more."""
        return self.url, self.dsn

    # In the caller's transaction

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        return statements.insert(self._sql, messages, self._now())

    def insert_external(self, messages: Sequence[Addressed], routes: Collection[str]) -> Statement:
        """Return the statement of `insert`, but with the rows of these routes sent and marked."""
        return statements.insert_external(self._sql, messages, routes, self._now())

    def external_refusal(self, route: str) -> str | None:
        """Return None: a connector can read this database."""
        del route
        return None

    def _statement(self, name: str, rows: Sequence[Values]) -> Statement:
        return statements.statement(self._sql, name, rows, self._now())

    def free_claims(self, message_ids: Collection[str]) -> Sequence[Statement]:
        """Look for claims first: a statement needs its privileges even if it changes no row."""
        rows: list[Values] = [{"id": one} for one in message_ids]
        return [self._statement("lock-claimants", rows), self._statement("free-claims", rows)]

    def join_call(
        self, digest: bytes, route: str, call: Message, grace: timedelta
    ) -> Sequence[Statement]:
        """Look again after waiting for a concurrent put: only a new statement sees its call."""
        (join,) = super().join_call(digest, route, call, grace)
        return [join, self._statement("lock-debounce", [{"digest": digest}]), join]

    def mark_on_server(self, mark: Statement, server: str) -> Statement | None:
        """Return a form of `mark` that inserts nothing on other servers; None if there is none."""
        return statements.mark_on_server(self._sql, mark, server)

    async def located(self) -> Statement:
        """Return the statement that affects 1 row in a transaction in this database, else 0."""
        read = partial(self._database.read, lambda tx: tx.rows("identity"))
        ((number, started),) = await self._also_before_upgrade(read)
        return Statement(self._sql["here"], [{"number": number, "started": started}], "here")

    async def server(self, *, max_age: float) -> str | None:
        """Return the identity of the server that new connections reach."""
        return await self._database.server(max_age)

    # The connections and the tables

    async def open(self) -> None:
        """Connect; idempotent."""
        await self._database.open()
        if self._listener is None and self._watch is None:
            self._reader = ReadConnection(self._database)
            self._listener = Listener(self._database, self._reader)

    async def close(self) -> None:
        """Wait for running work, and disconnect; idempotent."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        reader, self._reader = self._reader, None
        try:
            if reader is not None:
                await reader.close()
            if self._watch is not None:
                await self._watch.close()
        finally:
            await self._database.close()
        self._marks.forget()

    def schema(self) -> str:
        """Return the SQL of all migrations, to be run manually."""
        sql = script(self._migrations, self._sql["migrated"], begin="begin", now="null")
        name = self._names.schema
        return sql if name is None else f"{create_schema(name)};\n\n{sql}"

    async def missing_grants(self, *, consumers: bool) -> Sequence[str]:
        """Return the statements for the current role; none before the migration copies grants."""
        from postroom.stores.postgresql.grants import missing_grants  # noqa: PLC0415 - not for a put

        if await self.pending_migrations():
            return ()
        return await self._database.read(
            lambda tx: missing_grants(tx, self._names, consumers=consumers)
        )

    async def diagnose(self) -> Sequence[Problem]:
        """Return how the tables differ from their migrations, and a session that blocks relays."""
        version = len(await self._applied())
        database = self._database
        if cluster := await database.read(cluster_problems):
            return cluster  # its catalog differs, too
        drift = await database.read(lambda tx: find_drift(tx, self._names, version), slow=True)
        blocked = await blocked_renewals(database.query_once, database.timeouts.statement / 2)
        # The further checks read the tables, and would fail on a missing column.
        return [*(drift or await self.server_problems()), *blocked]

    async def server_problems(self) -> Sequence[Problem]:
        """Also report a server that only speaks the protocol, and a sequence without an order."""
        if cluster := await self._database.read(cluster_problems):
            return cluster
        unordered = await self._database.read(partial(order_problems, names=self._names))
        return [*unordered, *await super().server_problems()]

    async def lock_holders(self, *, within: timedelta) -> LockHolders:
        """Return who blocks the waits that began in this time and have lasted for a few seconds."""
        return await find_lock_holders(self._database.query_once, within)

    async def is_read_only(self) -> bool:
        """Return whether the server or the database refuses every role's writes."""
        is_read_only = bool(await self._database.read(methodcaller("value", "is-read-only")))
        if is_read_only:  # a session keeps the database's default from its start
            self._database.require_open().expire()
        return is_read_only

    # External routes

    async def replication_source(self) -> ReplicationSource:
        """Return where a connector finds the rows of external routes."""
        return await self._database.read(lambda tx: replication.source(tx, self.dsn))

    async def replication_status(self) -> ReplicationStatus:
        """Inspect the server, the publication and the slot; audit a slot that is beyond the log."""
        status = await self._database.read(replication.status, slow=True)
        if status.problem == RESTORED:
            with suppress(StoreError):  # the role may only be allowed to read
                await self._database.write(replication.record_if_beyond_log)
        return status

    async def has_publication(self) -> bool:
        """Return whether the connector's publication exists."""
        return bool(await self._database.read(lambda tx: tx.value("has-publication")))

    async def last_external(self) -> int | None:
        """Return the highest seq of the rows that were left to the connector."""
        seq: int | None = await self._database.read(lambda tx: tx.value("last-external"), slow=True)
        return seq

    async def has_external(self, *, before: datetime) -> bool:
        """Return whether the oldest sent rows include one of an external route before this time."""
        found = await self._database.read(
            lambda tx: tx.value("old-external", before=to_micros(before)), slow=True
        )
        return bool(found)

    async def confirmed_horizon(self, *, actor: str, dry_run: bool) -> int | None:
        """Return a transaction id before which the connector has confirmed all rows, if known."""
        find = partial(replication.confirmed_horizon, actor=actor, dry_run=dry_run)
        return await (self._database.read(find) if dry_run else self._database.write(find))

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
        return await replication.unverified(
            self._database,
            first_seq,
            last_seq,
            exclude,
            topic=topic,
            horizon=horizon,
            before=micros(before),
        )

    async def published_seqs(self, topic: str, records: Sequence[Published]) -> Sequence[int]:
        """Return the seqs of the rows of these records; changes nothing."""
        seqs, ids = [record.seq for record in records], [record.id for record in records]
        rows = await self._rows("published-seqs", admin=True, topic=topic, seqs=seqs, ids=ids)
        return [seq for (seq,) in rows]

    async def mark_verified(self, topic: str, records: Sequence[Published]) -> None:
        """Let the rows of these records be pruned."""
        seqs, ids = [record.seq for record in records], [record.id for record in records]
        await self._database.write(
            lambda tx: tx.change("mark-verified", topic=topic, seqs=seqs, ids=ids), slow=True
        )

    async def record_skip(self, *, actor: str) -> None:
        """Report a connector that has skipped rows, until its publication is recreated."""
        await self._database.write(partial(replication.record_skip, actor=actor))

    def limited_to(self, horizon: int | None) -> Self:
        """Return a view of this open store that trusts the slot only up to this horizon."""
        view = copy(self)
        view._is_limited, view._horizon_limit = True, horizon  # noqa: SLF001 - its own class
        return view

    async def _confirmed_horizon(self, *, actor: str, dry_run: bool) -> int | None:
        if self.verify_external:
            return VERIFIED_ONLY
        # A view asks too, because another process may have recorded a skip since it was made.
        horizon = await self.confirmed_horizon(actor=actor, dry_run=dry_run or self._is_limited)
        if horizon is None:
            return None
        if self._is_limited:
            return self._horizon_limit
        if self.verify_external is None and not dry_run:
            return VERIFIED_ONLY
        return horizon

    async def _after_pruning_sent(self, before: datetime) -> None:
        # A caller that has only the store would not learn of it otherwise.
        is_unreported = self.verify_external is None and not self._is_limited
        if (self.verify_external or is_unreported) and await self.has_external(before=before):
            _log.warning(
                "old messages of external routes are kept until `postroom prune` or "
                "`Operations.prune` has seen them in Kafka"
            )

    # Methods for the relay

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
        """Renew the lease, acquire and rebalance lanes, and return all that the relay now owns."""
        await self._keep_marks()
        granted = await super().lease(
            relay, routes=routes, lease=lease, renewal=renewal, busy=busy, load=load
        )
        lanes = granted.lanes
        if list(lanes) != list(self._marks.leased_by(relay)):
            self._marks.record_lease(relay, lanes)
        if self._listener is not None:
            self._listener.has_peers = not granted.relays <= self._registered_relays
        if lanes and self._reader is not None:
            self._reader.open()
        # Renewals and sweeps skip locked rows, so no lock timeout would reveal a frozen process.
        if self._database.stalled_sessions.due:
            await self._database.stalled_sessions.end((self._reader or self._database).query_once)
        return granted

    async def _extend[T](self, extend: Callable[[Transaction], Awaitable[T]]) -> T:
        return await self._database.autocommit(extend)

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give up these lanes; any that the relay no longer owns are left unchanged."""
        await self._keep_marks(lanes)
        await super().give(lanes)

    async def leave(self, relay: str) -> None:
        """Give up all of the relay's lanes and deregister the relay."""
        await self._keep_marks(self._marks.leased_by(relay))
        self._marks.record_lease(relay, ())
        await super().leave(relay)

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Return ready rows, oldest first; each lane that has any gets a share of `limit`."""
        if not lanes:
            return []
        read = partial(
            reading.read,
            marks=self._marks,
            lanes=lanes,
            limit=limit,
            per_lane=per_lane,
            max_bytes=max_bytes,
            skip=skip,
        )
        await self._verify_marks(lanes)
        entries = await self._query_once(read)
        if entries is None:
            await self._reset_marks()
            entries = await self._database.read(read) or []
        await self._advance_candidate()
        if self._listener is not None:
            self._listener.record_position(self._marks.position)
        return entries

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Record the outcomes of these entries; return the seqs that the relay still owned."""
        used = used_lanes(lanes, (one.entry for one in settled))
        if not used:
            return frozenset()
        if settling.is_plain(settled):
            plain = partial(settling.settle_plain, lanes=used, settled=settled, keep=keep)
            if (seqs := await self._database.autocommit(plain)) is not None:
                return seqs

        async def settle(tx: Transaction) -> frozenset[int]:
            done = await settling.settle(tx, self._marks, used, settled, keep=keep)
            await self._keep_hooks(tx, settled, done)
            return done

        return await self._database.write(settle)

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold these ready rows behind their key's head; return how many the relay still owned."""
        used = used_lanes(lanes, entries)
        if not used:
            return 0
        return await self._database.write(lambda tx: settling.hold(tx, used, entries))

    async def now(self) -> datetime:
        """Return the time of the database server."""
        return from_micros(await self._database.read(lambda tx: tx.value("clock")))

    async def sweep(
        self, lanes: Sequence[Lane], *, limit: int, orphans: bool, resumed: Sequence[Lane] = ()
    ) -> Swept:
        """Make the due rows of these lanes ready; writes nothing when nothing is due."""
        if not lanes:
            return Swept()
        try:
            await place_overdue(self._dialect, resumed)
            return await self._sweep(lanes, limit=limit, orphans=orphans)
        except BaseException:
            for lane in lanes:
                self._progress.of(lane.route).keys.repeat()
            raise

    async def _sweep(self, lanes: Sequence[Lane], *, limit: int, orphans: bool) -> Swept:
        found = await self._look(lanes, orphans=orphans)
        if found.incomplete:
            # Pages of dead rows would keep the read connection busy.
            is_large = any(tasks.check_dead or tasks.expired for tasks in found.routes.values())
            run = self._database.read if is_large else self._query_once
            await run(
                lambda tx: sweeping.search(
                    tx, self._marks, lanes, self._progress, found, limit=limit
                )
            )
        if not found.anything:
            return Swept(next_due=found.next_due)
        swept = await self._database.write(
            lambda tx: sweeping.sweep(tx, self._marks, lanes, found, limit=limit)
        )
        return replace(swept, next_due=(await self._look(lanes, orphans=False)).next_due)

    async def _look(self, lanes: Sequence[Lane], *, orphans: bool) -> sweeping.Found:
        return await self._query_once(
            lambda tx: sweeping.look(tx, lanes, self._progress, orphans=orphans)
        )

    async def count_marked(self, consumer: str, message_ids: Sequence[str]) -> int:
        """Return how many of the distinct ids the consumer's inbox has."""
        keys = [digest(message_id) for message_id in set(message_ids)]
        reader = self._reader or self._database
        marked = await reader.read(lambda tx: tx.rows("marked-among", consumer=consumer, keys=keys))
        return len(marked)

    async def cancellations(self, consumer: str) -> Mapping[str, str]:
        """Return who has cancelled the consumer's messages; a first attempt may wait for this."""
        name = all_workers(consumer)
        return dict(await self._query_once(lambda tx: tx.rows("cancels", worker=name)))

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the timeout, or until another connection commits messages.

        A commit between two calls makes the second return immediately. Several tasks may wait, as
        a relay and a consumer do, and a commit ends the wait of each. A transaction that began
        before the wait may send no notification, so the caller must still poll.
        """
        listener = self._watch or self._listener
        if listener is None:
            self._database.require_open()
            return
        clock = self._clock or SystemClock()
        self.last_wait = await listener.wait(lambda: clock.sleep(timeout.total_seconds()))

    async def new_rows(
        self, *, after: int, count: int, seqs: Collection[int]
    ) -> tuple[Sequence[NewRow], int]:
        """Return the rows of the next `count` seqs and of `seqs`, and the highest seq in use."""
        rows, highest = await super().new_rows(after=after, count=count, seqs=seqs)
        if self._listener is not None:
            above = sum(row.seq > after for row in rows)
            self._listener.record_position(highest)
            self._listener.record_gaps(
                new=above < highest - after, old=len(rows) - above < len(seqs)
            )
        return rows, highest

    async def _list_new_rows(self, tx: Any, values: Mapping[str, object]) -> Sequence[Any]:
        if self._listener is not None and self._listener.delegate_flag(tx.connection):
            rows: Sequence[Any] = await tx.rows("sleep-and-new-rows", length=FLAG_MICROS, **values)
            return rows
        return await super()._list_new_rows(tx, values)

    async def pending_work(self, lanes: Sequence[Lane]) -> PendingWork:
        """Return the work in these lanes; runs one statement."""
        return await self._query_once(
            lambda tx: self._pending.run(tx, self._marks, self._progress, lanes)
        )

    async def _query_once[T](self, query: Callable[[Transaction], Awaitable[T]]) -> T:
        return await (self._reader or self._database).read(query)

    async def _advance_candidate(self) -> None:
        if self._marks.wants_candidate:
            self._marks.propose(await self._database.autocommit(reading.position))
            return
        candidate = self._marks.take_overdue_candidate()
        if candidate is not None:
            await self._database.write(partial(reading.list_holders, candidate=candidate))

    async def _verify_marks(self, lanes: Sequence[Lane]) -> None:
        """Check stored marks before their first use: the sequence may have restarted since."""
        if new := [lane for lane in lanes if lane not in self._marks.verified]:
            search = partial(reading.any_hidden, lanes=new)
            try:
                hidden = await self._database.read(search)
            except StoreUnavailable as error:
                if not isinstance(error.__cause__, QueryCanceledError):
                    raise
                # A bloated index needs the long timeout; a locked table must fail as usual.
                await self._database.read(lambda tx: tx.value("touch-outbox"))
                hidden = await self._database.read(search, slow=True)
            if hidden:
                await self._reset_marks()
            self._marks.verified.update(new)

    async def _reset_marks(self) -> None:
        """Read from the start again; raise SchemaMismatch if that could reorder messages."""

        async def reset(tx: Transaction) -> Lag | None:
            await tx.value("reveal-position")
            lag = await self._sequences.lag(tx, OUTBOX)
            if lag is None:
                await tx.change("reset-marks")
            else:
                # Keep new rows below the marks, so that every process still detects them
                # once puts have taken the sequence past the old rows.
                await tx.change("raise-marks", mark=lag.highest)
            return lag

        lag = await self._database.write(reset, slow=True)
        self._marks.forget()
        if lag is not None:
            raise lag.error(self.url)

    async def _keep_marks(self, lanes: Collection[Lane] | None = None) -> None:
        """Save marks for the next owner: those of lanes being given up, or all periodically."""
        worth = self._marks.worth_keeping(lanes)
        if worth:
            await self._database.write(lambda tx: reading.keep(tx, worth))
            self._marks.kept(worth)

    def _leave_previous_server(self) -> None:
        self._forget()
        if self._listener is not None:
            self._listener.reconnect()

    def _forget(self) -> None:
        self._marks.forget()
        if self._reader is not None:
            # It may still be connected to a demoted server.
            self._reader.drop()

    def _now(self) -> int | None:
        return None if self._clock is None else to_micros(self._clock.now())

    async def _check(self, tx: Transaction) -> None:
        await require_utf8(tx, self._database.location)
        await check(tx, self._migrations, self.url)
