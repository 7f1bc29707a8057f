"""Find the object on which to register a session's event listeners."""

from typing import Any
from weakref import WeakSet

from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from postroom.errors import PutRefused

Sessions = (
    Session
    | type[Session]
    | sessionmaker[Any]
    | scoped_session[Any]
    | AsyncSession
    | async_sessionmaker[Any]
    | async_scoped_session[Any]
)
"""The types that `bind` accepts: session factories and single sessions."""

AnySession = Session | scoped_session[Any] | AsyncSession | async_scoped_session[Any]
"""The session types that `put` accepts."""

_subclasses: WeakSet[type[Session]] = WeakSet()


def sync_session(session: AnySession) -> Session:
    """Return the underlying `Session` of a scoped or async session.

    Raises PutRefused for anything else, such as an event passed in place of the session.
    """
    match session:
        case scoped_session() | async_scoped_session():
            return sync_session(session())
        case AsyncSession():
            return session.sync_session
        case Session():
            return session
    raise PutRefused(
        f"{type(session).__name__} is not a session; pass the session as the first argument"
    )


def target_of(sessions: Sessions) -> Any:
    """Return the SQLAlchemy event target that covers these sessions and no others."""
    if isinstance(sessions, async_scoped_session):
        sessions = sessions.session_factory
    if isinstance(sessions, AsyncSession):
        return sessions.sync_session
    if not isinstance(sessions, async_sessionmaker):
        return sessions
    inner: Any = sessions.kw.get("sync_session_class") or sessions.class_.sync_session_class
    if isinstance(inner, sessionmaker) or inner in _subclasses:
        return inner
    # Other factories share the class, so give this one its own subclass.
    own = type(inner.__name__, (inner,), {})
    _subclasses.add(own)
    sessions.configure(sync_session_class=own)
    return own
