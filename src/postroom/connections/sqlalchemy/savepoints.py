"""Let a session's `commit()` and `rollback()` end only a savepoint of a larger transaction.

During a handler or a producer's block, the session's own transaction is set aside, and each new one
joins it with `join_transaction_mode="create_savepoint"`. The session stays the same object, so it
keeps its class, listeners and `info`, and its place in a scoped session.

A handler keeps the session's transaction until its first `commit()` or `begin()`, unless it starts
with a savepoint; see `handler_commits`. Its `commit()`, or the end of `with session.begin():`,
releases the savepoint and expires objects as `expire_on_commit` says. `rollback()`, `close()` and
`remove()` discard nothing of a middleware or of another message in a batch. When the handler
returns, its remaining work is committed in the same way. Each transaction of the session that runs
a statement costs a `SAVEPOINT` and its release; SQLite needs no setup for that. A deadlock on MySQL
removes the savepoint: the called code gets error 1305, and the whole attempt is retried.

The application's `after_commit` listeners run only at the real commit.
"""
# ruff: noqa: SLF001

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Self
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import InstanceState, Session, SessionTransaction, SessionTransactionOrigin
from sqlalchemy.orm.session import SessionTransactionState
from sqlalchemy.util import greenlet_spawn

from postroom._internal.logs import get_logger
from postroom.connections.handlers.commit_guard import ENDED, SavepointNeededError
from postroom.connections.sqlalchemy.client import begin_on_sqlite, begin_writing_on_sqlite
from postroom.connections.sqlalchemy.late_puts import (
    SavepointPuts,
    ignore_last_commit,
    watching_savepoints,
)
from postroom.connections.sqlalchemy.pending import PendingMessages, SetAside
from postroom.connections.sqlalchemy.sessions import (
    connections_of,
    is_own_listener,
    outer_transactions,
    savepoint_connections,
)
from postroom.errors import NoTransaction

type Values = dict[InstanceState[Any], dict[str, Any]]
"""The attributes that objects had before a commit expired them."""

_log = get_logger("postroom.outbox")
_TWO_PHASE = "a session with twophase=True cannot commit in a handler; call flush() instead"
_DURING_BLOCK = {
    "_transaction": None,
    "_nested_transaction": None,
    "_trans_context_manager": None,
    "join_transaction_mode": "create_savepoint",
    "autobegin": True,
}
_values = WeakKeyDictionary[SessionTransaction, Values]()
"""By the real transaction."""
only_reading = WeakSet[Connection]()
"""The connections on which a session has sent only queries since its savepoint."""


class SessionCommits:
    """The commits and rollbacks of a session, during one handler or one producer's block."""

    def __init__(self, session: Session, *, awaited: bool, ended: str = ENDED) -> None:
        """`ended` is the error for a transaction that was ended in another way."""
        outer = session._transaction
        if outer is None:
            raise NoTransaction(ended)
        self._session = session
        self._outer = outer
        self._binds = len(outer._connections)
        self._ended = ended
        self._run: Callable[..., Any] = greenlet_spawn if awaited else call_at_once
        self._before = {name: getattr(session, name) for name in _DURING_BLOCK}
        self._connections = connections_of(session)
        self._undo: ExitStack | None = None
        self._puts: SavepointPuts | None = None
        self._is_lost = self._has_refused = self.is_used = False

    def is_reusable(self) -> bool:
        """Return whether the next handler of a batch can use this object as it is."""
        outer = self._outer
        is_same = self._session._transaction is outer and len(outer._connections) == self._binds
        return is_same and not self.is_used

    def during_handler(self, *, has_savepoint: bool) -> Self:
        """Surround a handler; what it leaves uncommitted is kept if it returns."""
        self._has_savepoint = has_savepoint
        return self

    async def __aenter__(self) -> None:
        """Intercept commits and rollbacks; a generator would slow each handler of a batch."""
        session, outer = self._session, self._outer
        for connection in self._connections:
            connection.__dict__["commit"] = session.commit
        self._close_state = session._close_state
        session.__dict__["begin"] = self._begin
        if session.twophase:
            outer.__dict__["commit"] = _refuse_two_phase
        elif self._has_savepoint or outer.nested:
            self._set_aside()
        else:
            outer.__dict__.update(commit=self._first_commit, close=self._lose)

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Keep or undo the rest, and restore the session."""
        try:
            if error is not None or self._is_lost:
                await self._roll_back_rest()
            elif self.is_used:
                await self._commit_rest(self._close_state)
        finally:
            for connection in self._connections:
                connection.__dict__.pop("commit", None)
            del self._session.__dict__["begin"]
            self._restore()
        if self._is_lost and (
            error is None or (self._has_refused and isinstance(error, Exception))
        ):
            raise SavepointNeededError
        if error is None and self._puts is not None and self._puts.discarded:
            raise NoTransaction(f"the handler is rolled back: {self._puts.describe_discarded()}")

    @asynccontextmanager
    async def during_block(self) -> AsyncIterator[None]:
        """The same for a producer, which raises if a put is discarded without its commit."""
        close_state = self._session._close_state
        puts = self._set_aside()
        try:
            yield
        except BaseException:
            await self._roll_back_rest()
            raise
        else:
            await self._commit_rest(close_state)
        finally:
            self._restore()
        if puts.discarded:
            raise NoTransaction(f"the block is rolled back: {puts.describe_discarded()}")

    async def keep_work_so_far(self) -> None:
        """Release the savepoint of a middleware's statements, so that no rollback undoes them."""
        session = self._session
        is_implicit = session._trans_context_manager is None and not session.in_nested_transaction()
        if self.is_used and session.in_transaction() and is_implicit:
            await self._run(session.commit)
            ignore_last_commit(session)

    async def _commit_rest(self, close_state: Any) -> None:
        """Write the queued puts, and keep the work from the next handler's rollback."""
        self._session._close_state = close_state  # `close_resets_only=False` makes a close final
        try:
            await self._run(self._session.commit)
        except BaseException:
            await self._roll_back_rest()
            raise

    async def _roll_back_rest(self) -> None:
        if self.is_used:
            with suppress(Exception):  # the real rollback follows
                await self._run(self._session.rollback)

    def _begin(self, nested: bool = False) -> SessionTransaction:  # noqa: FBT002
        """Keep the earlier work, because without a savepoint nothing shows whether there is any."""
        current = self._session._transaction
        is_implicit = current is not None and current.origin is SessionTransactionOrigin.AUTOBEGIN
        if not nested and (is_implicit or current is self._outer):
            self._session.commit()
            ignore_last_commit(self._session)
        return type(self._session).begin(self._session, nested)

    def _first_commit(self, _to_root: bool = False) -> None:  # noqa: FBT002
        """Do what a commit does, except for the COMMIT itself."""
        session, outer = self._session, self._outer
        outer._prepare_impl()
        outer._state = SessionTransactionState.ACTIVE
        self._set_aside()
        session._transaction = outer
        _notify_postroom(session)
        keep_values(session, _values.setdefault(outer, {}))
        outer._remove_snapshot()
        session._transaction = None

    def _lose(self, invalidate: bool = False) -> None:  # noqa: FBT002
        """Follow a real rollback; the handler may still raise its own error."""
        self._is_lost = True
        try:
            SessionTransaction.close(self._outer, invalidate)
        finally:
            self._set_aside()
            self._before["_transaction"] = None

    def _set_aside(self) -> SavepointPuts:
        session, undo = self._session, ExitStack()
        self._undo, self.is_used = undo, True
        self._release_outer()
        # A session outbox drops its queue at the end of any transaction; the outer one needs it.
        queues = {
            key: value
            for key, value in session.info.items()
            if isinstance(value, PendingMessages | SetAside)
        }
        undo.callback(session.info.update, queues)
        listener = (session, "after_transaction_create", self._join_lazily)
        event.listen(*listener)
        undo.callback(event.remove, *listener)
        if session not in outer_transactions:
            outer_transactions[session] = _root_of(self._outer)
            undo.callback(outer_transactions.pop, session)
        vars(session).update(_DURING_BLOCK)
        undo.callback(vars(session).update, self._before)
        self._puts = undo.enter_context(watching_savepoints(session))
        return self._puts

    def _release_outer(self) -> None:
        self._outer.__dict__.pop("commit", None)
        self._outer.__dict__.pop("close", None)

    def _restore(self) -> None:
        if self._undo is None:
            self._release_outer()
        else:
            self._undo.close()

    def _join_lazily(self, _session: Session, inner: SessionTransaction) -> None:
        """Replace each engine after `get_bind` has chosen it: Flask-SQLAlchemy's ignores `bind`."""
        if inner.parent is None:
            values = _values.setdefault(_root_of(self._outer), {})
            vars(inner)["_connection_for_bind"] = partial(self._join, inner)
            vars(inner)["commit"] = partial(commit_without_listeners, inner, values)

    def _join(
        self, inner: SessionTransaction, bind: Engine | Connection, options: Any
    ) -> Connection:
        if self._is_lost:
            self._has_refused = True
            raise SavepointNeededError
        return _join(self._outer, self._ended, inner, bind, options)


async def call_at_once(function: Callable[[], None]) -> None:
    """Stand in for `greenlet_spawn` with a sync session."""
    function()


def _refuse_two_phase(_to_root: bool = False) -> None:  # noqa: FBT002
    raise NoTransaction(_TWO_PHASE)


def commit_without_listeners(
    transaction: SessionTransaction,
    values: Values | None = None,
    _to_root: bool = False,  # noqa: FBT002
) -> None:
    """Commit without the application's `after_commit` listeners, and keep `values` for them."""
    session = transaction.session
    if transaction._state is not SessionTransactionState.PREPARED:
        transaction._prepare_impl()  # its listeners may add others
    if values is not None:
        keep_values(session, values)
    with _only_own_listeners(session):
        SessionTransaction.commit(transaction)


@contextmanager
def _only_own_listeners(session: Session) -> Iterator[None]:
    dispatch: Any = session.dispatch
    listeners = dispatch.after_commit

    def after_commit(_: Session) -> None:
        dispatch.after_commit = listeners
        _notify_postroom(session)

    dispatch.after_commit = after_commit
    try:
        yield
    finally:
        if dispatch.after_commit is after_commit:
            dispatch.after_commit = listeners


def _notify_postroom(session: Session) -> None:
    for listener in filter(is_own_listener, list(session.dispatch.after_commit)):
        listener(session)


def keep_values(session: Session, values: Values) -> None:
    """Save what the commit will expire: an `after_commit` listener can read, but not load."""
    if session.expire_on_commit and not all(map(is_own_listener, session.dispatch.after_commit)):
        for state in session.identity_map.all_states():
            values.setdefault(state, {}).update(state.dict)


def restore_values(values: Values) -> None:
    """Fill in the attributes that are still expired."""
    for state, attributes in values.items():
        for name in attributes.keys() - state.dict.keys():
            state.dict[name] = attributes[name]


@event.listens_for(Session, "after_commit", insert=True)
def _on_commit(session: Session) -> None:
    if _values and session not in outer_transactions and session._transaction is not None:
        restore_values(_values.pop(session._transaction, {}))


def _root_of(transaction: SessionTransaction) -> SessionTransaction:
    return transaction if transaction.parent is None else _root_of(transaction.parent)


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
        if connection not in savepoint_connections:
            savepoint_connections.add(connection)
            event.listen(connection, "before_cursor_execute", _note_statement, named=True)
        bind, options = connection, None
        SessionTransaction._connection_for_bind(inner, bind, options)
        only_reading.add(connection)
    joined: Connection = SessionTransaction._connection_for_bind(inner, bind, options)
    return joined


def _note_statement(*, conn: Connection, statement: str, **_: object) -> None:
    if statement.lstrip()[:6].lower() != "select":
        only_reading.discard(conn)
