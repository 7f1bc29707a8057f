"""The block of a producer in which a session's commits and puts become one transaction."""
# ruff: noqa: SLF001

from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any

from sqlalchemy import event
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.util import greenlet_spawn

from postroom.connections.at_once import AtOnce
from postroom.connections.await_check import current_check
from postroom.connections.handlers.second_transactions import is_second_transaction
from postroom.connections.sqlalchemy.pending import SET_ASIDE, SetAside
from postroom.connections.sqlalchemy.savepoints import SessionCommits, commit_without_listeners
from postroom.connections.sqlalchemy.sessions import outer_transactions
from postroom.connections.sqlalchemy.targets import AnySession, sync_session
from postroom.errors import NoTransaction
from postroom.outbox.app_sessions import USED
from postroom.outbox.sessions import SessionOutbox

_ENDED = (
    "the transaction of a block with savepoint_commits has ended early; in the block, call "
    "commit() and rollback() only on the session, and not on its connection"
)
_REMOVED = (
    "remove() was called on the scoped session in a block with savepoint_commits, so later work "
    "was not part of its transaction; call close() there"
)


def savepoint_block(session: Any) -> Any:
    """Return the block on this session, for `async with` if the session is async."""
    if not isinstance(session, Session | scoped_session | AsyncSession | async_scoped_session):
        raise TypeError(f"begin() takes a SQLAlchemy session, not a {type(session).__name__}")
    is_async = isinstance(session, AsyncSession | async_scoped_session)
    return _async_block(session) if is_async else _block(session)


@contextmanager
def in_new_session(factory: Any) -> Iterator[Any]:
    """Run the block on a new session, and close that session afterwards."""
    with factory() as session, _block(session):
        yield session


@asynccontextmanager
async def in_new_async_session(factory: Any) -> AsyncIterator[Any]:
    """The async form of `in_new_session`."""
    async with factory() as session, _async_block(session):
        yield session


@asynccontextmanager
async def _async_block(session: AnySession) -> AsyncIterator[Any]:
    block = _block(session)
    async with AsyncExitStack() as stack:
        await greenlet_spawn(block.__enter__)
        stack.push_async_exit(partial(greenlet_spawn, block.__exit__))
        yield session


@contextmanager
def _block(given: AnySession) -> Iterator[Any]:
    """Run the block without context variables: FastAPI may end a dependency in another thread."""
    session = sync_session(given)
    if session.twophase:
        raise TypeError("savepoint_commits does not work on a session with twophase=True")
    expires = session.expire_on_commit
    try:
        with (
            _transaction(session) as savepoint,
            _queues_set_aside(session, savepoint),
            _following_commits(session, savepoint),
            AtOnce(SessionCommits(session, awaited=False, ended=_ENDED).during_block()),
        ):
            try:
                yield given
            except BaseException:
                if (inner := session.get_transaction()) is not None:
                    inner._new.update(savepoint._new)  # or its rollback would erase their values
                raise
            if sync_session(given) is not session:
                raise NoTransaction(_REMOVED)
            # What a service has refreshed after its own commit must stay readable.
            session.expire_on_commit = False
    finally:
        session.expire_on_commit = expires


@contextmanager
def _transaction(session: Session) -> Iterator[SessionTransaction]:
    """Yield a savepoint, and then end the transaction too, unless other code will.

    Releasing the savepoint fails if the server has ended the transaction, as after a deadlock.
    """
    is_ours = not _has_owner(session)
    savepoint = None
    try:
        if not session.in_transaction():
            session.begin()
        for outbox in _outboxes(session):  # the work before the block keeps its messages
            session.flush()
            outbox._collect_now(session)
            outbox._insert(session, outbox._pending(session))
        savepoint = session.begin_nested()
        yield savepoint
        commit_without_listeners(savepoint)
        if is_ours:
            session.commit()
    except BaseException:
        with suppress(Exception):  # the savepoint may be gone, and the first error says why
            if savepoint is not None:
                savepoint.rollback()
        # A handler keeps its earlier work, whether or not that is in a savepoint.
        if is_ours and not (session in outer_transactions and current_check()):
            with suppress(Exception):
                session.rollback()
        raise


def _has_owner(session: Session) -> bool:
    """Return whether an enclosing block or a consumer will end the session's transaction."""
    if session._trans_context_manager is not None or session.in_nested_transaction():
        return True
    if session in outer_transactions or current_check() is None:
        return False
    return not is_second_transaction(session)


def _outboxes(session: Session) -> list[SessionOutbox]:
    return [key for key in session.info if isinstance(key, SessionOutbox)]


@contextmanager
def _queues_set_aside(session: Session, savepoint: SessionTransaction) -> Iterator[None]:
    """Hide the transaction's queues, which the first commit in the block would clear."""
    info = session.info
    queues = {outbox: info.pop(outbox) for outbox in _outboxes(session)}
    hidden = {key: info.pop(key) for key in (USED, SET_ASIDE) if key in info}
    info[SET_ASIDE] = SetAside(queues, savepoint)
    try:
        yield
    finally:
        del info[SET_ASIDE]
        info.update(queues)
        info.update(hidden)
        for outbox, pending in queues.items():
            outbox._track_known(session, pending)


@contextmanager
def _following_commits(session: Session, savepoint: SessionTransaction) -> Iterator[None]:
    """Let the savepoint's rollback restore the objects that the block has committed."""

    def on_commit(_: Session) -> None:
        inner = session._transaction
        if inner is not None and inner.parent is None:
            for name in ("_new", "_dirty", "_deleted", "_key_switches"):
                getattr(savepoint, name).update(getattr(inner, name))

    event.listen(session, "after_commit", on_commit)
    try:
        yield
    finally:
        event.remove(session, "after_commit", on_commit)
