"""Give each call of a handler without a transaction its own sessions of a scoped session.

`remove()` after the call would not do: concurrent calls on the event loop share one thread, and so
one session. The scoped session's registry is therefore wrapped, and is unchanged outside of calls.
"""

import asyncio
import re
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import Any

from sqlalchemy import Connection, event
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import async_scoped_session
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import ScopedRegistry, greenlet_spawn

from postroom.connections.await_check import running_task_or_thread
from postroom.connections.call_scope import CallScope
from postroom.sessions.pending import PendingMessages
from postroom.sessions.targets import sync_session

_current = ContextVar["_Sessions | None"]("postroom_call_sessions", default=None)
_WRITTEN_IN = "postroom.written_in"
"""The key in `Session.info` of the last transaction that ran a write."""
_WRITE = re.compile(
    r"(?:\s|--[^\n]*|/\*.*?\*/)*+"  # comments
    r"(?:with\b.*?[()]\s*)?"  # common table expressions
    r"(?:insert|update|delete|merge|replace|truncate|call|exec)\s",
    re.IGNORECASE | re.DOTALL,
)
_UNCOMMITTED = (
    "the handler returned with uncommitted changes in the scoped session, which were discarded; "
    "with transaction=False, it must call commit() or rollback() itself"
)


class _Registry:
    """Forwards to the registry of the current call, or else to the original one."""

    def __init__(self, original: Any) -> None:
        self.original = original

    def __call__(self) -> Any:
        return self._active()()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._active(), name)

    def _active(self) -> Any:
        sessions = _current.get()
        if sessions and sessions.replaces is self and sessions.thread == threading.get_ident():
            return sessions.registry
        return self.original


class _Sessions:
    """Sessions of one call, which one thread uses at a time."""

    def __init__(self, replaces: _Registry) -> None:
        self.replaces = replaces
        self.thread: int | None = None
        scopefunc = getattr(replaces.original, "scopefunc", lambda: None)
        self.registry = ScopedRegistry(self._create, scopefunc)
        self.creators: dict[Session, object] = {}
        """The task or thread that first used each session."""

    @contextmanager
    def in_use(self) -> Iterator[None]:
        self.thread = threading.get_ident()
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def finished(self) -> list[Session]:
        """Return the sessions, except those of tasks that outlive the handler."""
        handler = asyncio.current_task()
        return [
            session
            for session, creator in self.creators.items()
            if creator is handler or not isinstance(creator, asyncio.Task) or creator.done()
        ]

    def _create(self) -> Any:
        created = self.replaces.original.createfunc()
        session = sync_session(created)
        event.listen(session, "after_begin", _watch_writes)
        self.creators[session] = running_task_or_thread()
        return created


class _ThreadSessions:
    """Passes a call's sessions from one `run_sync` to the next, so their objects stay attached."""

    def __init__(self, registry: _Registry) -> None:
        self._registry = registry
        self._lock = threading.Lock()
        self._idle: list[_Sessions] = []
        self._ended = False

    @contextmanager
    def scope(self) -> Iterator[None]:
        with self._lock:
            sessions = self._idle.pop() if self._idle else _Sessions(self._registry)
        try:
            with sessions.in_use():
                yield
        except BaseException:
            for session in sessions.creators:
                with suppress(SQLAlchemyError):
                    session.rollback()
            raise
        finally:
            for session in sessions.creators:
                _end_reading(session)
            with self._lock:
                self._idle.append(sessions)
                outlived_call = self._ended
            if outlived_call:
                _close(list(sessions.creators))

    def end(self) -> list[Session]:
        """Return the sessions that no thread uses; a running thread closes its own."""
        with self._lock:
            self._ended = True
            return [session for sessions in self._idle for session in sessions.creators]


@asynccontextmanager
async def own_sessions(scoped: Any) -> AsyncIterator[CallScope]:
    """Yield the scope of the call's threads; raise if the call succeeds with uncommitted work."""
    if not isinstance(scoped.registry, _Registry):
        scoped.registry = _Registry(scoped.registry)
    is_async = isinstance(scoped, async_scoped_session)
    on_loop = _Sessions(scoped.registry)
    in_threads = _ThreadSessions(scoped.registry)
    try:
        with on_loop.in_use():
            yield nullcontext if is_async else in_threads.scope
    finally:
        sessions = on_loop.finished() + in_threads.end()
        uncommitted = any(map(_has_changes, sessions))
        if is_async:
            await greenlet_spawn(_close, sessions)
        elif any(session.in_transaction() for session in sessions):
            await asyncio.to_thread(_close, sessions)
        else:
            _close(sessions)
    if uncommitted:
        raise RuntimeError(_UNCOMMITTED)


def _watch_writes(
    session: Session, transaction: SessionTransaction, connection: Connection
) -> None:
    def note(*, statement: str, **_: object) -> None:
        if _WRITE.match(statement):
            session.info[_WRITTEN_IN] = transaction

    if transaction.parent is None and not connection._is_autocommit_isolation():  # noqa: SLF001
        event.listen(connection, "after_cursor_execute", note, named=True)


def _has_changes(session: Session) -> bool:
    transaction = session.get_transaction()
    if transaction is None:
        return False
    queues = [value for value in session.info.values() if isinstance(value, PendingMessages)]
    return bool(
        session.info.get(_WRITTEN_IN) is transaction
        or session.new
        or session.deleted
        or any(map(session.is_modified, session.dirty))
        or any(queue.unwritten() for queue in queues)
    )


def _end_reading(session: Session) -> None:
    """Free the connection of a transaction that has only read, without expiring its objects."""
    transaction = session.get_transaction()
    if transaction is not None and not (session.in_nested_transaction() or _has_changes(session)):
        with suppress(SQLAlchemyError):
            transaction.close()


def _close(sessions: list[Session]) -> None:
    for session in sessions:
        with suppress(SQLAlchemyError):  # a lost connection must not repeat the call
            session.close()
