"""The consumer's own writes and outage probes, in transactions from the user's `begin`."""

import asyncio
import math
import os
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from datetime import UTC, datetime, timedelta

from postroom import events
from postroom._internal.printable import printable
from postroom.connections import persistently_async
from postroom.connections.failures.logins import explain_timeout
from postroom.connections.failures.outages import (
    caused_by_data,
    caused_by_server,
    failed_statement,
    outage,
    wrong_server,
)
from postroom.connections.handlers.interrupts import note_pool
from postroom.consumer.concurrency import with_lanes
from postroom.consumer.failures import (
    inbox_error,
    pause_reason,
    reason_of,
    reason_without_sql,
    warning,
)
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.pause import ConsumerPause
from postroom.consumer.transactions.checks import (
    ReadFromReplicaError,
    may_begin_during_commit,
    on_primary,
    stale_reads,
)
from postroom.consumer.transactions.commit_check import (
    NO_BACKLOG,
    NOT_VISIBLE,
    OTHER_DATABASE,
    Backlog,
    CommitCheck,
    HandledMessages,
)
from postroom.consumer.transactions.executor import (
    Executor,
    Transaction,
    Work,
    statement_work,
)
from postroom.consumer.transactions.locks import LockWaits
from postroom.consumer.transactions.server_fence import ServerFence
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.events.observers import Observers
from postroom.inbox import Inbox
from postroom.message import Message
from postroom.store import Addressed, Kept, Store, inbox_route
from postroom.store.failover import OtherServerError
from postroom.store.lane import Lane
from postroom.store.reserved_ids import probe_id
from postroom.store.statement import Statement
from postroom.tracing import NO_SPAN, ProcessSpan

_MAX_DISCARDS, _DISCARD_SECONDS = 32, 0.5
"""How many connections to an old primary one probe discards, and for how long."""
_CALL_CONNECTIONS = 4
_FIRST_PROBE_TIMEOUT = 3.0
"""The first probe also opens the pool and checks `begin`, however short the lease is."""
_IDENTITY_FIX = "stop the consumer during a failover; see docs/guides/failover.md"
_TIMED_OUT = (
    "timed out waiting for the database of `begin`; check its URL, that it is running, and that "
    "the pool has a free connection"
)


def _probe_message() -> Message:
    return Message(type="postroom.probe", payload=b"{}")


_PROBES: Mapping[str, Callable[[Store, str], Statement]] = {
    "mark": lambda store, name: store.mark(name, probe_id()),
    "mark-behind": lambda store, name: store.mark(name, probe_id(), key=probe_id()),
    "keep": lambda store, name: store.keep([Kept(name, _probe_message())]),
    "insert": lambda store, name: store.insert([Addressed(inbox_route(name), _probe_message())]),
    "cancel": lambda store, _: store.cancel([_probe_message().id]),
    "move": lambda store, _: store.move([_probe_message().id], datetime.now(UTC)),
    # `move` needs the same grants.
    "overdue": lambda store, _: store.move([_probe_message().id], datetime.now(UTC)),
    "start": lambda store, name: store.start(name, probe_id(), 0, most=1),
    "advance": lambda store, name: store.advance(name, probe_id(), 1),
    "advance-by-one": lambda store, name: store.advance(name, probe_id(), 1, gapless_from=1),
    "passed": lambda store, name: store.passed(name, probe_id(), 1),
    "has-epoch": lambda store, name: store.owned(Lane(inbox_route(name), 0, 0)),
    "still-handed-over": lambda store, name: store.has_row(inbox_route(name), probe_id()),
    "unblocked": lambda store, name: store.unblocked(name, probe_id()),
    "hurry": lambda store, name: store.hurry(name, probe_id(), up_to=1),
    "has-row": lambda store, name: store.has_row(inbox_route(name), probe_id()),
    "claim": lambda store, _: store.claim(os.urandom(32), timedelta(seconds=1)),
}
"""By name: each statement with values that belong to no message."""
CLAIM_STATEMENTS = frozenset({"claim", "join-call", "lock-debounce", "assign-call"})
"""Those of a unique put that wait for other transactions."""
_REPEAT_SECONDS = 60.0
"""How long probes repeat a failed statement; a user's constraint may reject every probe's row."""
_GUARD_CHECKS = {"release", "is-marked"}
"""The statements of `CommitGuard.require`."""


class _MixedDuplicatesError(Exception):
    """Rolls back messages of several types, of which only some were new."""


class ConsumerDatabase:
    """The database that a consumer's `begin` opens."""

    def __init__(
        self,
        options: ConsumerOptions,
        observers: Observers | None = None,
        *,
        stepping: bool = False,
        worker: str = "",
    ) -> None:
        self._options = options
        self._observers = observers or Observers(options.observers)
        self._stepping = stepping
        self.executor = Executor(options)
        self.inbox = Inbox(options.store, options.name)
        self.locks = LockWaits(options, self._observers)
        self.pause = ConsumerPause(options, self._observers)
        self.fence = ServerFence(options, self._observers, self.pause, worker)
        self.own_connection: AbstractAsyncContextManager[None] = (
            asyncio.Semaphore(_CALL_CONNECTIONS) if options.handlers.has_calls else nullcontext()
        )
        """Hundreds of handlers without a transaction must not need as many connections."""
        self.is_begin_verified = options._is_begin_verified  # noqa: SLF001
        """Whether `begin` is known to commit. Before that, most errors mean a wrong setup."""
        self.stopping = False
        """Once true, no further handlers are called; it may be set at any time."""
        self._commits = CommitCheck(options, self.executor)
        self._first_probe = asyncio.Lock()
        self._probe_id = probe_id()
        self._failed: dict[str, float] = {}
        """The statements that have failed since the last successful probe, and when."""

    def run[T](
        self,
        work: Work[T],
        cause: Message | None = None,
        span: ProcessSpan = NO_SPAN,
        handled: HandledMessages = tuple,
        backlog: Backlog = NO_BACKLOG,
    ) -> Awaitable[T]:
        """Run `work` in a new transaction, and raise unless it commits."""
        if self.fence.has_replica_reads:
            work = on_primary(self._options, work)
        if self.executor.must_confirm:
            return self._commits.run_confirmed(work, cause, span, handled, backlog)
        return self.executor.run(work, cause, span)

    def require_running(self) -> None:
        """Abort before any write if the consumer began to stop while waiting for a connection."""
        if self.stopping:
            raise StoreUnavailable("the consumer is stopping")

    def note_failure(self, error: BaseException) -> bool:
        """Return whether one of Postroom's statements raised the error; probes may repeat it."""
        name = failed_statement(error)
        if name is None:
            return False
        if name in CLAIM_STATEMENTS and not caused_by_server(error):
            return False  # only unique puts need its grants, so it fails only that handler
        self._failed[name] = time.monotonic()
        return True

    async def write(self, statement: Statement) -> int:
        """Run a statement in its own transaction; return the number of affected rows."""
        return await self._write(statement_work(statement))

    async def write_each(self, statements: Iterable[Statement]) -> int:
        """Run statements in one transaction, stopping at the first that affects no row.

        Returns the number of statements that affected a row.
        """

        async def work(transaction: Transaction) -> int:
            done = 0
            for statement in statements:
                if not await transaction.joined.run(statement):
                    break
                done += 1
            return done

        return await self._write(work)

    async def _write[T](self, work: Work[T]) -> T:
        async def fenced(transaction: Transaction) -> T:
            result = await self.locks.track(work(transaction))
            await self.fence.require(transaction.joined)
            return result

        try:
            async with self.own_connection:
                return await self.run(fenced)
        except Exception as error:
            self.note_failure(error)
            raise

    async def store_messages(self, rows: Sequence[Kept]) -> int:
        """Store messages in the inbox; return how many were new.

        An error other than an outage is caused by the messages: the database rejected their values
        twice, and accepted those of a probe in between.
        """
        count = await self._try_twice(lambda: self.write(self._keep(rows)))
        self.fence.note_committed(row.message for row in rows)
        return count

    def _keep(self, rows: Sequence[Kept]) -> Statement:
        return self._options.store.keep(with_lanes(self._options, rows))

    async def store_deliveries(self, rows: Sequence[Kept], *, after: Sequence[Kept] = ()) -> None:
        """Store messages like `store_messages`, and emit `Skipped` for each that is not new.

        The rows of `after` are stored first, in the same transaction, and are never reported.
        """
        duplicates = await self._try_twice(lambda: self._store_deliveries(rows, after))
        self.fence.note_committed(row.message for row in rows)
        for kind in duplicates:
            message_id = rows[0].message.id if len(rows) == 1 else None
            event = events.Skipped(
                consumer=self._options.name, reason="duplicate", type=kind, message_id=message_id
            )
            self._observers.emit(event)

    async def _store_deliveries(self, rows: Sequence[Kept], after: Sequence[Kept]) -> list[str]:
        """Return the type of each duplicate.

        A statement returns only a count. If that leaves the types open, a transaction that is
        rolled back stores them type by type; committing that would change their order.
        """
        keep = self._keep
        types: list[str] | None = None

        async def store(transaction: Transaction) -> list[str]:
            if after:
                await transaction.joined.run(keep(after))
            missing = len(rows) - await transaction.joined.run(keep(rows))
            if types is not None or not missing:
                return types or []
            kinds = [row.message.type for row in rows]
            if missing < len(rows) and len(set(kinds)) > 1:
                raise _MixedDuplicatesError
            return kinds[:missing]

        async def find_types(transaction: Transaction) -> list[str]:
            by_type: defaultdict[str, list[Kept]] = defaultdict(list)
            for row in rows:
                by_type[row.message.type].append(row)
            if after:
                await transaction.joined.run(keep(after))
            kinds = []
            for kind, group in by_type.items():
                kinds += [kind] * (len(group) - await transaction.joined.run(keep(group)))
            return kinds

        with suppress(_MixedDuplicatesError):
            return await self._write(store)
        async with self.own_connection:
            types = await self.executor.dry_run(lambda each: self.locks.track(find_types(each)))
        return await self._write(store)

    async def _try_twice[T](self, store: Callable[[], Awaitable[T]]) -> T:
        try:
            return await self._try_store(store)
        except Exception as error:
            self._failed["keep"] = time.monotonic()
            await self.raise_if_outage(error)
        return await self._try_store(store)

    async def _try_store[T](self, store: Callable[[], Awaitable[T]]) -> T:
        try:
            return await store()
        except Exception as error:
            if outage(error) is None and not caused_by_data(error):
                raise StoreUnavailable(
                    f"cannot store a message: {reason_without_sql(error)}"
                ) from error
            raise

    async def raise_if_outage(self, error: Exception) -> None:
        """Raise if a write's error means an outage or a timeout, or if a probe fails after it."""
        if outage(error) is not None:
            raise error
        reason = reason_without_sql(error) if caused_by_server(error) else await self.probe()
        if reason is not None:
            raise StoreUnavailable(reason) from error

    async def verify_begin(self) -> str | None:
        """Check once that `begin` commits; return why the check cannot run now, or None.

        Raises SettingsError if `begin` is wrong.
        """
        try:
            return None if self.is_begin_verified else await self.probe()
        except Exception as error:
            return pause_reason(error)

    async def probe(self) -> str | None:
        """Return why the database cannot be used now, or None if it can.

        Until the database has worked once, a wrong schema or `begin` raises an error instead.
        """
        try:
            async with nullcontext() if self.is_begin_verified else self._first_probe:
                await self._probe_pool()
                if not self.is_begin_verified:
                    await self._require_commits()
                    await self._record_retention()
                    await self._enable_fence()
                    if await may_begin_during_commit(self._options, self.executor):
                        self.executor.turn = asyncio.Lock()
                    self.is_begin_verified = True
        except SettingsError:
            raise
        except Exception as error:
            reason = outage(error)
            if reason is not None:
                return printable(reason)
            if isinstance(error, TimeoutError):
                return explain_timeout(_TIMED_OUT)
            if caused_by_server(error):
                return f"cannot write to Postroom's tables: {reason_without_sql(error)}"
            if self.is_begin_verified:
                return inbox_error(self._options.name, error).reason
            if reason := await self._store_outage():
                return reason
            raise inbox_error(self._options.name, error) from error
        return None

    async def _store_outage(self) -> str | None:
        """Ask the store too: a client may raise any error if its login is cut short."""
        try:
            await self._options.store.now()
        except StoreError as error:  # it may be closed
            return error.reason if isinstance(error, StoreUnavailable) else None
        return None

    async def with_timeout(self, check: Awaitable[str | None]) -> str | None:
        """Return the result of `check`, or a reason if the database does not respond in time."""
        least = 0 if self.is_begin_verified else _FIRST_PROBE_TIMEOUT
        try:
            async with asyncio.timeout(max(self._options.lease.total_seconds() / 4, least)):
                return await check
        except TimeoutError:
            return explain_timeout(_TIMED_OUT)

    async def _require_commits(self) -> None:
        name = self._options.name
        server = None if self._stepping else await self.fence.store_server(max_age=math.inf)
        problem = await self._commits.problem(wait_for_store=not self._stepping)
        if problem is None:
            stale = await stale_reads(self._options, self.executor)
            if stale:
                self._observers.emit(warning(name, stale.problem, stale.fix))
            return
        if server is not None and server != await self.fence.store_server(max_age=0):
            raise StoreUnavailable("the database failed over during the check of `begin`")
        # Tests call `step` inside a transaction that they roll back.
        in_test = self._stepping and problem in (NOT_VISIBLE, OTHER_DATABASE)
        if not in_test:
            raise SettingsError(f"consumer {name} cannot start: {problem.problem}; {problem.fix}")
        self._observers.emit(warning(name, problem.problem, problem.fix))

    async def _record_retention(self) -> None:
        """Record it where every prune finds it; raise on an outage, and warn about other errors."""
        options = self._options
        if options.retention is None:
            return
        statement = options.store.retain(options.name, options.retention)
        try:
            await persistently_async(lambda: self.write(statement), options.clock)
        except Exception as error:
            if outage(error) is not None or caused_by_server(error):
                raise
            problem = "its retention is not recorded, so a shorter one may apply: "
            fix = "grant select, insert and update on postroom_retention to the role of `begin`"
            self._observers.emit(warning(options.name, problem + reason_of(error), fix))

    async def _enable_fence(self) -> None:
        """Enforce the fence, unless this setup cannot compare the servers."""
        if self._stepping:
            return
        options = self._options
        is_required = options.on_failover == "pause"
        # In this mode the store may be closed, unreadable or another database.
        is_store_optional = options.mode == "broker" and not is_required
        try:
            await self.fence.check()
            if self.fence.server is not None:
                with suppress(ReadFromReplicaError):  # from now on, `run` writes first
                    await self.executor.dry_run(lambda tx: self.fence.require_server(tx.joined))
        except Exception as error:
            is_transient = outage(error) is not None or isinstance(error, TimeoutError)
            if is_store_optional and (isinstance(error, OtherServerError) or not is_transient):
                return
            if is_required or is_transient or isinstance(error, StoreError):
                raise
            problem = f"its `begin` cannot identify the server: {reason_without_sql(error)}"
            self._observers.emit(warning(options.name, problem, _IDENTITY_FIX))
            return
        if is_required and self.fence.server is None:
            problem = "on_failover='pause' has no effect: its database does not identify its server"
            self._observers.emit(warning(options.name, problem, _IDENTITY_FIX))
        self.fence.is_enforced = True

    async def _probe_pool(self) -> None:
        began = time.monotonic()
        failed = {name for name, at in self._failed.items() if began - at < _REPEAT_SECONDS}
        # After a failover the whole pool may be on the old primary; each try discards a connection.
        deadline = began + _DISCARD_SECONDS
        for remaining in reversed(range(_MAX_DISCARDS)):
            try:
                if self.fence.is_enforced:
                    await self.fence.check()
                await self.executor.dry_run(lambda tx: self._probe_statements(tx, failed))
                break
            except Exception as error:
                if not (wrong_server(error) and remaining and time.monotonic() < deadline):
                    raise
        if "commit" in failed:
            store = self._options.store
            name = self._options.name
            await self.write(store.start(name, self._probe_id, 0, most=2**31 - 1))
        self._failed = {name: at for name, at in self._failed.items() if at > began}

    async def _probe_statements(self, transaction: Transaction, failed: set[str]) -> None:
        """Do the writes that every message needs, and those that have failed."""
        options = self._options
        guard = await self.inbox.mark(transaction.joined, probe_id())
        note_pool(transaction.joined.connection)
        if self.fence.is_enforced:
            await self.fence.require_server(transaction.joined)
        needed = {"keep": options.mode == "store-first", "has-epoch": options.handlers.has_calls}
        for name, statement in _PROBES.items():
            if name in failed or needed.get(name):
                await transaction.joined.run(statement(options.store, options.name))
        if guard is not None and failed & _GUARD_CHECKS:
            await guard.require()
