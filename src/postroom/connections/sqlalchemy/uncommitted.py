"""Find the work that a handler leaves uncommitted in any SQLAlchemy session, and discard it."""

import asyncio
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Self
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import async_session
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin
from sqlalchemy.util import greenlet_spawn

from postroom._internal.logs import warn_once
from postroom.connections.await_check import running_task_or_thread
from postroom.connections.handlers.call_scope import note_own_connection
from postroom.connections.sqlalchemy.client import release_when_idle
from postroom.connections.sqlalchemy.pending import PendingMessages
from postroom.connections.sqlalchemy.sessions import (
    connections_of,
    joins_connection,
    outer_transactions,
)
from postroom.message.chain import type_of_cause
from postroom.policies.route import type_title
from postroom.process.handler_work import WorkingThread, current_helper

if TYPE_CHECKING:
    from postroom.connections.sqlalchemy.writes import Writes

_UNCOMMITTED = (
    "the handler left uncommitted changes in a session ({}), which were discarded. With "
    "transaction=False, call commit() or rollback() where you made them; in a transaction, write "
    "only on `context.connection`, or Flask's `db.session` outside a nested application context"
)
_UNKNOWN = (
    "its handler left a transaction open, which was rolled back, and the database does not show "
    "whether it had written anything"
)
_UNKNOWN_FIX = "end it with commit() or rollback()"
_IN_THREAD = (
    "its handler ended while a session in another thread had uncommitted changes, which are lost "
    "unless that thread commits them"
)
_IN_THREAD_FIX = "commit in that thread, or use asyncio.to_thread or context.run_sync"
closed_after_run = WeakSet[Session]()
"""Scoped sessions that belong to one run."""
_current = ContextVar["UsedSessions | None"]("postroom_used_sessions", default=None)
_users = WeakKeyDictionary[Session, set[int]]()
"""The `id` of each unfinished `UsedSessions` that has the session."""
_used_outside = WeakSet[Session]()
"""Sessions that other code uses too, so that their changes may not be a handler's."""
_writes = WeakKeyDictionary[Connection, "Writes"]()
given_engines = WeakSet[Engine]()
"""The engines that applications were created with."""
_sqlite_readers = WeakKeyDictionary[SessionTransaction, int]()
"""Implicit transactions on those with SQLite, with the hash of their task or thread."""


class _Thread(threading.local):
    busy: threading.Lock | None = None


_thread = _Thread()


def thread_lock() -> threading.Lock:
    """Return the lock that a handler thread holds while it may use its thread-local sessions."""
    if _thread.busy is None:
        _thread.busy = threading.Lock()
    return _thread.busy


class _Use(NamedTuple):
    """Who has used a session last."""

    worker: object
    """A result of `current_worker`."""
    lock: threading.Lock | None
    """That of `thread_lock`, if the thread has one."""
    message_type: str | None


class UsedSessions:
    """The sessions that one run of a handler has used, besides the one that Postroom commits."""

    def __init__(self, transactional: Session | None = None) -> None:
        self._transactional = transactional
        self.has_ended = False
        self.dropped_changes: set[str] = set()
        self._handler = running_task_or_thread()
        self._last_users: dict[Session, _Use] = {}

    def __enter__(self) -> Self:
        """Collect the sessions that the block uses."""
        self._token = _current.set(self)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """End their transactions, and fail the attempt if that discards changes."""
        self._end()
        if self._last_users:
            self._end_transactions(can_await=False)
        if kind is None and self.dropped_changes:
            _refuse(self.dropped_changes)

    async def __aenter__(self) -> Self:
        """The async form, which also ends the transactions of async sessions."""
        from postroom.connections.handlers import tracked_threads

        tracked_threads.track_running_loop()  # in a test or a webhook view, no worker has
        return self.__enter__()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """See `__exit__`."""
        self._end()
        if self._last_users:
            await greenlet_spawn(self._end_transactions, can_await=True)
        if kind is None and self.dropped_changes:
            _refuse(self.dropped_changes)

    def _end(self) -> None:
        self.has_ended = True
        _current.reset(self._token)

    def add(self, session: Session) -> None:
        """Record that the running task or thread uses the session."""
        if session is self._transactional and session in _used_outside:
            return  # its transaction began before this block, and Postroom ends it
        worker = current_worker(self._handler)
        self._last_users[session] = _Use(worker, _thread.busy, type_of_cause())
        _users.setdefault(session, set()).add(id(self))

    def _end_transactions(self, *, can_await: bool) -> None:
        """End those that nothing else uses; `can_await` means that this is in `greenlet_spawn`."""
        readers = self._end_unshared(can_await=can_await)
        # This frees the sessions that no later run can reuse, whose objects must stay readable.
        self._last_users.clear()
        for session, expire in readers.items():
            expire(session)

    def _end_unshared(self, *, can_await: bool) -> Mapping[Session, Callable[[Session], None]]:
        """Return the sessions to expire, weakly, each with the function that does it."""
        readers = WeakKeyDictionary[Session, Callable[[Session], None]]()
        for session, (user, lock, message_type) in list(self._last_users.items()):
            users = _users[session]
            users.discard(id(self))
            if users or session in _used_outside:
                continue
            if not (user == self._handler or has_finished(user)):
                _warn_if_left_in_thread(session, user, message_type)
                continue
            changes = changes_in(session, is_final=True)
            if users or session in _used_outside:  # a pool's thread has used it meanwhile
                continue
            self.dropped_changes |= changes or set()
            if async_session(session) is not None and not can_await:
                continue
            busy = None if user == self._handler else lock
            # Only Postroom's own threads show whether they already run other work.
            is_in_executor = isinstance(user, WorkingThread) and lock is None
            if not is_in_executor and _uses_given_engine(session):
                readers[session] = partial(_unless_busy, busy, expire_for_reuse)
            if changes:
                with suppress(SQLAlchemyError):
                    session.rollback()
            elif changes is None or _has_tried_to_write(session):
                _close_transaction(session)
            elif not is_in_executor:
                _unless_busy(busy, end_reading, session)
        return readers


def _unless_busy(
    busy: threading.Lock | None, change: Callable[[Session], None], session: Session
) -> None:
    """A pool's thread may already run other work, with the same thread-local session."""
    if busy is None:
        change(session)
    elif busy.acquire(blocking=False):
        try:
            change(session)
        finally:
            busy.release()


def _is_given(engine: Engine) -> bool:
    """`execution_options` returns another engine with the same pool."""
    return any(engine.pool is given.pool for given in list(given_engines))


def _uses_given_engine(session: Session) -> bool:
    return any(_is_given(connection.engine) for connection in connections_of(session))


def expire_for_reuse(session: Session) -> None:
    """Expire its objects as a commit would, or the next run's queries would return old values."""
    if session.expire_on_commit and not (session.in_transaction() or session in closed_after_run):
        session.expire_all()


def _warn_if_left_in_thread(session: Session, user: object, message_type: str | None) -> None:
    """Only warn: a pool's thread outlives the handler, and may still commit."""
    if not isinstance(user, threading.Thread):
        return
    # The thread may be using the session, so this sends no query, and may see it change.
    with suppress(Exception):
        if _has_tried_to_write(session) or pending_changes(session):
            warn_once(type_title(message_type or "a batch"), _IN_THREAD, _IN_THREAD_FIX)


def current_worker(handler: object) -> object:
    """Return the caller's task, its function's block in a pool's thread, or else its thread.

    In the handler's own task or thread, return `handler`.
    """
    worker = running_task_or_thread()
    if worker == handler or isinstance(worker, asyncio.Task):
        return worker
    return current_helper() or threading.current_thread()


def has_finished(worker: object) -> bool:
    """Return whether a result of `current_worker` has ended."""
    if isinstance(worker, threading.Thread):
        return not worker.is_alive()
    return isinstance(worker, asyncio.Task | WorkingThread) and worker.done()


def require_unchanged(sessions: list[Session]) -> None:
    """Fail the attempt if closing these sessions will discard changes."""
    shared = [session for session in sessions if session in _used_outside]
    # `UsedSessions` checks the others.
    _refuse({change for session in shared for change in changes_in(session, is_final=True) or ()})


def _refuse(changes: set[str]) -> None:
    if changes:
        raise RuntimeError(_UNCOMMITTED.format(", ".join(sorted(changes))))


def note_dropped(changes: set[str]) -> None:
    """Make the running handler's attempt fail when it ends, if there are any."""
    if (used := _current.get()) is not None:
        used.dropped_changes |= changes


def changes_in(session: Session, *, is_final: bool = False) -> set[str] | None:
    """Name what ending its transaction without a commit would lose; None if that is unknown.

    `is_final` means that the transaction is about to end, so an unknown result is logged.
    """
    if changes := pending_changes(session):
        return changes
    answers = [writes.find(connection) for connection, writes in _writes_of(session).items()]
    changes = changes.union(*filter(None, answers))
    if changes or None not in answers:
        return changes
    if is_final:
        for writes in _writes_of(session).values():
            _warn_of_unknown(writes)
    return None


def changes_at_close(session: Session) -> set[str]:
    """Return a set that has the session's discarded changes once the caller has closed it.

    An async connection cannot be asked before that.
    """
    changes = pending_changes(session)

    def add_writes(connection: Connection) -> None:
        written = _writes[connection].find(connection)
        if written is None:
            _warn_of_unknown(_writes[connection])
        changes.update(written or ())

    for writes in _writes_of(session).values():
        writes.before_rollback = add_writes
    return changes


def _warn_of_unknown(writes: Writes) -> None:
    warn_once(type_title(writes.message_type or "a batch"), _UNKNOWN, _UNKNOWN_FIX)


def pending_changes(session: Session) -> set[str]:
    """Name the changes that it has not yet sent to the database."""
    if not session.in_transaction():
        return set()
    changed = [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]
    changes = {type(instance).__name__ for instance in changed}
    queues = [value for value in session.info.values() if isinstance(value, PendingMessages)]
    if any(queue.unwritten() for queue in queues):
        changes.add("puts")
    return changes


def _writes_of(session: Session) -> dict[Connection, Writes]:
    connections = connections_of(session)
    return {connection: _writes[connection] for connection in connections if connection in _writes}


def _has_tried_to_write(session: Session) -> bool:
    return any(writes.has_tried for writes in _writes_of(session).values())


def end_reading(session: Session) -> None:
    """Free the connection of a transaction that has only read, without expiring its objects."""
    if session.in_nested_transaction() or joins_connection(session):
        return
    if not _has_tried_to_write(session) and changes_in(session) == set():
        _close_transaction(session)


def _close_transaction(session: Session) -> None:
    with suppress(SQLAlchemyError):
        while transaction := session.get_nested_transaction() or session.get_transaction():
            transaction.close()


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


def take_over(session: Session) -> None:
    """Treat it as the running handler's session, because nothing in it is other code's work."""
    if (used := _current.get()) is not None and not used.has_ended:
        _used_outside.discard(session)
        used.add(session)


def _note_use(session: Session, _subject: object = None) -> None:
    used = _current.get()
    if used is None or used.has_ended:
        _used_outside.add(session)
    else:
        used.add(session)


def _watch_writes(
    session: Session, transaction: SessionTransaction, connection: Connection
) -> None:
    if transaction.parent is not None or session in outer_transactions:
        return
    is_implicit = transaction.origin is SessionTransactionOrigin.AUTOBEGIN
    is_our_sqlite = connection.dialect.name == "sqlite" and connection.engine in given_engines
    if is_implicit and is_our_sqlite and connection.dispatch.begin:
        _sqlite_readers[transaction] = hash(running_task_or_thread())
    elif _current.get() is None or session in _used_outside:
        return
    if _is_given(connection.engine):
        release_when_idle(connection.engine)
    note_own_connection(connection)
    # In both cases, a flushed write does not need the session's commit.
    if joins_connection(session) or connection._is_autocommit_isolation():  # noqa: SLF001
        return

    from postroom.connections.sqlalchemy.writes import Writes

    # Weak, because a joined transaction's connection is kept for as long as the transaction is.
    note_use = partial(_note_statement, ref(transaction))
    _writes[connection] = Writes(connection, note_use, is_implicit=is_implicit)


def _note_statement(reference: ref[SessionTransaction]) -> bool:
    """Record the use of the session, and return whether it is flushing."""
    transaction = reference()
    if transaction is None:
        return False
    _note_use(transaction.session)
    return transaction.session._flushing  # noqa: SLF001


event.listen(Session, "after_transaction_create", _note_use)
event.listen(Session, "before_attach", _note_use)
event.listen(Session, "after_begin", _watch_writes)
