"""Implement the store contract on MySQL and MariaDB.

The store's own writes use READ COMMITTED, and find each row through a unique index. A lock wait
gets half of `Timeouts.statement`. A large replay, discard or release uses one transaction and one
audit record per 1,000 rows. A poll runs a second query if it finds a new row.

Payloads are sent as hex, so they need twice their size in `max_allowed_packet`. A consumer leaves a
message that it cannot store to the broker's retries and dead letters. The columns take an id of 255
bytes and a key of 1,024, and `settled_at` is 0 until a row is sent or dead.

At REPEATABLE READ, a caller's `cancel` or `move` blocks the puts of all new UUIDs if it names the
newest id. If it names a message that is no longer scheduled, it blocks the relay's batch with that
message. If no host is writable, the store uses a read-only host, for queries.
"""

import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any, cast

from postroom.connections.failures.mysql_errors import LOCK_TIMEOUT
from postroom.connections.failures.outages import mysql_number
from postroom.diagnostics import Problem
from postroom.errors import MessageTooLarge, SchemaMismatch
from postroom.store.lock_holders import LockHolders
from postroom.store.statement import Executor, Row, Scalar, Statement
from postroom.stores.mysql.drift import PRIVILEGE_HINT, cluster_problems, find_drift
from postroom.stores.mysql.lock_holders import find_lock_holders, table_lock_holders
from postroom.stores.mysql.server import MysqlServer
from postroom.stores.passwords import Password
from postroom.stores.polling.server import Mode
from postroom.stores.polling.server import Timeouts as Timeouts  # noqa: PLC0414 - exported
from postroom.stores.polling.steps import Caller
from postroom.stores.polling.store import PollingStore
from postroom.stores.polling.transaction import Transaction
from postroom.stores.rows import text_of
from postroom.stores.sql import migrations
from postroom.stores.sql.statements import Values

_UNKNOWN_VARIABLE = 1193
_DENIED, _NO_TABLE_OR_COLUMN = 1142, (1146, 1054, 1143)
_NEEDING = {
    "select": "select unknown_column from {}",
    "insert": "insert into {} (unknown_column) values (0)",
    "update": "update {} set unknown_column = 0",
    "delete": "delete from {} where unknown_column",
}
_NO_NAMED_LOCKS = {1105, 1235}
"""The errors with which Percona XtraDB Cluster and MariaDB's Galera refuse GET_LOCK."""
_POLLS_UNTIL_IDLE = 20
"""After this many polls without a ready row, a cheaper query runs first."""
_SAFE_PACKET = 1_000_000
"""Statements up to this size are sent without a check of `max_allowed_packet`."""


def _in_hex(values: Values, now: int | None) -> Row:
    bound: dict[str, Scalar] = {"now": now}
    for name, value in values.items():
        if isinstance(value, str):
            bound[name] = value.encode().hex()
        elif value is None or isinstance(value, int):
            bound[name] = value
        else:
            bound[name] = value.hex()
    return bound


class _MysqlCaller(Caller):
    rows_per_insert = 100

    @asynccontextmanager
    async def without_snapshot(self) -> AsyncIterator[None]:
        # A rollback to a savepoint from before InnoDB's first use also discards its snapshot.
        await self.executor.change("savepoint postroom_snapshot", {})
        yield
        await self.executor.change("rollback to savepoint postroom_snapshot", {})

    async def claim(self, row: Values) -> int:
        # Without a lock, so that a repeated put neither waits nor makes others wait.
        async with self.without_snapshot():
            visible = await self.rows(self.sql["claim-is-live"], row)
        if visible and visible[0][0]:
            return 0
        is_new = await self._in_turn(row, partial(self._lock_claim, row, is_known=bool(visible)))
        return await self.change(self.sql["renew-claim"], row) if is_new is None else int(is_new)

    async def _lock_claim(self, row: Values, *, is_known: bool) -> bool | None:
        """Return True for a new claim and False for a live one; lock any other."""
        if not is_known:
            if await self.insert(self.sql["claim"], row):
                return True
            ((is_live,),) = await self.rows(self.sql["locked-claim-is-live"], row)
            if is_live:
                return False
        # An update alone would lock a gap if the claim has been pruned.
        await self.change(self.sql["lock-claim"], row)
        return None

    async def join_call(self, row: Values) -> int:
        # Look before locking: the lock on a call that was deleted would be a gap lock.
        async with self.without_snapshot():
            visible = await self._call_of("latest-call", row)
            is_scheduled = visible and await self.rows(self.sql["call-is-scheduled"], visible)
        if visible and is_scheduled and await self.rows(self.sql["join-call"], visible):
            return 1
        await self._in_turn(row, partial(self.change, self.sql["lock-debounce"], row))
        latest = await self._call_of("locked-latest-call", row)
        if latest is None or latest == visible:
            return 0
        return len(await self.rows(self.sql["join-call"], latest))

    async def _call_of(self, query: str, row: Values) -> Values | None:
        """Return the values with the id of the digest's call, if it has one."""
        calls = await self.rows(self.sql[query], row)
        return {**row, "id": bytes.fromhex(text_of(calls[0][0]))} if calls else None

    async def _in_turn[T](self, row: Values, lock: Callable[[], Awaitable[T]]) -> T:
        """Let one insert at a time wait for a claim: if that rolls back, two would deadlock.

        InnoDB does not see who waits for the turn, a named lock. So the turn passes on after about
        a second, and each put in a deadlock comes to wait for the row, where InnoDB detects it.
        """
        began = time.monotonic()
        seconds = 1
        while True:
            async with self._turn(row, seconds) as timeout:
                try:
                    return await lock()
                except Exception as error:
                    is_early = time.monotonic() - began < timeout
                    if mysql_number(error) != LOCK_TIMEOUT or not is_early:
                        raise
            # Two puts of one deadlock may be in different queues, and must get a turn at once.
            seconds = 1 + secrets.randbelow(2)

    @asynccontextmanager
    async def _turn(self, row: Values, seconds: int) -> AsyncIterator[int]:
        """Take the turn, and shorten the session's lock timeout; yield its usual value.

        Yields 0 if the timeout stays as it is. Without the named lock, after its own timeout or on
        Galera, the primary key still decides.
        """
        may_hold = True
        timeout = 0
        try:
            try:
                ((has_turn, usual, is_fatal),) = await self.rows(self.sql["take-claim-turn"], row)
                timeout = int(usual) if has_turn and not is_fatal and usual > seconds else 0
            except Exception as error:
                if mysql_number(error) not in _NO_NAMED_LOCKS:
                    raise
                may_hold = False
            if timeout:
                await self.change(self.sql["set-lock-timeout"], {"seconds": seconds})
            yield timeout
        finally:
            with suppress(Exception):  # a connection that has ended has released it
                if may_hold:
                    await self.change(self.sql["end-claim-turn"], row)
                if timeout:
                    await self.change(self.sql["set-lock-timeout"], {"seconds": timeout})

    def bind(self, values: Values) -> Row:
        return _in_hex(values, self.now)

    async def change(self, sql: str, values: Values) -> int:
        return await self._execute(self.executor.change, sql, values)

    async def insert(self, sql: str, values: Values) -> int:
        return await self._execute(self.executor.insert, sql, values)

    async def rows(self, sql: str, values: Values) -> Sequence[Sequence[Any]]:
        return await self._execute(self.executor.rows, sql, values)

    async def _execute[T](
        self, run: Callable[[str, Row], Awaitable[T]], sql: str, values: Values
    ) -> T:
        bound = await self._bind_checked(sql, values)
        try:
            return await run(sql, bound)
        except Exception as error:
            latest_rows = self.sql["latest-rows"].strip()
            if mysql_number(error) != _UNKNOWN_VARIABLE or latest_rows not in sql:
                raise
        # A version without the variable always locks the latest rows.
        return await run(sql.replace(latest_rows, ""), bound)

    async def _bind_checked(self, sql: str, values: Values) -> Row:
        """Refuse an oversized statement: the server would disconnect, as in an outage."""
        bound = self.bind(values)
        size = len(sql) + sum([len(value) for value in bound.values() if isinstance(value, str)])
        if size > _SAFE_PACKET:
            size += 20 * len(bound)  # numbers and quotes
            ((limit,),) = await self.executor.rows("select @@max_allowed_packet", {})
            if size >= int(limit):
                raise MessageTooLarge(
                    f"the message needs a statement of {size} bytes, but max_allowed_packet is "
                    f"{limit}: raise it on the server to more than twice the largest message"
                )
        return bound


class MysqlStore(PollingStore):
    """An outbox and inbox in the application's MySQL or MariaDB database.

    Any number of processes and machines may use it. Leases and due times use the database's clock.
    The server sends no notifications, so a waiting relay polls every `poll_interval`.
    """

    name = "mysql"
    _how_to_free_space = (
        "enlarge the disk or the tablespace, or run PURGE BINARY LOGS for logs that no replica "
        "needs; then prune again, and new rows reuse the space"
    )
    _waits_on_full_disk = True
    _package = "postroom.stores.mysql"
    _longest_prefix = 48
    """Names have at most 64 characters, including the generated names of constraints."""
    _caller = _MysqlCaller
    _chooses_lanes_first = True
    _last_poll: frozenset[Any] = frozenset()
    """Its rows were committed, so a result without other rows needs no second query."""
    _idle_polls = 0

    def _configure(self, url: str, timeouts: Timeouts, password: Password | None) -> MysqlServer:
        return MysqlServer(url, self._sql, prefix=self.prefix, timeouts=timeouts, password=password)

    def schema(self) -> str:
        """Return the SQL of all migrations, to be run manually."""
        begin = "start transaction"  # with sql_mode=ORACLE, BEGIN opens a block
        return migrations.script(self._migrations, self._sql["migrated"], begin=begin, now="null")

    def _own_values(self, row: Row) -> Row:
        return _in_hex(cast("Values", row), self._now())

    def early_snapshot(self, *, batched: bool) -> Statement:
        """Return a first statement that counts 1 if a snapshot may start before a handler does."""
        isolation, savepoints = self._sql["is-repeatable-read"], self._sql["engine-savepoints"]

        async def check(executor: Executor) -> int:
            if not await executor.rows(isolation, {}):
                return 0
            ((_, before),) = await executor.rows(savepoints, {})
            await executor.change("savepoint postroom_snapshot", {})
            ((_, after),) = await executor.rows(savepoints, {})
            return int(batched or after != before)

        return Statement(isolation, [{}], "early-snapshot", steps=check)

    async def _may(self, tx: Transaction, privilege: str, table: str) -> bool:
        # No catalog shows what roles and wildcards grant. The column does not exist, so the
        # statement never runs.
        try:
            await tx.script(_NEEDING[privilege].format(table))
        except Exception as error:
            if mysql_number(error) not in {_DENIED, *_NO_TABLE_OR_COLUMN}:
                raise
            return mysql_number(error) != _DENIED
        return True

    async def diagnose(self) -> Sequence[Problem]:
        """Return how the tables differ from the migrations, and which are not transactional."""
        applied = await self._applied()
        drift = await self._pool.run(Mode.READ, lambda tx: find_drift(tx, applied), slow=True)
        return [*drift, *await self.server_problems()]

    async def server_problems(self) -> Sequence[Problem]:
        """Return a problem if the server is a node of a cluster."""
        return await self._pool.run(None, cluster_problems)

    async def lock_holders(self, *, within: timedelta) -> LockHolders:
        """Return who blocks the waits that began in this time and have lasted a few seconds."""
        return await self._pool.run(None, lambda tx: find_lock_holders(tx, within))

    async def _table_lock_holders(self, tx: Transaction) -> LockHolders:
        return await table_lock_holders(tx, self.prefix)

    async def _poll(self) -> Collection[Any]:
        """Report only committed rows: after an early wakeup, the commit would go unnoticed."""

        async def poll(tx: Transaction) -> frozenset[Any]:
            if self._idle_polls >= _POLLS_UNTIL_IDLE:
                ((highest, has_ready_row),) = await tx.raw("poll-idle")
                rows = frozenset([] if highest is None else [(None, None, highest)])
                if rows <= self._last_poll and not has_ready_row:
                    return rows
            rows = frozenset(await tx.raw("poll"))  # may include uncommitted ones
            is_idle = rows <= self._last_poll and all(route is None for route, *_ in rows)
            self._idle_polls = self._idle_polls + 1 if is_idle else 0
            if rows <= self._last_poll:
                return rows
            heads = [row for row in rows if row[0] is not None]
            return frozenset(await tx.raw("poll-committed", heads=heads))

        self._last_poll = await self._pool.run(None, poll)
        return self._last_poll

    async def _check(self, tx: Transaction) -> None:
        try:
            await super()._check(tx)
        except SchemaMismatch as error:
            if await tx.value("tables"):
                raise
            raise SchemaMismatch(f"{error.reason}; {PRIVILEGE_HINT}") from None
        if table := await tx.value("without-transactions"):
            raise SchemaMismatch(
                f"the table {table} in {self.url} does not use InnoDB, so messages could be lost "
                f"or take effect twice: run `alter table {table} engine = InnoDB`"
            )
