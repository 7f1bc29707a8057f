"""Let a session's `commit()` and `rollback()` end only a savepoint of a larger transaction.

During a handler or a producer's block, the session's own transaction is set aside, and each new one
joins it with `join_transaction_mode="create_savepoint"`. The session stays the same object, so it
keeps its class, listeners and `info`, and its place in a scoped session.

Each handler starts without a transaction of the session, like a request. Its `commit()`, or the end
of `with session.begin():`, releases the savepoint and expires objects as `expire_on_commit` says.
`rollback()`, `close()` and `remove()` discard nothing of a middleware or of another message in a
batch. When the handler returns, its remaining work is committed in the same way. Each transaction
of the session that runs a statement costs a `SAVEPOINT` and its release; SQLite needs no setup for
that. A deadlock on MySQL removes the savepoint: the called code gets error 1305, and the whole
attempt is retried.
"""
# ruff: noqa: SLF001

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import greenlet_spawn

from postroom._internal.logs import get_logger
from postroom.connections.commit_guard import ENDED
from postroom.connections.late_puts import ignore_last_commit, watching_savepoints
from postroom.connections.sqlalchemy import begin_on_sqlite, begin_writing_on_sqlite
from postroom.connections.sqlalchemy_sessions import (
    outer_transactions,
    savepoint_connections,
    sync_target,
)
from postroom.errors import NoTransaction

_log = get_logger("postroom.outbox")


def unsuitable(connection: object) -> str | None:
    """Name what `begin` has yielded, unless it is a session that can join with savepoints."""
    session = sync_target(connection)
    if not isinstance(session, Session):
        return f"a SQLAlchemy {type(connection).__name__}"
    return "a session with twophase=True" if session.twophase else None


@asynccontextmanager
async def savepoint_commits(
    connection: object, *, awaited: bool, ended: str = ENDED, refuses_discards: bool = False
) -> AsyncIterator[None]:
    """Surround a handler or a block; what it leaves uncommitted is kept if it returns.

    `ended` is the error for a transaction that was ended in another way. A put that is discarded
    without the commit before it is an error with `refuses_discards`, and otherwise a warning.
    """
    session: Session = sync_target(connection)
    run = greenlet_spawn if awaited else _call
    close_state = session._close_state
    with _transaction_set_aside(session, ended), watching_savepoints(session) as puts:
        try:
            yield
            session._close_state = close_state  # `close_resets_only=False` makes a close final
            # This writes the queued puts, and keeps the work from the next handler's rollback.
            await run(session.commit)
        except BaseException:
            with suppress(Exception):  # the consumer's own rollback follows
                await run(session.rollback)
            raise
    if puts.discarded and refuses_discards:
        raise NoTransaction(f"the block is rolled back: {puts.describe_discarded()}")
    if puts.discarded:
        _log.warning("a message is not sent: %s", puts.describe_discarded())


def keep_work_so_far(connection: object) -> None:
    """Release the savepoint of a middleware's statements, so that no rollback undoes them.

    It may have set a tenant, and a rollback would restore that of the batch's previous message.
    """
    session: Session = sync_target(connection)
    is_implicit = session._trans_context_manager is None and not session.in_nested_transaction()
    if session.in_transaction() and is_implicit:
        session.commit()
        ignore_last_commit(session)


async def keep_work_so_far_async(connection: object) -> None:
    """The same for an async session."""
    await greenlet_spawn(keep_work_so_far, connection)


async def _call(function: Callable[[], None]) -> None:
    function()


@contextmanager
def _transaction_set_aside(session: Session, ended: str) -> Iterator[None]:
    outer = session._transaction
    if outer is None:
        raise NoTransaction(ended)
    during_handler = {
        "_transaction": None,
        "_nested_transaction": None,
        "_trans_context_manager": None,
        "join_transaction_mode": "create_savepoint",
        "autobegin": True,
    }
    before = {name: getattr(session, name) for name in during_handler}
    # A session outbox drops its queue at the end of any transaction, and the outer one needs it.
    queues = {
        key: value
        for key, value in session.info.items()
        if type(value).__module__.startswith("postroom.sessions.")
    }
    listener = (session, "after_transaction_create", partial(_join_lazily, outer, ended))
    event.listen(*listener)
    is_outermost = session not in outer_transactions
    if is_outermost:
        outer_transactions[session] = _root_of(outer)
    vars(session).update(during_handler)
    try:
        yield
    finally:
        vars(session).update(before)
        session.info.update(queues)
        if is_outermost:
            del outer_transactions[session]
        event.remove(*listener)


def _root_of(transaction: SessionTransaction) -> SessionTransaction:
    return transaction if transaction.parent is None else _root_of(transaction.parent)


def _join_lazily(
    outer: SessionTransaction, ended: str, _session: Session, inner: SessionTransaction
) -> None:
    """Replace each engine after `get_bind` has chosen it: Flask-SQLAlchemy's ignores `bind`."""
    if inner.parent is None:
        vars(inner)["_connection_for_bind"] = partial(_join, outer, ended, inner)


def _join(
    outer: SessionTransaction,
    ended: str,
    inner: SessionTransaction,
    bind: Engine | Connection,
    options: Any,
) -> Connection:
    """Open a savepoint on the outer transaction's connection, so no engine commits early."""
    if bind not in inner._connections:
        connection = _root_of(outer)._connection_for_bind(bind, options)
        if connection._is_autocommit_isolation():  # a second engine, which has no savepoints
            return connection
        if outer.nested:  # a producer's block, whose own savepoint comes next
            begin_writing_on_sqlite(connection)
            outer._connection_for_bind(bind, None)
        _, transaction, _, _ = outer._connections[connection]
        if not transaction.is_active:
            # The session would begin a real transaction, and commit it apart from the rest.
            raise NoTransaction(ended)
        begin_on_sqlite(connection)  # or the release of the savepoint would commit
        savepoint_connections.add(connection)
        bind, options = connection, None
    joined: Connection = SessionTransaction._connection_for_bind(inner, bind, options)
    return joined
