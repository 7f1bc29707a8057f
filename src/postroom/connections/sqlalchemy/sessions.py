"""Choose the connection of a SQLAlchemy session, and refuse a commit that would not be atomic.

A session opens one connection for each engine that it uses, and commits them one after the other.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cache, partial
from operator import itemgetter
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

import sqlalchemy
from sqlalchemy import Connection, Engine, event, table, update
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import greenlet_spawn

from postroom._internal.logs import get_logger
from postroom.connections.detect import require_release
from postroom.errors import PutRefused

require_release("SQLAlchemy", sqlalchemy.__version__, (2, 1))

INTERNAL = "postroom_statement"
"""The execution option that marks Postroom's own statements."""

_log = get_logger("postroom.connections.sessions")
_FIRST = itemgetter(0)
_WRITE = update(table("postroom_outbox"))
_OWN_TABLES = ("outbox", "inbox", "unique", "debounce", "version", "start", "lane")
"""Without their prefix, which only Postroom's own statements show here."""
_WRITE_LOCKS = (
    "select relname from pg_locks left join pg_class on pg_class.oid = relation "
    "where pid = pg_backend_pid() and locktype = 'relation' "
    "and mode not in ('AccessShareLock', 'RowShareLock') "
    "and coalesce(relkind, 'r') in ('r', 'p', 'f', 'm')"
)
_IDENTITY = {
    "postgresql": "select current_database(), extract(epoch from pg_postmaster_start_time())::text",
    "sqlite": "select file from pragma_database_list where name = 'main'",
}
_FIX = (
    "Make the engine of the business data the session's default: sessionmaker(engine, binds=...), "
    "or return it from get_bind() when `mapper` is None. A producer can also use "
    "put(session.connection(bind_arguments={'mapper': YourModel}), ...) or "
    "SessionOutbox(store, bind_arguments={'mapper': YourModel})"
)
UNBOUND = f"the session names no engine for the outbox and inbox. {_FIX}"


@dataclass(slots=True)
class _Usage:
    """How the application uses a connection that has outbox or inbox rows."""

    explicit: bool
    """The application named this connection."""
    written: bool
    """It has business writes too."""
    is_routed: bool
    """The session's own `get_bind` has chosen it."""
    own_statements: set[str] = field(default_factory=set)

    def note(self, *, conn: Connection, statement: str, context: Any, **_: object) -> None:
        if context is None:
            return
        if context.execution_options.get(INTERNAL):
            self.own_statements.add(statement)
        # SQLite does not tell which tables raw SQL has written.
        elif context.is_crud or (context.is_text and conn.dialect.name == "sqlite"):
            self.written = True

    def note_rollback(self, *_: object) -> None:
        """The locks of a write are gone after a rollback to its savepoint."""
        self.written = True

    def has_business_writes(self, connection: Connection) -> bool:
        if self.written or connection.dialect.name != "postgresql":
            return self.written
        own_words = set(re.findall(r"\w+", " ".join(self.own_statements)))
        own_tables = {word for word in own_words if word.endswith(_OWN_TABLES)}
        return not own_tables.issuperset(connection.exec_driver_sql(_WRITE_LOCKS).scalars().all())


_joined: WeakKeyDictionary[SessionTransaction, dict[Connection, _Usage]] = WeakKeyDictionary()
queued_writes: WeakKeyDictionary[Connection, Callable[[], None]] = WeakKeyDictionary()
"""By a session's connection: writes the messages that wait for the commit, ahead of a later put."""
_outer_checks: WeakKeyDictionary[Connection, list[Callable[[], bool]]] = WeakKeyDictionary()
_guarded: WeakSet[Session] = WeakSet()
outer_transactions: WeakKeyDictionary[Session, SessionTransaction] = WeakKeyDictionary()
"""By a session whose commits end only savepoints: the real transaction."""
savepoint_connections: WeakSet[Connection] = WeakSet()
"""The connections on which such a session has opened a savepoint, in a real transaction."""


def write_bind(session: Session, arguments: Mapping[str, Any]) -> Engine | Connection:
    """Return the session's bind for writes, which a read/write router may choose separately."""
    if not overrides_get_bind(session) or "bind" in arguments:
        return arguments.get("bind") or session.get_bind(**arguments)
    # Routers recognize a write by this flag or by the clause, as SQLAlchemy's manual shows.
    flushing, session._flushing = session._flushing, True  # noqa: SLF001
    try:
        return session.get_bind(**{"clause": _WRITE, **arguments})
    except Exception:  # noqa: BLE001 - a router may expect a mapper, or one of its own tables
        session._flushing = flushing  # noqa: SLF001
        try:
            return session.get_bind(**arguments)
        except Exception as error:
            raise UnboundExecutionError(f"get_bind() failed: {error!r}") from error
    finally:
        session._flushing = flushing  # noqa: SLF001


def join(session: Session, arguments: Mapping[str, Any]) -> Connection:
    """Return the connection for outbox and inbox rows, and check the session when it commits."""
    bind = write_bind(session, arguments)
    connection = session.connection(bind_arguments={"bind": bind})
    transaction = session.get_transaction()
    if transaction is None or session.twophase:
        return connection
    joined = _joined.setdefault(transaction, {})
    may_span = _may_span(session)
    if connection not in joined:
        if not arguments:
            # A second connection to the same database would wait for the locks of the first.
            for earlier in joined:
                if _same_database(earlier, connection):
                    return earlier
        joined[connection] = _usage(
            session, connection, explicit=bool(arguments), may_span=may_span
        )
    if _is_committing(session):
        if may_span:
            _check(session)  # too late for a listener
    elif _last_commit_listener(session) is not check_unless_guarded and session not in _guarded:
        _guarded.add(session)
        event.listen(session, "before_commit", _check)
    return connection


def check_unless_guarded(session: Session) -> None:
    """A `before_commit` listener for all sessions, because adding one to each is slow.

    The check must come last, so `join` still guards a session that has later listeners.
    """
    if session not in _guarded:
        _check(session)


def _last_commit_listener(session: Session) -> object:
    return [None, *session.dispatch.before_commit][-1]


def has_commit_listener(session: Any) -> bool:
    """Return whether the application listens to the session's `before_commit`."""
    return not all(map(is_own_listener, sync_target(session).dispatch.before_commit))


def is_own_listener(listener: object) -> bool:
    """Return whether the listener is one of Postroom's."""
    return str(getattr(listener, "__module__", "")).startswith("postroom.")


def joined_before(session: Session) -> Connection | None:
    """Return what `join` has returned in this transaction, if it would only do so again."""
    transaction = session._transaction  # noqa: SLF001 - the innermost one
    joined = None if transaction is None else _joined.get(transaction)
    if transaction is None or not joined or len(joined) > 1 or not transaction.is_active:
        return None
    ((connection, usage),) = joined.items()
    if usage.is_routed or transaction._current_fn is not None:  # noqa: SLF001
        return None
    return connection if connection.engine is session.bind else None


def joined_connections(session: Session) -> list[Connection]:
    """Return the connections that `join` has returned in this transaction."""
    transaction = session.get_transaction()
    return [] if transaction is None else list(_joined.get(transaction, ()))


def connections_of(session: Session) -> set[Connection]:
    """Return the connections that the session's transaction has opened."""
    outer = outer_transactions.get(session) if outer_transactions else None
    transaction = outer or session.get_transaction()
    opened = () if transaction is None else tuple(transaction._connections.values())  # noqa: SLF001
    return set(map(_FIRST, opened))


def _usage(session: Session, connection: Connection, *, explicit: bool, may_span: bool) -> _Usage:
    if not may_span:
        return _Usage(explicit, written=True, is_routed=False)  # saves a round trip
    written = has_written(connection) is not False
    usage = _Usage(explicit, written, is_routed=overrides_get_bind(session))
    if not usage.written:
        event.listen(connection, "before_cursor_execute", usage.note, named=True)
        event.listen(connection, "rollback_savepoint", usage.note_rollback)
    return usage


def _check(session: Session) -> None:
    """Raise PutRefused if business writes would commit separately from Postroom's rows."""
    transaction = session.get_transaction()
    joined = None if transaction is None else _joined.get(transaction)
    if not joined or not _may_span(session):
        return
    if not session._flushing:  # noqa: SLF001
        session.flush()
    for other in connections_of(session) - joined.keys():
        written = has_written(other)
        if written is False:
            continue
        for ours, usage in joined.items():
            if written and (
                not usage.has_business_writes(ours)
                or (not usage.explicit and _same_database(other, ours))
            ):
                raise PutRefused(
                    f"the session wrote on a second connection (to {_database(other)}), which "
                    f"commits separately from the outbox and inbox; nothing was committed. {_FIX}"
                )
            if not usage.explicit:
                _warn_once(_database(other))


@cache
def _warn_once(database: str) -> None:
    _log.warning(
        "the session also uses %s; writes there commit separately from the outbox and inbox. %s",
        database,
        _FIX,
    )


def has_written(connection: Connection) -> bool | None:
    """Return whether its transaction has changed anything; None for other databases."""
    if connection.dialect.name == "postgresql":
        return connection.exec_driver_sql("select txid_current_if_assigned()").scalar() is not None
    if connection.dialect.name == "sqlite":
        driver: Any = connection.connection.driver_connection
        # SQLite counts changes per connection, not per transaction: false positives are possible.
        return bool(
            driver.in_transaction and connection.exec_driver_sql("select total_changes()").scalar()
        )
    return None


def _same_database(one: Connection, other: Connection) -> bool:
    """Ask the servers if the URLs differ: a pooler or an alias may lead to the same database."""
    if _database(one) == _database(other):
        return True
    query = _IDENTITY.get(one.dialect.name)
    if query is None or other.dialect.name != one.dialect.name:
        return False
    first, second = (each.exec_driver_sql(query).one() for each in (one, other))
    return first == second and all(first)  # an in-memory SQLite database has no file name


def _database(connection: Connection) -> str:
    url = connection.engine.url
    port = f":{url.port}" if url.port else ""
    return f"{url.get_backend_name()}://{url.host or ''}{port}/{url.database or ''}"


def check_outer_commit(
    transaction: SessionTransaction, connection: Connection, has_unwritten: Callable[[], bool]
) -> None:
    """If a session has joined another's transaction, refuse its commit without the messages."""
    _, _, owns_transaction, _ = transaction._connections[connection]  # noqa: SLF001
    if not owns_transaction:
        _add_outer_check(connection, has_unwritten)


def check_bound_commits(session: Session, has_unwritten: Callable[[], bool]) -> None:
    """The same for the connections that it is bound to, even if it has not used them yet."""
    for bind in (session.bind, *session.binds.values()):
        if isinstance(bind, Connection) and bind.in_transaction():
            _add_outer_check(bind, has_unwritten)


def _add_outer_check(connection: Connection, has_unwritten: Callable[[], bool]) -> None:
    _outer_checks.setdefault(connection, []).append(has_unwritten)
    if not event.contains(connection, "commit", _check_outer):
        event.listen(connection, "commit", _check_outer)
        event.listen(connection, "rollback", lambda ended: _outer_checks.pop(ended, None))


def _check_outer(connection: Connection) -> None:
    if any(has_unwritten() for has_unwritten in _outer_checks.pop(connection, ())):
        connection.connection.rollback()  # SQLAlchemy assumes that a failed commit has done this
        raise PutRefused(
            "a session on this connection has messages that only its own commit writes; nothing "
            "was committed. Call session.commit() before the connection commits"
        )


def check_commit(target: Any, check: Callable[[], None]) -> Callable[[], None]:
    """Let `check` refuse the commit of a session or connection, after the session's listeners.

    Returns a function that removes the check.
    """
    target = sync_target(target)
    connections = connections_of(target) if isinstance(target, Session) else {target}

    def before_commit(connection: Connection) -> None:
        try:
            check()
        except Exception:
            connection.connection.rollback()  # as in `_check_outer`
            raise

    def remove() -> None:
        for connection in connections:
            event.remove(connection, "commit", before_commit)

    for connection in connections:
        event.listen(connection, "commit", before_commit)
    return remove


def refuse_commit(target: Any, reason: str) -> None:
    """Make the commit of a session's or connection's transaction raise TypeError."""
    target = sync_target(target)
    is_refused = True

    def check(*_: object) -> None:
        if is_refused:
            raise TypeError(reason)

    def end(_: object = None, transaction: SessionTransaction | None = None) -> None:
        nonlocal is_refused
        if transaction is None or transaction.parent is None:
            is_refused = False

    def check_and_end() -> None:
        try:
            check()
        finally:
            end()

    if isinstance(target, Connection):
        check_commit(target, check_and_end)
        event.listen(target, "rollback", end)
    elif isinstance(target, Session):
        check_commit(target, check)
        event.listen(target, "after_transaction_end", end)
        # During a commit it is too late for `before_commit`, but its flush may still connect.
        event.listen(target, "after_begin" if _is_committing(target) else "before_commit", check)


def wrap_connect(wrapper: Callable[[Callable[[Engine], Connection], Engine], Connection]) -> None:
    """Pass each `connect` of every engine through the wrapper.

    An `engine_connect` listener would slow down each statement, and a `checkout` listener cannot be
    added to a pool that other threads are using.
    """
    engines: Any = Engine
    engines._connection_cls = staticmethod(partial(wrapper, engines._connection_cls))  # noqa: SLF001


def sync_target(target: Any) -> Any:
    """Return the `Session` or `Connection` behind a scoped or async one."""
    if callable(target):  # a scoped session
        target = target()
    target = getattr(target, "sync_session", target)
    return getattr(target, "sync_connection", target)


async def collect_events(target: Any, *, awaited: bool) -> None:
    """Let each `SessionOutbox` of a session, which is in a higher layer, collect its events now."""
    session = sync_target(target)
    if not isinstance(session, Session):
        return
    for outbox in [key for key in session.info if hasattr(key, "_collect_now")]:
        collect = outbox._collect_now  # noqa: SLF001
        if awaited:
            await greenlet_spawn(collect, session)
        else:
            collect(session)


def joins_connection(session: Session) -> bool:
    """Return whether it is bound to a connection, whose owner may commit without the session."""
    return any(isinstance(bind, Connection) for bind in (session.bind, *session.binds.values()))


def _may_span(session: Session) -> bool:
    return bool(session.binds) or overrides_get_bind(session) or len(connections_of(session)) > 1


def overrides_get_bind(session: Session) -> bool:
    """Return whether the session chooses its engines itself."""
    return getattr(session.get_bind, "__func__", None) is not Session.get_bind


def _is_committing(session: Session) -> bool:
    """Return whether this runs inside a state change, such as a `before_commit` listener."""
    outer = getattr(session.get_transaction(), "_current_fn", None)
    nested = getattr(session.get_nested_transaction(), "_current_fn", None)
    return outer is not None or nested is not None
