"""Give each run of a handler its own sessions of a scoped session.

`remove()` after the run would not do: concurrent calls on the event loop share one thread, and so
one session, and a webhook view must leave its request's session alone. The scoped session's
registry is therefore wrapped, and is unchanged outside of runs.
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from sqlalchemy import event
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.orm import Session
from sqlalchemy.util import ScopedRegistry

from postroom.connections.await_check import running_task_or_thread
from postroom.connections.sqlalchemy.sessions import outer_transactions
from postroom.connections.sqlalchemy.targets import sync_session
from postroom.connections.sqlalchemy.uncommitted import (
    changes_at_close,
    closed_after_run,
    current_worker,
    has_finished,
    note_dropped,
)
from postroom.errors import NoTransaction

_current = ContextVar["OwnSessions | None"]("postroom_own_sessions", default=None)
_wrapping = threading.Lock()
_REMOVED = (
    "the handler called remove() on the scoped session, which rolled back the consumer's "
    "transaction; leave that to the consumer"
)


class _Registry:
    """Forwards to the registry of the current run, or else to the original one."""

    def __init__(self, original: Any) -> None:
        self.original = original

    def __call__(self) -> Any:
        return self._active()()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._active(), name)

    def _active(self) -> Any:
        sessions = _current.get()
        if sessions and sessions.replaces is self:
            return sessions
        return self.original


class OwnSessions(ScopedRegistry[Any]):
    """The registry of one run, also in the tasks and threads that inherit its context."""

    def __init__(self, scoped: Any) -> None:
        with _wrapping:
            if not isinstance(scoped.registry, _Registry):
                scoped.registry = _Registry(scoped.registry)
        self.replaces = scoped.registry
        original = self.replaces.original
        super().__init__(original.createfunc, getattr(original, "scopefunc", self._thread_scope))
        self._thread: int | None = None
        self._handler: object = None
        self.last_users: dict[Session, object] = {}
        """The task or thread that last asked for each session."""
        self.transactional: Session | None = None
        """The session with the uncommitted inbox row."""
        self._changes: dict[object, set[str]] = {}
        self._carried: Session | None = None

    def __call__(self) -> Any:
        """Return the scope's session."""
        session = super().__call__()
        self.last_users[sync_session(session)] = current_worker(self._handler)
        closed_after_run.add(sync_session(session))
        return session

    @contextmanager
    def carrying_session(self) -> Iterator[None]:
        """Continue with the session of the last such block, and hide it from a later `remove()`."""
        if self._carried is not None:
            self.set(self._carried)
        self._carried = None
        try:
            yield
        finally:
            self._carried = self.registry.get(self.scopefunc())

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Replace the original registry during the block."""
        self._thread, self._handler = threading.get_ident(), running_task_or_thread()
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def has(self) -> bool:
        """`remove()` calls this before it closes the session, and `clear` afterwards."""
        scope = self.scopefunc()
        session = self.registry.get(scope)
        if session is None or session is self._carried:
            return False
        self._changes[scope] = changes_at_close(sync_session(session))
        return True

    def clear(self) -> None:
        """Forget the scope's session, unless a new one could then commit without the inbox row."""
        scope, is_failing = self.scopefunc(), sys.exception() is not None
        if scope not in self.registry:
            return
        session = sync_session(self.registry[scope])
        if session in outer_transactions:
            if self._changes.pop(scope, None) is not None:
                return  # `remove()` has ended only a savepoint
        elif session is self.transactional and not session.in_transaction():
            if is_failing:
                return
            raise NoTransaction(_REMOVED)
        changes = self._changes.pop(scope, set())
        if not (is_failing or session.in_transaction()):
            note_dropped(changes)
        super().clear()

    def finished(self) -> list[Session]:
        """Return the sessions, except those of tasks and threads that outlive the handler."""
        return [
            session
            for session, user in list(self.last_users.items())
            if user == self._handler or has_finished(user)
        ]

    def _thread_scope(self) -> int | None:
        thread = threading.get_ident()
        return None if thread == self._thread else thread


def close_all(sessions: list[Session]) -> None:
    """Close the sessions; async ones need `greenlet_spawn`."""
    for session in sessions:
        with suppress(SQLAlchemyError):  # a lost connection must not repeat the call
            type(session).close(session)  # a late put has failed the attempt already


@event.listens_for(Session, "after_commit")
def _on_commit(session: Session) -> None:
    sessions = _current.get()
    if sessions is None or sessions.transactional is not session:
        return
    if not (session.in_nested_transaction() or session in outer_transactions):
        sessions.transactional = None
