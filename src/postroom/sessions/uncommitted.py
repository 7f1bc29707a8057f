"""Find the work that a handler leaves uncommitted in any SQLAlchemy session, and discard it."""

import asyncio
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import async_session
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin

from postroom.connections.await_check import running_task_or_thread
from postroom.connections.sqlalchemy_sessions import connections_of, joins_connection
from postroom.sessions.pending import PendingMessages

_WRITE = re.compile(
    r"(?:\s|--[^\n]*|/\*.*?\*/)*+"  # comments
    r"(?:with\b.*?[()]\s*)?"  # common table expressions
    r"(?:insert|update|delete|merge|replace|truncate|call|exec)\s",
    re.IGNORECASE | re.DOTALL,
)
_UNCOMMITTED = (
    "the handler left uncommitted changes in a session, which were discarded; Postroom commits "
    "only `context.connection` (in Flask, `db.session` outside a nested application context), so "
    "call commit() or rollback() on any other session, and on each one with transaction=False"
)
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

    def __init__(self) -> None:
        self.has_ended = False
        self.has_dropped_changes = False
        self.finished_threads: dict[object, threading.Lock] = {}
        """The threads that have finished its `run_sync` functions; each lock is held while busy."""
        self._handler = running_task_or_thread()
        self._last_users: dict[Session, object] = {}

    def __bool__(self) -> bool:
        """Return whether the run has used any."""
        return bool(self._last_users)

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Collect the sessions that the block uses."""
        token = _current.set(self)
        try:
            yield
        finally:
            self.has_ended = True
            _current.reset(token)

    def add(self, session: Session) -> None:
        """Record that the running task or thread uses the session."""
        self._last_users[session] = running_task_or_thread()
        _users.setdefault(session, set()).add(id(self))

    def end_transactions(self, *, can_await: bool) -> None:
        """End those that nothing else uses; `can_await` means that this is in `greenlet_spawn`."""
        for session, user in list(self._last_users.items()):
            users = _users[session]
            users.discard(id(self))
            if users or session in _used_outside:
                continue
            # A pool's thread may already run another message, with the same thread-local session.
            busy = self.finished_threads.get(user)
            is_done = isinstance(user, asyncio.Task) and user.done()
            if not (user == self._handler or is_done or busy):
                continue
            is_changed = has_changes(session)
            self.has_dropped_changes |= is_changed
            if async_session(session) is not None and not can_await:
                continue
            if is_changed:
                with suppress(SQLAlchemyError):
                    session.rollback()
            elif busy is None:
                end_reading(session)
            elif busy.acquire(blocking=False):
                try:
                    end_reading(session)
                finally:
                    busy.release()

    def require_committed(self) -> None:
        """Fail the attempt if changes were discarded."""
        if self.has_dropped_changes:
            raise RuntimeError(_UNCOMMITTED)


def require_unchanged(sessions: list[Session]) -> None:
    """Fail the attempt if closing these sessions will discard changes."""
    if any(map(has_changes, sessions)):
        raise RuntimeError(_UNCOMMITTED)


def note_dropped_changes() -> None:
    """Make the running handler's attempt fail when it ends."""
    if (used := _current.get()) is not None:
        used.has_dropped_changes = True


def has_changes(session: Session) -> bool:
    """Return whether ending its transaction without a commit would lose a write or a put."""
    transaction = session.get_transaction()
    if transaction is None:
        return False
    queues = [value for value in session.info.values() if isinstance(value, PendingMessages)]
    return bool(
        transaction in _written
        or session.new
        or session.deleted
        or any(map(session.is_modified, session.dirty))
        or any(queue.unwritten() for queue in queues)
    )


def end_reading(session: Session) -> None:
    """Free the connection of a transaction that has only read, without expiring its objects."""
    transaction = session.get_transaction()
    if transaction is None or session.in_nested_transaction() or joins_connection(session):
        return
    if not has_changes(session):
        with suppress(SQLAlchemyError):
            transaction.close()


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
    # In both cases, a flushed write does not need the session's commit.
    if joins_connection(session) or connection._is_autocommit_isolation():  # noqa: SLF001
        return

    def note(*, statement: str, **_: object) -> None:
        _note_use(session)
        if _WRITE.match(statement):
            _written.add(transaction)

    event.listen(connection, "after_cursor_execute", note, named=True)


event.listen(Session, "after_transaction_create", _note_use)
event.listen(Session, "before_attach", _note_use)
event.listen(Session, "after_begin", _watch_writes)
