"""Give each run of a handler its own sessions of a scoped session.

`remove()` after the run would not do: concurrent calls on the event loop share one thread, and so
one session, and a webhook view must leave its request's session alone. The scoped session's
registry is therefore wrapped, and is unchanged outside of runs.
"""

import asyncio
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
from postroom.errors import NoTransaction
from postroom.sessions.targets import sync_session
from postroom.sessions.uncommitted import has_changes, note_dropped_changes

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
        if sessions and sessions.replaces is self and sessions.thread == threading.get_ident():
            return sessions
        return self.original


class OwnSessions(ScopedRegistry[Any]):
    """The registry of one run, which one thread uses at a time."""

    def __init__(self, scoped: Any) -> None:
        with _wrapping:
            if not isinstance(scoped.registry, _Registry):
                scoped.registry = _Registry(scoped.registry)
        self.replaces = scoped.registry
        super().__init__(self._create, getattr(self.replaces.original, "scopefunc", lambda: None))
        self.thread: int | None = None
        self.creators: dict[Session, object] = {}
        """The task or thread that first used each session."""
        self.transactional: Session | None = None
        """The session with the uncommitted inbox row."""
        self._changed: set[object] = set()

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Replace the original registry during the block."""
        self.thread = threading.get_ident()
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def has(self) -> bool:
        """`remove()` calls this before it closes the session, and `clear` afterwards."""
        scope = self.scopefunc()
        self._changed.discard(scope)
        if scope in self.registry and has_changes(sync_session(self.registry[scope])):
            self._changed.add(scope)
        return scope in self.registry

    def clear(self) -> None:
        """Forget the scope's session, unless a new one could then commit without the inbox row."""
        scope, is_failing = self.scopefunc(), sys.exception() is not None
        if scope not in self.registry:
            return
        session = sync_session(self.registry[scope])
        if session is self.transactional and not session.in_transaction():
            if is_failing:
                return
            raise NoTransaction(_REMOVED)
        if scope in self._changed and not (is_failing or session.in_transaction()):
            note_dropped_changes()
        super().clear()

    def finished(self) -> list[Session]:
        """Return the sessions, except those of tasks that outlive the handler."""
        handler = running_task_or_thread()
        return [
            session
            for session, creator in self.creators.items()
            if creator is handler or not isinstance(creator, asyncio.Task) or creator.done()
        ]

    def _create(self) -> Any:
        created = self.replaces.original.createfunc()
        self.creators[sync_session(created)] = running_task_or_thread()
        return created


def close_all(sessions: list[Session]) -> None:
    """Close the sessions; async ones need `greenlet_spawn`."""
    for session in sessions:
        with suppress(SQLAlchemyError):  # a lost connection must not repeat the call
            session.close()


@event.listens_for(Session, "after_commit")
def _on_commit(session: Session) -> None:
    sessions = _current.get()
    if sessions and sessions.transactional is session and not session.in_nested_transaction():
        sessions.transactional = None
