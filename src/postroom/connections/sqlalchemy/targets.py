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
    | type[AsyncSession]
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
    factory: Any = sessions
    if isinstance(factory, scoped_session | async_scoped_session):
        factory = factory.session_factory
    if isinstance(factory, AsyncSession):
        return factory.sync_session
    cls = getattr(factory, "class_", factory)
    if not (isinstance(cls, type) and issubclass(cls, AsyncSession)):
        return factory if isinstance(sessions, async_scoped_session) else sessions
    configured = (vars(cls) if factory is cls else factory.kw).get("sync_session_class")
    inner: Any = configured or cls.sync_session_class
    if isinstance(inner, sessionmaker) or configured in _subclasses:
        return inner
    # Other factories share the class, so give this one its own subclass.
    own = type(inner.__name__, (inner,), {})
    _subclasses.add(own)
    if factory is cls:
        cls.sync_session_class = own
    else:
        factory.configure(sync_session_class=own)
    return own
