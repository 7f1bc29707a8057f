"""Keep a handler's other SQLAlchemy sessions and connections from committing apart from it.

A session joins the handler's transaction if it begins in the handler's task or thread, and uses the
pool of one of the handler's connections at the same isolation level. It gets a `Connection` of its
own on the handler's database session, and its transaction is a savepoint there. Every other
connection that the handler uses refuses a commit that has certainly written. It also refuses a
statement on a table that the handler or a joined session has committed to: it would read stale
rows, or wait forever for the handler's own locks.

A session whose transaction began before the handler joins only if that transaction has certainly
not written, which MySQL and SQL Server do not show.

Invariant: a session's rollback undoes only that session's work, or the attempt fails. A savepoint
covers all later statements, so that of a session which has only read is released before anyone else
sends one. A session that has written can no longer roll back once another's work has followed.
"""
# ruff: noqa: SLF001

import re
from collections.abc import Callable
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin
from sqlalchemy.orm.session import SessionTransactionState
from sqlalchemy.util import greenlet_spawn

from postroom.connections import mssql, mysql
from postroom.connections.await_check import is_sqlalchemy, running_task_or_thread
from postroom.connections.detect import unwrapped
from postroom.connections.failures.outages import code_of
from postroom.connections.failures.sqlstates import IN_FAILED_TRANSACTION
from postroom.connections.handlers.commit_guard import SavepointNeededError
from postroom.connections.handlers.second_transactions import RunningHandler, running_handler
from postroom.connections.handlers.session_claims import SessionClaims, current_claims
from postroom.connections.sqlalchemy.client import begin_on_sqlite
from postroom.connections.sqlalchemy.savepoints import (
    Values,
    call_at_once,
    commit_without_listeners,
    only_reading,
    restore_values,
)
from postroom.connections.sqlalchemy.sessions import (
    INTERNAL,
    connections_of,
    has_written,
    is_own_listener,
    outer_transactions,
    savepoint_connections,
    sync_target,
    wrap_connect,
)
from postroom.connections.sqlalchemy.uncommitted import pending_changes, take_over
from postroom.connections.steps import savepoint_name
from postroom.message.derived_ids import connections_in_use

_SEPARATE = "`with postroom.connections.separate_commits():`"
_REFUSED = (
    "the handler commits a write on a connection of its own, which a retry would repeat; nothing "
    "was committed. Write on `context.connection` or on a session of the engine that you pass to "
    f"`Postroom.from_engine`, or allow that commit in {_SEPARATE} or with transaction=False"
)
_BEGAN_EARLIER = (
    "the handler commits a write on a session or connection that was opened before the handler, "
    "which a retry would repeat; nothing was committed. Call the session's commit() or close() "
    "after each use outside a handler, such as at import, or write on `context.connection`"
)
_STALE = (
    "the handler uses the table {} on a connection of its own, which cannot see what the handler "
    "has committed there until it ends; use `context.connection` or a session of the engine that "
    f"you pass to `Postroom.from_engine`, or write on a session in {_SEPARATE}"
)
_FAILED = (
    "a second session shares the handler's transaction, in which a statement has failed; roll the "
    f"failed session back first, or open the second in {_SEPARATE}"
)
_MIXED = (
    "a session of the handler has rolled back, which would also undo what another of its sessions "
    f"has done meanwhile; end one before using the other, or open the second in {_SEPARATE}"
)
_UNCOMMITTED = (
    "the handler left uncommitted changes in a session (executed writes), which were discarded; "
    "call commit() or rollback() where you made them, or write on `context.connection`"
)
_NOT_SHARED = (
    "a second session shares the handler's connection, where MySQL cannot {}; open that session "
    f"in {_SEPARATE}"
)
_CHANGES_ROWS = re.compile(r"\s*(insert|update|delete|merge|replace)\b", re.IGNORECASE)
_CHANGED_TABLE = re.compile(
    r"(?:\b(?:insert|merge|replace)\s+into|\bdelete\s+from|(?:^|\()\s*update)\s+"
    r"(?:\S+\.)?[\"`\[]?(\w+)",
    re.IGNORECASE,
)
_EXAMINED = 300
"""Characters of a statement in which to look for the table that it changes."""
_STARTS_WITH_CTE = re.compile(r"\s*with\b", re.IGNORECASE)
_CHANGES_SCHEMA = re.compile(
    r"\s*(create|alter|drop|rename|truncate)\s+(?!temporary\b)", re.IGNORECASE
)
_CHECK = "_postroom_write_check"
_separate = WeakKeyDictionary[Connection, SessionClaims]()
"""The connections that were opened in `separate_commits`, each with its run."""


def _has_written(cursor: Any, statement: str, context: Any) -> bool:
    """Return whether the statement has certainly changed rows."""
    if getattr(context, "is_crud", False) or _CHANGES_ROWS.match(statement):
        # SQLite counts the rows of RETURNING only when they are read.
        is_uncounted = cursor.description is not None and context.dialect.name == "sqlite"
        return bool(cursor.rowcount) or is_uncounted
    if cursor.description is None:
        return bool(cursor.rowcount > 0)
    return bool(_STARTS_WITH_CTE.match(statement) and _CHANGED_TABLE.search(statement))


def _database_of(connection: Connection) -> object:
    url = connection.engine.url
    return url.host, url.port, url.database


class _SharedTransaction:
    """One of the handler's connections, and the sessions that have joined it."""

    def __init__(self, handler: RunningHandler, parent: Connection) -> None:
        self.handler = handler
        self.parent = parent
        self.is_mysql = parent.dialect.name in ("mysql", "mariadb")
        self.members: list[JoinedConnection] = []
        """Those whose transaction is open."""
        self.has_conflict = False
        self._user: Connection = parent
        self._is_sending = False
        self._covering: set[str] = set()
        """The savepoints of the handler's session that cover another session's writes."""
        event.listen(parent, "before_cursor_execute", self._before_parent)
        event.listen(parent, "rollback_savepoint", self._on_parent_rollback)

    def end(self) -> str | None:
        """Take the connection back from the sessions; return why the attempt must fail."""
        event.remove(self.parent, "before_cursor_execute", self._before_parent)
        event.remove(self.parent, "rollback_savepoint", self._on_parent_rollback)
        is_uncommitted = any(member.has_written for member in self.members)
        for member in list(self.members):
            member.leave()
        return _MIXED if self.has_conflict else _UNCOMMITTED if is_uncommitted else None

    @property
    def is_open(self) -> bool:
        """False after the handler has rolled back without a savepoint."""
        return self.parent.in_transaction() and not self.parent.invalidated

    def switch_to(self, user: Connection) -> None:
        """Prepare for a statement of the handler or of a session."""
        if user is self._user:
            return
        if self.is_mysql and mysql.has_unread_rows(
            unwrapped(self.parent.connection.driver_connection)
        ):
            raise RuntimeError(_NOT_SHARED.format("run a statement while a result is streamed"))
        previous, self._user = self._user, user
        if isinstance(previous, JoinedConnection):
            previous.step_aside()

    def note_work(self, user: Connection) -> None:
        """Record a statement that no other session's rollback may undo."""
        for member in self.members:
            member.is_mixed |= member is not user and member.savepoint is not None

    def note_write(self) -> None:
        """The same for the rollback of the handler's own session."""
        if (savepoint := self._handlers_savepoint()) is not None:
            self._covering.add(savepoint._savepoint)

    def keep_writes(self) -> None:
        """After a commit, renew the savepoint of a handler's session that has only read in it."""
        savepoint = self._handlers_savepoint()
        is_innermost = savepoint is not None and savepoint is self.parent.get_nested_transaction()
        is_alone = not any(member.savepoint for member in self.members)
        if is_innermost and is_alone and self.parent in only_reading:
            self.send("begin", savepoint._savepoint)
            self._covering.discard(savepoint._savepoint)

    def _handlers_savepoint(self) -> Any:
        session = sync_target(self.handler.connection)
        inner = session.get_transaction() if session in outer_transactions else None
        entry = None if inner is None else inner._connections.get(self.parent)
        return entry and entry[1]

    def send(self, verb: str, savepoint: str) -> None:
        """Run a statement of `SavepointSql`."""
        is_mssql = self.parent.dialect.name == "mssql"
        sql: str = getattr(mssql.SAVEPOINTS if is_mssql else mysql.SAVEPOINTS, verb)
        self._is_sending, is_reading = True, self.parent in only_reading
        try:
            begin_on_sqlite(self.parent)  # or the release of the savepoint would commit
            self.parent.exec_driver_sql(sql.format(savepoint), execution_options={INTERNAL: True})
        finally:
            self._is_sending = False
        if is_reading:
            only_reading.add(self.parent)

    def _before_parent(self, *_: object) -> None:
        if not self._is_sending:
            self.switch_to(self.parent)
            self.note_work(self.parent)

    def _on_parent_rollback(self, _parent: Connection, name: str, _context: object) -> None:
        self.has_conflict |= name in self._covering


class JoinedConnection(Connection):
    """The connection of one transaction of a session that has joined a handler's."""

    def __init__(
        self, engine: Engine, shared: _SharedTransaction, owner: SessionTransaction
    ) -> None:
        """Skip the engine's `engine_connect` listeners, which have set the connection up."""
        super().__init__(engine, shared.parent.connection, False, _allow_revalidate=False)  # noqa: FBT003
        self.dispatch = self.dispatch._join(engine.dispatch)
        self.joins = shared.parent
        """The handler's connection, whose commit is the real one."""
        self._shared = shared
        self._owner = owner
        self.savepoint: str | None = None
        self.has_written = self.is_mixed = False
        shared.members.append(self)
        connections_in_use[id(self)] = self
        savepoint_connections.add(self)
        event.listen(self, "before_cursor_execute", _before_statement, named=True)
        event.listen(self, "after_cursor_execute", _after_statement, named=True)

    def before_statement(self, statement: str) -> None:
        """Open the savepoint, unless it is still there."""
        shared = self._shared
        if not shared.is_open:
            raise SavepointNeededError
        if shared.is_mysql and _CHANGES_SCHEMA.match(statement):
            raise RuntimeError(_NOT_SHARED.format("run DDL without a commit"))
        shared.switch_to(self)
        if self.savepoint is None:
            name = savepoint_name()
            try:
                shared.send("begin", name)
            except DBAPIError as error:
                if code_of(error) == IN_FAILED_TRANSACTION:
                    shared.handler.refuse(_FAILED)
                raise
            self.savepoint = name

    def after_statement(self, cursor: Any, statement: str, context: Any) -> None:
        """Note what a rollback must undo, and what another's must not."""
        is_write = _has_written(cursor, statement, context) or _CHANGES_SCHEMA.match(statement)
        if is_write:
            self.has_written = True
            self._shared.note_write()
        if is_write or cursor.description is None:
            self._shared.note_work(self)

    def step_aside(self) -> None:
        """Release the savepoint before another's statement, if it has nothing to undo."""
        if not (self.has_written or self.in_nested_transaction()):
            self._release()

    def leave(self) -> None:
        """Make the session connect anew for its next statement."""
        innermost = self._owner.session._transaction
        for transaction in innermost._iterate_self_and_parents() if innermost else ():
            transaction._connections.pop(self, None)
            transaction._connections.pop(self.engine, None)
        self._end()

    def invalidate(self, exception: BaseException | None = None) -> None:
        """End the handler's connection too, which is the same."""
        if not self._shared.parent.closed:
            self._shared.parent.invalidate(exception)
        self._dbapi_connection = None

    def _begin_impl(self, transaction: object) -> None:
        """The first statement begins."""

    def _savepoint_impl(self, name: str | None = None) -> str:
        """SQLAlchemy numbers the savepoints of each `Connection` from one."""
        return super()._savepoint_impl(name or savepoint_name())

    def _commit_impl(self) -> None:
        if self in self._shared.members:
            if not self._shared.is_open:
                raise SavepointNeededError
            self._shared.switch_to(self)
            self._release()
            self._end()
            if self.has_written:
                self._shared.handler.note_end([self], is_commit=True)
                self._shared.keep_writes()

    def _rollback_impl(self) -> None:
        shared = self._shared
        if self not in shared.members:
            return
        self.dispatch.rollback(self)
        try:
            if self.is_mixed:
                shared.has_conflict |= self.has_written
            elif self.savepoint is not None and shared.is_open:
                shared.switch_to(self)
                shared.send("undo", self.savepoint)
                self._release()
        except BaseException:
            shared.has_conflict |= self.has_written
            raise
        finally:
            self._end()

    def _release(self) -> None:
        # The release would take the savepoints that others have opened since.
        if self.savepoint is not None and not self.is_mixed:
            self._shared.send("release", self.savepoint)
        self.savepoint, self.is_mixed = None, False

    def _end(self) -> None:
        self._shared.members.remove(self)
        connections_in_use.pop(id(self), None)
        self.savepoint = self._dbapi_connection = None


def _before_statement(*, conn: JoinedConnection, statement: str, **_: object) -> None:
    conn.before_statement(statement)


def _after_statement(
    *, conn: JoinedConnection, cursor: Any, statement: str, context: Any, **_: object
) -> None:
    conn.after_statement(cursor, statement, context)


@event.listens_for(Session, "after_transaction_create")
def _on_create(_session: Session, transaction: SessionTransaction) -> None:
    """Decide now: `async_sessionmaker.begin` flushes and commits in another task."""
    if transaction.parent is not None or (handler := running_handler()) is None:
        return
    if handler.runner != running_task_or_thread() or not is_sqlalchemy(handler.connection):
        return
    if transaction.session is not sync_target(handler.connection):
        vars(transaction)["_connection_for_bind"] = partial(_connect, handler, transaction, set())
        vars(transaction)["commit"] = partial(_commit, handler, transaction)


def adopt(handler: RunningHandler, session: Session) -> bool:
    """At the handler's first use, let the session join, unless it has earlier work."""
    transaction, earlier = session.get_transaction(), connections_of(session)
    if transaction is not None:
        is_implicit = transaction.origin is SessionTransactionOrigin.AUTOBEGIN
        if not is_implicit or session.in_nested_transaction() or session in outer_transactions:
            return False
        vars(transaction)["commit"] = partial(_commit, handler, transaction)
        has_flushed = transaction._new or transaction._dirty or transaction._deleted
        if has_flushed or pending_changes(session):
            return False
        vars(transaction)["_connection_for_bind"] = partial(_connect, handler, transaction, earlier)
    if not earlier:
        take_over(session)
    return True


def _close_readers(transaction: SessionTransaction, earlier: set[Connection]) -> None:
    """Close the connections from before the handler, if the session owns them and has only read."""
    entries = [transaction._connections[each] for each in earlier]
    earlier.clear()
    if all(is_own and has_written(connection) is False for connection, _, _, is_own in entries):
        transaction._connections.clear()
        for connection, *_ in entries:
            connection.close()
        take_over(transaction.session)


def _connect(
    handler: RunningHandler,
    transaction: SessionTransaction,
    earlier: set[Connection],
    bind: Engine | Connection,
    options: Any,
) -> Connection:
    session = transaction.session
    if earlier and running_handler() is handler:
        _close_readers(transaction, earlier)
    is_new = isinstance(bind, Engine) and bind not in transaction._connections
    if is_new and running_handler() is handler and not session.twophase:
        wanted = {**bind.get_execution_options(), **session.execution_options, **(options or {})}
        if (shared := _shared_with(handler, bind.engine, wanted)) is not None:
            bind = JoinedConnection(bind.engine, shared, transaction)
            # SQLAlchemy would set the isolation level again, which a transaction refuses.
            options = {name: value for name, value in wanted.items() if name not in _modes(bind)}
            own_options, session.execution_options = session.execution_options, type(options)()
            try:
                return _connected(transaction, bind, options)
            finally:
                session.execution_options = own_options
    return _connected(transaction, bind, options)


def _connected(
    transaction: SessionTransaction, bind: Engine | Connection, options: Any
) -> Connection:
    connection: Connection = SessionTransaction._connection_for_bind(transaction, bind, options)
    return connection


def _modes(connection: Connection) -> list[str]:
    """Return the execution options that cannot change in a transaction, such as the isolation."""
    options = getattr(connection.dialect, "connection_characteristics", {})
    return [name for name, option in options.items() if option.transactional]


def handler_connections(handler: RunningHandler) -> set[Connection]:
    """Return the connections of a handler's transaction, which must be SQLAlchemy's."""
    own = sync_target(handler.connection)
    return connections_of(own) if isinstance(own, Session) else {own}


def _shared_with(
    handler: RunningHandler, engine: Engine, options: dict[str, Any]
) -> _SharedTransaction | None:
    for parent in handler_connections(handler):
        has = parent.get_execution_options()
        is_same = all(options.get(name) == has.get(name) for name in _modes(parent))
        if parent.engine.pool is engine.pool and is_same and not parent._is_autocommit_isolation():
            if not parent.in_transaction():
                raise SavepointNeededError
            if parent not in handler.shared:
                handler.shared[parent] = _SharedTransaction(handler, parent)
            shared: _SharedTransaction = handler.shared[parent]
            return shared
    return None


def _commit(
    handler: RunningHandler,
    transaction: SessionTransaction,
    _to_root: bool = False,  # noqa: FBT002
) -> None:
    """Leave the application's `after_commit` listeners for the real commit."""
    session = transaction.session
    if transaction._state is not SessionTransactionState.PREPARED:
        transaction._prepare_impl()  # its flush may be the first statement
    joined = [each for each in transaction._connections if isinstance(each, JoinedConnection)]
    if not joined:
        try:
            SessionTransaction.commit(transaction)
        except RuntimeError:
            session.rollback()  # after a refusal, or a global session would fail every retry
            raise
        return
    values: Values = {}
    commit_without_listeners(transaction, values)
    if listeners := [each for each in session.dispatch.after_commit if not is_own_listener(each)]:
        notify = partial(_notify, session, listeners, values)
        run = greenlet_spawn if joined[0].dialect.is_async else call_at_once
        handler.after_commit.append(partial(run, notify))


def _notify(session: Session, listeners: list[Callable[[Session], None]], values: Values) -> None:
    restore_values(values)
    for listener in listeners:
        listener(session)
    if values and not session.in_transaction():
        session.expire_all()


@event.listens_for(Engine, "do_execute")
@event.listens_for(Engine, "do_executemany")
@event.listens_for(Engine, "do_execute_no_params")
def _on_execute(_cursor: object, statement: str, *rest: Any) -> None:
    handler, context = running_handler(), rest[-1]
    if handler and context and not context.execution_options.get(INTERNAL):
        connection = context.root_connection
        handler.sent.add((connection, statement[:_EXAMINED]))
        if connection not in handler.checked:
            handler.checked.add(connection)
            _check_if_earlier(handler, connection, statement)


def _check_if_earlier(handler: RunningHandler, connection: Connection, statement: str) -> None:
    """Watch a connection that was opened before the handler."""
    if isinstance(connection, JoinedConnection) or _separate.get(connection) is handler.claims:
        return
    check = vars(connection).get(_CHECK)
    if check is None:
        if _is_handlers(handler, connection):
            return
        check = _WriteCheck(handler, connection)
    elif check.handler is handler:
        return
    check.handler, check.refusal = handler, _BEGAN_EARLIER
    check.before_statement(conn=connection, statement=statement)


def _is_handlers(handler: RunningHandler, connection: Connection) -> bool:
    # Only the handler's own task or thread finds its scoped session.
    is_known = not callable(handler.connection) or handler.runner == running_task_or_thread()
    is_known &= is_sqlalchemy(handler.connection)
    return is_known and connection in handler_connections(handler)


@event.listens_for(Session, "after_commit")
def _on_commit(session: Session, *, is_commit: bool = True) -> None:
    handler = running_handler()
    if handler and session in outer_transactions and not session.in_nested_transaction():
        handler.note_end(connections_of(session), is_commit=is_commit)


event.listen(Session, "after_rollback", partial(_on_commit, is_commit=False))


class _WriteCheck:
    """Refuses the commit of a connection's writes, while a handler that uses it runs."""

    def __init__(self, handler: RunningHandler, connection: Connection) -> None:
        vars(connection)[_CHECK] = self
        self.handler = handler
        self.refusal = _REFUSED
        self._has_written = [False]
        """For the transaction, and each of its savepoints."""
        event.listen(connection, "before_cursor_execute", self.before_statement, named=True)
        event.listen(connection, "after_cursor_execute", self._after_statement, named=True)
        event.listen(connection, "savepoint", lambda *_: self._has_written.append(False))
        event.listen(connection, "release_savepoint", partial(self._end_savepoint, is_kept=True))
        event.listen(connection, "rollback_savepoint", partial(self._end_savepoint, is_kept=False))
        event.listen(connection, "rollback", self._reset)
        event.listen(connection, "commit", self._check, insert=True)

    def before_statement(self, *, conn: Connection, statement: str, **_: object) -> None:
        """Refuse a statement on a table that the handler has committed to."""
        for parent, sql in self.handler.committed.copy():
            is_stale = parent is not conn and _database_of(parent) == _database_of(conn)
            for table in _CHANGED_TABLE.findall(sql) if is_stale else ():
                if re.search(rf"\b{table}\b", statement, re.IGNORECASE):
                    self.handler.refuse(_STALE.format(table))

    def _after_statement(self, *, cursor: Any, statement: str, context: Any, **_: object) -> None:
        self._has_written[-1] |= _has_written(cursor, statement, context)

    def _end_savepoint(self, *_: object, is_kept: bool) -> None:
        if len(self._has_written) > 1:
            is_written = self._has_written.pop()
            self._has_written[-1] |= is_written and is_kept

    def _reset(self, *_: object) -> None:
        self._has_written = [False]

    def _check(self, connection: Connection) -> None:
        handler = running_handler() if any(self._has_written) else None
        self._reset()
        if handler and not connection._is_autocommit_isolation():  # that is explicit too
            connection.connection.rollback()  # SQLAlchemy assumes that a failed commit has
            handler.refuse(self.refusal)


def _checked_connection(create: Callable[[Engine], Connection], engine: Engine) -> Connection:
    connection = create(engine)
    if (handler := running_handler()) is not None:
        _WriteCheck(handler, connection)
    elif (claims := current_claims.get()) is not None:
        _separate[connection] = claims
    return connection


wrap_connect(_checked_connection)
