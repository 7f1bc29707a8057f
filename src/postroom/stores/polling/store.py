"""Implement the store contract on a server with row locks and no notifications."""

import secrets
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from postroom._internal.clock import (
    LONGEST_TIMEOUT,
    Clock,
    SystemClock,
    check_span,
    from_micros,
    to_micros,
)
from postroom.message import Entry
from postroom.store import IDLE_INTERVALS, Addressed, Query, StoreFeatures, Swept, inbox_route
from postroom.store.finding_work import PendingWork
from postroom.store.lane import Lane
from postroom.store.lock_holders import LockHolders
from postroom.store.outcome import Settled
from postroom.store.statement import Executor, Statement
from postroom.stores.actions import Action
from postroom.stores.passwords import Password
from postroom.stores.polling import reading, settling, steps, sweeping
from postroom.stores.polling.dialect import PollingDialect
from postroom.stores.polling.poller import Poller
from postroom.stores.polling.pool import Pool
from postroom.stores.polling.server import Mode, Server, Timeouts
from postroom.stores.polling.transaction import Transaction
from postroom.stores.rows import by_route, new_row, text_of, used_lanes
from postroom.stores.sql import admin, dialect, grants, migrations
from postroom.stores.sql.overdue import place_overdue
from postroom.stores.sql.queries import load_migrations, load_queries
from postroom.stores.sql.servers import ServerStore
from postroom.stores.sql.statements import Values

POLL_INTERVAL = timedelta(milliseconds=50)
_BATCH = 1_000
"""The most rows that an operator's action changes in one transaction."""
_COLUMN_BYTES = {"id": 255, "route": 255, "key": 1024}
_CONSUMER_BYTES = _COLUMN_BYTES["route"] - len(inbox_route(""))


class PollingStore(ServerStore):
    """The base of the MySQL and SQL Server stores.

    A subclass sets `name` and the fields below, and adds `_configure`, `schema` and `diagnose`.
    """

    features = StoreFeatures(wakes=True, durable=True, many_processes=True)
    _package: str
    """The package with the queries and migrations."""
    _longest_prefix: int
    _caller: type[steps.Caller]
    _chooses_lanes_first = False
    """Whether `first-ready` sets its own isolation level, and so runs before a read's snapshot."""

    def __init__(
        self,
        url: str,
        *,
        prefix: str = "postroom_",
        clock: Clock | None = None,
        connections: int = 4,
        timeouts: Timeouts | None = None,
        poll_interval: timedelta = POLL_INTERVAL,
        password: Password | None = None,
    ) -> None:
        """Set the database URL and table prefix; opens nothing.

        `clock` replaces the database's clock, for tests. Raises ValueError for an invalid URL or
        prefix, or if `connections` is less than 1.

        `password` overrides the URL's. It may be a function, sync or async, which is called for
        each new connection: use that for tokens that expire.
        """
        sql = load_queries(self._package, prefix, comments=False)
        if len(prefix) > self._longest_prefix:
            raise ValueError(f"a table prefix may have at most {self._longest_prefix} characters")
        timeouts = timeouts or Timeouts()
        self.prefix = prefix
        self._sql = sql
        server = self._configure(url, timeouts, password)
        if connections < 1:
            raise ValueError(f"connections={connections}: must be at least 1")
        least = timedelta(milliseconds=1)
        check_span("poll_interval", poll_interval, least=least, most=LONGEST_TIMEOUT)
        self._clock = clock
        self._migrations = load_migrations(self._package, prefix)
        self._pool = Pool(
            server,
            sql,
            size=connections,
            timeouts=timeouts,
            now=self._now,
            check=self._check,
            table_locks=self._table_lock_holders,
        )
        self._dialect = PollingDialect(self._pool, server.location)
        self._backlog: reading.FirstSeqs = {}
        self._progress = sweeping.Progress()
        self._poll_interval = poll_interval
        self._poller: Poller | None = None

    async def _table_lock_holders(self, _tx: Transaction, /) -> LockHolders:
        """Return who keeps the tables from being read, if the server tells."""
        return LockHolders(how_to_find="look for a migration that is running")

    async def is_read_only(self) -> bool:
        """Return whether the server or the database refuses writes."""
        is_read_only = await self._pool.run(None, lambda tx: tx.connection.is_read_only())
        if is_read_only:  # a session keeps the server's default from its start
            self._pool.discard_connections()
        return is_read_only

    def _configure(self, url: str, timeouts: Timeouts, password: Password | None) -> Server:
        """Set up what only this database has, and return its server; opens nothing."""
        raise NotImplementedError

    @property
    def url(self) -> str:
        """The URL of this store, as the setting `store` takes it; passwords appear as `***`."""
        location = self._dialect.location
        if self.prefix == "postroom_":
            return location
        return f"{location}{'&' if '?' in location else '?'}prefix={self.prefix}"

    # In the caller's transaction

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows; the database decides which are scheduled."""
        rows = [_fitting(new_row(message, 0)) for message in messages]
        now = self._now()
        return Statement(
            self._sql["insert"],
            rows,
            "insert",
            self._dialect.location,
            lambda executor: steps.insert(rows, self._caller(executor, self._sql, now)),
        )

    def _statement(self, name: str, rows: Sequence[Values]) -> Statement:
        query = "mark" if name.startswith("mark") else name
        if query == "mark":
            rows = [{**row, "nonce": secrets.randbits(63)} for row in rows]
        elif query == "keep":
            rows = [_fitting(row) for row in rows]
        _check_consumer(rows)
        now = self._now()

        async def run(executor: Executor) -> int:
            return await steps.each_row(query, rows, self._caller(executor, self._sql, now))

        return Statement(self._sql[query], rows, name, self._dialect.location, run)

    async def located(self) -> Statement:
        """Return the statement that affects 1 row in a transaction in this database, else 0."""
        read = partial(self._pool.run, None, lambda tx: tx.rows("identity"))
        ((database, created),) = await self._also_before_upgrade(read)
        return self._statement("here", [{"database": database, "created": created}])

    async def missing_grants(self, *, consumers: bool) -> Sequence[str]:  # noqa: ARG002
        """Return the statements for the current account, also for tables that do not exist yet."""
        prefix = self._sql["schema-table"].removesuffix("schema")
        needs = grants.used_by(self._sql, grants.tables_of(self._migrations))

        async def find(tx: Transaction) -> Sequence[str]:
            account = await tx.value("account")
            return await grants.missing(needs, f"{prefix}relay", account, partial(self._may, tx))

        return await self._pool.run(None, find, checked=False)

    async def _may(self, tx: Transaction, privilege: str, table: str) -> bool:
        return bool(await tx.value("may", privilege=privilege, name=table))

    async def server(self, *, max_age: float) -> str | None:
        """Return the identity of the server that new connections reach."""
        return await self._pool.server(max_age)

    # The connections and the tables

    async def open(self) -> None:
        """Connect; idempotent."""
        await self._pool.open()
        self._poller = self._poller or Poller(self._poll, self._poll_interval.total_seconds())

    async def close(self) -> None:
        """Wait for running work, and disconnect; idempotent."""
        poller, self._poller = self._poller, None
        try:
            if poller is not None:
                await poller.close()
        finally:
            await self._pool.close()

    # Methods for the relay

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give up these lanes; any that the relay no longer owns are left unchanged."""
        await super().give(sorted(lanes))  # the order in which a settle locks them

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
        firsts = reading.choose_without_query(lanes, self._backlog, skip)
        if firsts is None and self._chooses_lanes_first:
            choose = partial(reading.choose_lanes, lanes=lanes, backlog=self._backlog)
            if not (firsts := await self._pool.run(None, choose)):
                return []
        read = partial(
            reading.read,
            lanes=lanes,
            backlog=self._backlog,
            firsts=firsts,
            limit=limit,
            per_lane=per_lane,
            max_bytes=max_bytes,
            skip=frozenset(skip),
        )
        return await self._pool.run(Mode.READ, read)

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Record the outcomes of these entries; return the seqs that the relay still owned."""
        if not (used := used_lanes(lanes, (one.entry for one in settled))):
            return frozenset()

        async def settle(tx: Transaction, *, optimistic: bool) -> frozenset[int]:
            done = await settling.settle(tx, used, settled, keep=keep, optimistic=optimistic)
            await self._keep_hooks(tx, settled, done)
            return done

        try:
            return await self._pool.run(Mode.WRITE, partial(settle, optimistic=True))
        except settling.RowsChanged:
            return await self._pool.run(Mode.WRITE, partial(settle, optimistic=False))

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold these ready rows behind their key's head; return how many the relay still owned."""
        if not (used := used_lanes(lanes, entries)):
            return 0
        return await self._pool.run(Mode.WRITE, lambda tx: settling.hold(tx, used, entries))

    async def now(self) -> datetime:
        """Return the time of the database server."""
        return from_micros(await self._pool.run(None, lambda tx: tx.value("clock")))

    async def sweep(
        self, lanes: Sequence[Lane], *, limit: int, orphans: bool, resumed: Sequence[Lane] = ()
    ) -> Swept:
        """Make the due rows of these lanes ready; writes nothing when nothing is due."""
        if not lanes:
            return Swept()
        await place_overdue(self._dialect, resumed)
        look = partial(sweeping.look, lanes=lanes, progress=self._progress, limit=limit)
        found = await self._pool.run(None, partial(look, orphans=orphans))
        if not found.anything:
            return Swept(next_due=found.next_due)
        swept = await self._pool.run(
            Mode.WRITE, lambda tx: sweeping.sweep(tx, lanes, found, limit=limit)
        )
        after = await self._pool.run(None, partial(look, orphans=False))
        return replace(swept, next_due=after.next_due)

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the timeout, or until a poll finds new rows.

        A commit between two calls ends the second at its first poll. Several tasks may wait, as a
        relay and a consumer do.
        """
        self._pool.require_open()
        clock = self._clock or SystemClock()
        if self._poller is not None:
            self.last_wait = await self._poller.wait(lambda: clock.sleep(timeout.total_seconds()))

    async def pending_work(self, lanes: Sequence[Lane]) -> PendingWork:
        """Return the work in these lanes; a route adds a query only while rows wait for a time."""
        routes = {route: [lane.number for lane in own] for route, own in by_route(lanes).items()}

        async def look(tx: Transaction) -> PendingWork:
            ((now, has_delayed, has_held, *_),) = await tx.raw("look")
            pending = PendingWork(now)
            flags = await tx.rows("look-by-route") if has_delayed or has_held else ()
            for route, is_scheduled, is_waiting, is_held in flags:
                if is_held:
                    pending.needs_sweeps.add(route)
                if route not in routes or not (is_scheduled or is_waiting):
                    continue
                rows = await tx.raw("first-due", route=route, numbers=routes[route])
                if due_times := [time for _, *times in rows for time in times if time is not None]:
                    pending.next_due[route] = min(due_times)
            return pending

        pending = await self._pool.run(None, look)
        for route, number, _ in await self._poll():
            if number in routes.get(text_of(route), ()):
                pending.ready.add(text_of(route))
        return pending

    async def _query_once[T](self, query: dialect.Procedure[T]) -> T:
        return await self._pool.run(None, query)

    # Methods for operators

    @staticmethod
    async def _old_before(
        tx: dialect.Transaction, consumer: str, until: int, step: int
    ) -> int | None:
        """Step back through the inbox; these servers use no index for that in a recursive query."""
        before = until
        moment: int | None = None
        for _ in range(IDLE_INTERVALS + 1):
            if (moment := await tx.value("last-before", consumer=consumer, before=before)) is None:
                break
            before = moment - step
        return moment

    async def _apply(
        self, action: Action, query: Query, *, limit: int, actor: str, dry_run: bool
    ) -> int:
        """Search without locks, then change the rows in batches: some take a statement each."""
        find = partial(admin.matching, action=action, query=query, limit=limit)
        seqs = [one.seq for one in await self._dialect.read(find, admin=True)]
        if dry_run:
            return len(seqs)
        if action.name == "discard":
            seqs.reverse()  # discarding a head first would free its held rows between two batches
        return await self._apply_to(seqs, action, query, actor=actor, size=_BATCH)

    async def _poll(self) -> Collection[Any]:
        return await self._pool.run(None, lambda tx: tx.rows("poll"))

    async def _check(self, tx: Transaction) -> None:
        await migrations.check(tx, self._migrations, self.url)

    def _now(self) -> int | None:
        return None if self._clock is None else to_micros(self._clock.now())


def _fitting(row: Values) -> Values:
    """Return the row, unless a value is too long: a session may truncate it without an error."""
    for column, most in _COLUMN_BYTES.items():
        text = row[column]
        if isinstance(text, str) and len(text) * 4 > most and len(text.encode()) > most:
            raise ValueError(f"a message's {column} may have at most {most} bytes in UTF-8")
    return row


def _check_consumer(rows: Sequence[Values]) -> None:
    for consumer in {row.get("consumer") for row in rows}:
        if isinstance(consumer, str) and len(consumer.encode()) > _CONSUMER_BYTES:
            raise ValueError(
                f"a consumer's name may have at most {_CONSUMER_BYTES} bytes in UTF-8: shorten it"
            )
