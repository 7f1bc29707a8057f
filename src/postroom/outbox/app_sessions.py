"""The session outbox of `Postroom.put`, which needs no `bind` and begins the transaction."""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any
from weakref import ref

from sqlalchemy import Connection, event
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, SessionTransaction

from postroom._internal.logs import get_logger
from postroom.connections import require_transaction
from postroom.connections.captures import SERVICE_COMMITS
from postroom.connections.sqlalchemy.late_puts import LastCommit, last_commit
from postroom.connections.sqlalchemy.pending import PendingMessages
from postroom.connections.sqlalchemy.sessions import (
    check_bound_commits,
    check_unless_guarded,
    connections_of,
    joins_connection,
    queued_writes,
)
from postroom.connections.sqlalchemy.targets import AnySession, sync_session
from postroom.errors import PutRefused
from postroom.outbox.sessions import TRANSACTION_LISTENERS, SessionOutbox

_log = get_logger("postroom.outbox")
USED = "postroom.put"
"""The key in `Session.info` of the application outboxes that the transaction has used."""


class AppSessionOutbox(SessionOutbox):
    """Follows a session from its first put to the end of that transaction."""

    def _follow(self, session: Session) -> SessionOutbox:
        if session.autobegin and not session.in_transaction():
            session.begin()
        root = session.get_transaction()
        if root is not None and self not in session.info.get(USED, ()):
            self._start_following(session, root)
        return self._queue_owner(session)

    def _write_if_due(self, session: AnySession, outbox: SessionOutbox) -> None:
        inner = sync_session(session)
        pending = outbox._pending(inner)
        if not pending.writing and isinstance(session, AsyncSession | async_scoped_session):
            # It cannot write without an `await`, so a connection's owner must not commit alone.
            check_bound_commits(inner, partial(outbox._has_unwritten, pending))
        elif pending.writing or joins_connection(inner):
            if (inner.autoflush or pending.writing) and not inner._flushing:
                inner.flush()
            outbox._insert(inner, pending)

    def _queue_owner(self, session: Session) -> SessionOutbox:
        """Return the outbox with the session's queue: two queues would reorder a key."""
        for key in session.info:
            if key is self or (isinstance(key, SessionOutbox) and _url(key) == _url(self)):
                return key
        return self

    def _start_following(self, session: Session, root: SessionTransaction) -> None:
        connections = connections_of(session)
        for connection in connections:
            try:
                require_transaction(connection, self._writer.driver)
            except PutRefused:
                if self._is_ours(session, connection):
                    raise
        session.info.setdefault(USED, []).append(self)
        if self._queue_owner(session) is self:
            pending = session.info[self] = _ExpectingCommit(self)
            pending.last_commit = last_commit(session)
            # In a commit's own listeners and flush, it is too late to wait for the commit.
            running = getattr(root._current_fn, "__name__", "")
            pending.writing = running in {"commit", "prepare", "_prepare_impl"}
        for connection in connections:
            _on_begin(session, root, connection)

    def _ended(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None and sys.exception() is None:
            _warn_if_unwritten(self._pending(session), last_commit(session))
        super()._ended(session, transaction)


def _url(outbox: SessionOutbox) -> object:
    return outbox._writer.store.url


class _ExpectingCommit(PendingMessages):
    last_commit: LastCommit

    def __del__(self) -> None:
        _warn_if_unwritten(self, self.last_commit)  # a session that nobody has closed


def _warn_if_unwritten(pending: PendingMessages, commit: LastCommit) -> None:
    if (unwritten := pending.unwritten()) and pending.refusal is None and not commit.logs_late_puts:
        _log.warning(
            "a session ended without a commit, so what was put into it is not sent (%s); unless "
            "the work failed, call put() before session.commit(), and defer() too. %s",
            ", ".join(sorted({item.message.type for item in unwritten})),
            SERVICE_COMMITS,
        )


def _write_queued(reference: ref[Session]) -> None:
    if (session := reference()) is not None:
        for outbox in session.info.get(USED, ()):
            owner = outbox._queue_owner(session)
            owner._insert(session, owner._pending(session))


def _on_begin(session: Session, _transaction: object, connection: Connection) -> None:
    if USED in session.info:
        queued_writes[connection] = partial(_write_queued, ref(session))


def _on_end(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        for outbox in session.info.pop(USED, ()):
            session.info.pop(outbox, None)


def _forwarding(method: str) -> Callable[..., None]:
    def listener(session: Session, *arguments: Any) -> None:
        for outbox in session.info.get(USED, ()):
            if outbox in session.info:
                getattr(outbox, method)(session, *arguments)

    return listener


# On the class, because SQLAlchemy cannot add a listener during an event, where a put may happen.
for _event, _method in TRANSACTION_LISTENERS.items():
    event.listen(Session, _event, _forwarding(_method))
event.listen(Session, "after_begin", _on_begin)
event.listen(Session, "before_commit", check_unless_guarded)
event.listen(Session, "after_transaction_end", _on_end)
