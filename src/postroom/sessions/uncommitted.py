"""Find the work that a handler leaves uncommitted in any SQLAlchemy session, and discard it."""

import asyncio
import inspect
import logging
import re
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import closing, suppress
from contextvars import ContextVar
from functools import partial
from typing import Self
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import async_session
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin
from sqlalchemy.util import greenlet_spawn

from postroom._internal.combinations import warn_once
from postroom.chain import type_of_cause
from postroom.connections.await_check import running_task_or_thread
from postroom.connections.call_scope import note_own_connection
from postroom.connections.sqlalchemy import release_when_idle
from postroom.connections.sqlalchemy_sessions import connections_of, joins_connection
from postroom.route import type_title
from postroom.sessions.pending import PendingMessages

_LITERALS_AND_COMMENTS = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
_WRITE = re.compile(
    r"(?:^|;)\s*"
    r"(?:with\b.*?[()]\s*)?"  # common table expressions
    r"(?:insert|update|delete|merge|replace|truncate|load|call|exec|execute)\s",
    re.IGNORECASE | re.DOTALL,
)
_OTHER_WRITE = re.compile(
    r"(?:^|;)\s*(?:"
    r"(?:alter|drop|grant|revoke|refresh|notify|do)\s"
    r"|copy\s+[^\s(]+\s*(?:\([^)]*\)\s*)?from\s"
    r"|create\s+(?!(?:global\s+|local\s+)?temp|table\s+#|\s)"
    r")",
    re.IGNORECASE,
)
"""On MySQL, these commit by themselves or write nothing."""
_UNCOMMITTED = (
    "the handler left uncommitted changes in a session ({}), which were discarded. With "
    "transaction=False, call commit() or rollback() where you made them; in a transaction, write "
    "only on `context.connection`, or Flask's `db.session` outside a nested application context"
)
_SECOND_SESSION = (
    "its handler has a transaction and opens a second session, whose commits a retry repeats, and "
    "which can wait for a pool that the handlers have exhausted"
)
_SECOND_FIX = "use `context.connection`, or declare it with transaction=False"
_WRITTEN_TABLES = (
    "select relname from pg_locks join pg_class on pg_class.oid = relation "
    "where pid = pg_backend_pid() and mode = 'RowExclusiveLock' and relkind = 'r' "
    "and relpersistence <> 't' and relnamespace <> 'pg_catalog'::regnamespace"
)
_log = logging.getLogger("postroom.connections.sessions")
closed_after_run = WeakSet[Session]()
"""Scoped sessions that belong to one run."""
_current = ContextVar["UsedSessions | None"]("postroom_used_sessions", default=None)
_users = WeakKeyDictionary[Session, set[int]]()
"""The `id` of each unfinished `UsedSessions` that has the session."""
_used_outside = WeakSet[Session]()
"""Sessions that other code uses too, so that their changes may not be a handler's."""
_written = WeakSet[SessionTransaction]()
_sqlite_engines = WeakSet[Engine]()
_sqlite_readers = WeakKeyDictionary[SessionTransaction, int]()
"""Implicit transactions on those engines, with the hash of their task or thread."""


class UsedSessions:
    """The sessions that one run of a handler has used, besides the one that Postroom commits."""

    def __init__(self, transactional: Session | None = None) -> None:
        self._transactional = transactional
        self.has_ended = False
        self.dropped_changes: set[str] = set()
        self.finished_threads: dict[object, threading.Lock] = {}
        """The threads that have finished its `run_sync` functions; each lock is held while busy."""
        self._handler = running_task_or_thread()
        self._last_users: dict[Session, object] = {}

    def __enter__(self) -> Self:
        """Collect the sessions that the block uses."""
        self._token = _current.set(self)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """End their transactions, and fail the attempt if that discards changes."""
        self.has_ended = True
        _current.reset(self._token)
        if self._last_users:
            self._end_transactions(can_await=False)
        if kind is None and self.dropped_changes:
            _refuse(self.dropped_changes)

    async def __aenter__(self) -> Self:
        """The async form, which also ends the transactions of async sessions."""
        return self.__enter__()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """See `__exit__`."""
        self.has_ended = True
        _current.reset(self._token)
        if self._last_users:
            await greenlet_spawn(self._end_transactions, can_await=True)
        if kind is None and self.dropped_changes:
            _refuse(self.dropped_changes)

    def add(self, session: Session) -> None:
        """Record that the running task or thread uses the session."""
        own = self._transactional
        if own is not None and own is not session and own.bind and own.bind is session.bind:
            warn_once(type_title(type_of_cause() or "a batch"), _SECOND_SESSION, _SECOND_FIX)
        self._last_users[session] = current_worker(self._handler)
        _users.setdefault(session, set()).add(id(self))

    def _end_transactions(self, *, can_await: bool) -> None:
        """End those that nothing else uses; `can_await` means that this is in `greenlet_spawn`."""
        readers = self._end_unshared(can_await=can_await)
        # This frees the sessions that no later run can reuse, whose objects must stay readable.
        self._last_users.clear()
        for session, busy in readers.items():
            if busy is None:
                _expire_for_reuse(session)
            elif busy.acquire(blocking=False):
                try:
                    _expire_for_reuse(session)
                finally:
                    busy.release()

    def _end_unshared(self, *, can_await: bool) -> "Mapping[Session, threading.Lock | None]":
        """Return the sessions without changes, weakly, each with the lock of its thread."""
        readers: WeakKeyDictionary[Session, threading.Lock | None] = WeakKeyDictionary()
        for session, user in list(self._last_users.items()):
            users = _users[session]
            users.discard(id(self))
            if users or session in _used_outside:
                continue
            busy = self.finished_threads.get(user)
            if not (user == self._handler or has_finished(user) or busy):
                continue
            changes = changes_in(session)
            self.dropped_changes |= changes
            if async_session(session) is not None and not can_await:
                continue
            # A pool's thread may already run other work, with the same thread-local session.
            if changes:
                with suppress(SQLAlchemyError):
                    session.rollback()
            elif busy is None and not isinstance(user, Future):
                end_reading(session, self)
                readers[session] = None
            elif busy is not None and busy.acquire(blocking=False):
                try:
                    end_reading(session, self)
                    readers[session] = busy
                finally:
                    busy.release()
        return readers


def _expire_for_reuse(session: Session) -> None:
    """Expire its objects as a commit would, or the next run's queries would return old values."""
    if session.expire_on_commit and not (session.in_transaction() or session in closed_after_run):
        session.expire_all()


def current_worker(handler: object) -> object:
    """Return the caller's task, the future of its job in a thread pool, or else its thread.

    In the handler's own task or thread, return `handler`.
    """
    worker = running_task_or_thread()
    if worker == handler or isinstance(worker, asyncio.Task):
        return worker
    # A pool's thread outlives its job, as with `asyncio.to_thread`, and no API names the job.
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__") == "concurrent.futures.thread":
            future = getattr(frame.f_locals.get("self"), "future", None)
            if isinstance(future, Future):
                return future
        frame = frame.f_back
    return threading.current_thread()


def has_finished(worker: object) -> bool:
    """Return whether a result of `current_worker` has ended."""
    if isinstance(worker, threading.Thread):
        return not worker.is_alive()
    return isinstance(worker, asyncio.Task | Future) and worker.done()


def require_unchanged(sessions: list[Session]) -> None:
    """Fail the attempt if closing these sessions will discard changes."""
    _refuse({change for session in sessions for change in changes_in(session)})


def _refuse(changes: set[str]) -> None:
    if changes:
        raise RuntimeError(_UNCOMMITTED.format(", ".join(sorted(changes))))


def note_dropped(changes: set[str]) -> None:
    """Make the running handler's attempt fail when it ends, if there are any."""
    if (used := _current.get()) is not None:
        used.dropped_changes |= changes


def changes_in(session: Session) -> set[str]:
    """Name what ending its transaction without a commit would lose."""
    transaction = session.get_transaction()
    if transaction is None:
        return set()
    changed = [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]
    changes = {type(instance).__name__ for instance in changed}
    if transaction in _written and not all(map(_has_autocommitted, connections_of(session))):
        changes.add("executed writes")
    queues = [value for value in session.info.values() if isinstance(value, PendingMessages)]
    if any(queue.unwritten() for queue in queues):
        changes.add("puts")
    return changes


def _has_autocommitted(connection: Connection) -> bool:
    """By default, sqlite3 begins no transaction for a savepoint or for `WITH ... INSERT`."""
    if connection.dialect.name != "sqlite" or connection.closed or not connection.in_transaction():
        return False
    if connection.invalidated:
        return False
    return not getattr(connection.connection.driver_connection, "in_transaction", True)


def end_reading(session: Session, used: UsedSessions | None = None) -> None:
    """Free the connection of a transaction that has only read, without expiring its objects.

    If only the server knows of a write, such as a COPY, the attempt of `used` fails.
    """
    used = used or _current.get()
    transaction = session.get_transaction()
    if transaction is None or session.in_nested_transaction() or joins_connection(session):
        return
    if not changes_in(session):
        for connection in connections_of(session):
            if tables := _written_tables(connection):
                if used is not None:
                    used.dropped_changes.update(f"writes to {table}" for table in tables)
                _log.warning(
                    "a handler's uncommitted writes to %s were discarded; call commit() after "
                    "writing with COPY, the driver's cursor or a function in a SELECT",
                    ", ".join(tables),
                )
        with suppress(SQLAlchemyError):
            transaction.close()


def _written_tables(connection: Connection) -> list[str]:
    """Ask PostgreSQL, on the driver's cursor, so that it does not count as a use of the session."""
    if connection.dialect.name != "postgresql":
        return []
    # The transaction may have failed, or the connection may be lost.
    with suppress(Exception), closing(connection.connection.cursor()) as cursor:
        cursor.execute("select txid_current_if_assigned()")
        if cursor.fetchall()[0][0] is not None:  # a row lock assigns an id too
            cursor.execute(_WRITTEN_TABLES)
            return sorted(row[0] for row in cursor.fetchall())
    return []


def watch_sqlite_readers(engine: Engine) -> None:
    """Let `sqlite_readers` find the sessions of this engine."""
    if engine.dialect.name == "sqlite":
        _sqlite_engines.add(engine)


def sqlite_readers() -> list[Session]:
    """Return the caller's sessions whose BEGIN IMMEDIATE would block a second transaction."""
    if not _sqlite_readers:
        return []
    caller = hash(running_task_or_thread())
    transactions = [reference() for reference in _sqlite_readers.keyrefs()]
    return [
        transaction.session
        for transaction in transactions
        if transaction is not None
        and _sqlite_readers.get(transaction) == caller
        and transaction.is_active
        and len(connections_of(transaction.session)) == 1
    ]


def _note_use(session: Session, _subject: object = None) -> None:
    used = _current.get()
    if used is None or used.has_ended:
        _used_outside.add(session)
    else:
        used.add(session)


def _watch_writes(
    session: Session, transaction: SessionTransaction, connection: Connection
) -> None:
    if transaction.parent is not None:
        return
    is_implicit = transaction.origin is SessionTransactionOrigin.AUTOBEGIN
    if is_implicit and connection.engine in _sqlite_engines and connection.dispatch.begin:
        _sqlite_readers[transaction] = hash(running_task_or_thread())
    elif _current.get() is None or session in _used_outside:
        return
    release_when_idle(connection.engine)
    note_own_connection(connection)
    # In both cases, a flushed write does not need the session's commit.
    if joins_connection(session) or connection._is_autocommit_isolation():  # noqa: SLF001
        return

    # Weak, because a joined transaction's connection is kept for as long as the transaction is.
    event.listen(
        connection, "after_cursor_execute", partial(_note_statement, ref(transaction)), named=True
    )


def _note_statement(
    reference: ref[SessionTransaction], *, conn: Connection, statement: str, **_: object
) -> None:
    transaction = reference()
    if transaction is not None:
        _note_use(transaction.session)
        if transaction not in _written and _is_write(statement, conn.dialect.name):
            _written.add(transaction)


def _is_write(sql: str, dialect: str) -> bool:
    """Return whether the SQL needs a commit, as far as the first words of its statements tell."""
    code = _LITERALS_AND_COMMENTS.sub(" ", sql)
    if _WRITE.search(code):
        return True
    return dialect not in ("mysql", "mariadb") and _OTHER_WRITE.search(code) is not None


event.listen(Session, "after_transaction_create", _note_use)
event.listen(Session, "before_attach", _note_use)
event.listen(Session, "after_begin", _watch_writes)
