"""The scope of a handler's run in SQLAlchemy, with and without a transaction.

A run starts with new scoped sessions. What it leaves uncommitted in a session that Postroom does
not commit is discarded and fails the attempt, and its connections go back to the pool.

Any other session on the application's engine, such as a global one, has its objects expired after
the run, unless it has `expire_on_commit=False` or is in an executor's thread. If a thread of the
user's own executor has the handler's context, and its session has changes when the handler ends,
the session is left alone, with a warning.
"""

import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import partial
from typing import Any

from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import async_scoped_session, async_session
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import greenlet_spawn

from postroom.connections.handlers.call_scope import CallScope, CallSessions
from postroom.connections.sqlalchemy.registry import OwnSessions, close_all
from postroom.connections.sqlalchemy.uncommitted import (
    UsedSessions,
    end_reading,
    require_unchanged,
    sqlite_readers,
    thread_lock,
)


@contextmanager
def handler_transaction(factory: Any) -> Iterator[Session]:
    """Begin a consumer's transaction on a session factory, scoped or not."""
    for reader in sqlite_readers():  # of the request, in a webhook view
        if async_session(reader) is None:
            end_reading(reader)
    if not isinstance(factory, scoped_session):
        with factory.begin() as session, UsedSessions(session):
            yield session
        return
    with _own_sessions(factory) as own:
        session = own.transactional = factory()
        with session.begin(), UsedSessions(session):
            yield session


@asynccontextmanager
async def async_handler_transaction(factory: Any) -> AsyncIterator[Any]:
    """The async form of `handler_transaction`."""
    for reader in sqlite_readers():
        await greenlet_spawn(end_reading, reader)
    if not isinstance(factory, async_scoped_session):
        async with factory.begin() as session, UsedSessions(session.sync_session):
            yield session
        return
    async with _own_sessions_async(factory) as own:
        session = factory()
        own.transactional = session.sync_session
        async with session.begin(), UsedSessions(session.sync_session):
            yield session


def call_sessions(factory: Any, awaited: bool) -> CallSessions:
    """Return the block around a handler without a transaction."""
    return _async_call(factory) if awaited else nullcontext(partial(_sync_call, factory))


def _claims() -> AbstractContextManager[None]:
    from postroom.connections.handlers import session_claims  # a producer does not need it

    return session_claims.claims_of_call()


@contextmanager
def _sync_call(factory: Any) -> Iterator[None]:
    if not isinstance(factory, scoped_session):
        with thread_lock(), _claims(), UsedSessions():
            yield
        return
    with thread_lock(), _claims(), _own_sessions(factory) as own, UsedSessions():
        yield
        require_unchanged(own.finished())


@asynccontextmanager
async def _async_call(factory: Any) -> AsyncIterator[CallScope]:
    is_scoped = isinstance(factory, scoped_session | async_scoped_session)
    scoped = _own_sessions_async(factory) if is_scoped else nullcontext()
    threads = _CallThreads(factory)
    try:
        with _claims():
            async with scoped as own, UsedSessions():
                yield threads.scope
                if own:
                    sessions = own.finished() + threads.idle_sessions()
                    await greenlet_spawn(require_unchanged, sessions)
    finally:
        if is_scoped:
            threads.close()


@contextmanager
def _own_sessions(scoped: Any) -> Iterator[OwnSessions]:
    own = OwnSessions(scoped)
    try:
        with own.in_use():
            yield own
    finally:
        close_all(own.finished())


@asynccontextmanager
async def _own_sessions_async(scoped: Any) -> AsyncIterator[OwnSessions]:
    own = OwnSessions(scoped)
    try:
        with own.in_use():
            yield own
    finally:
        await greenlet_spawn(close_all, own.finished())


class _CallThreads:
    """Passes a call's sessions from one `run_sync` to the next, so their objects stay attached."""

    def __init__(self, factory: Any) -> None:
        self._factory = factory
        self._lock = threading.Lock()
        self._idle: list[OwnSessions] = []
        self._ended = False

    @contextmanager
    def scope(self) -> Iterator[None]:
        is_scoped = isinstance(self._factory, scoped_session)
        with thread_lock(), self._sessions() if is_scoped else nullcontext():
            yield

    def idle_sessions(self) -> list[Session]:
        with self._lock:
            return [session for own in self._idle for session in own.last_users]

    def close(self) -> None:
        """Close the sessions that no thread uses; a running thread closes its own."""
        with self._lock:
            self._ended = True
            idle, self._idle = self._idle, []
        close_all([session for own in idle for session in own.last_users])

    @contextmanager
    def _sessions(self) -> Iterator[None]:
        with self._lock:
            own = self._idle.pop() if self._idle else OwnSessions(self._factory)
        try:
            with own.in_use():
                yield
        except BaseException:
            for session in own.last_users:
                with suppress(SQLAlchemyError):
                    session.rollback()
            raise
        finally:
            for session in own.last_users:
                end_reading(session)
            with self._lock:
                self._idle.append(own)
                outlived_call = self._ended
            if outlived_call:
                self.close()
