"""Distinguish database outages from statement errors, by error code.

Every check looks inside wrappers: those of SQLAlchemy and Django, and any `raise ... from`, as
when an engine's `handle_error` listener translates errors.

Statement timeouts (57014), idle transaction timeouts (25P03) and exhausted memory or limits (53200,
53400) are no outages, because a handler may have caused them. asyncpg and psycopg2 report an idle
transaction timeout as a lost connection. With these clients, a message's first lost connection
counts no attempt, and each further one counts if the handler ran for longer than the timeout.
"""

import re
import sqlite3
import struct
from collections.abc import Iterator
from typing import Any

from postroom.connections.failures import mssql_errors, mysql_errors
from postroom.connections.failures.logins import (
    NOT_REACHED,
    connect_failure,
    explain_timeout,
    is_connection_limit,
)
from postroom.connections.failures.sqlstates import (
    DISK_FULL,
    IN_FAILED_TRANSACTION,
    POOLER_ERRORS,
    client_error,
    conflicting,
    django_cause,
    missing,
    outage_reason,
    sqlstate,
    unwrap,
    wrapped_by,
)
from postroom.connections.paramstyle import STYLES, translate
from postroom.errors import NoTransaction, PostroomError, StoreUnavailable
from postroom.store.failover import OtherServerError
from postroom.store.statement import Statement

FAILED = (
    "an earlier statement of the transaction failed, so the database ignores all later ones; roll "
    "it back, or roll back to a savepoint, before putting the message"
)
ROLLED_BACK = (
    "the database has rolled back the transaction after an error such as a deadlock, so its "
    "earlier writes are gone; roll back, and repeat the whole transaction"
)
_MISSING = (
    "The database of this connection has no Postroom tables, or those of another version. If it "
    "is the database of the store{place}, run `postroom init`, or `await store.migrate()`. If it "
    "is another one, first set its URL as `store` in postroom.toml, or in POSTROOM_STORE."
)
_NOT_MIGRATED = (
    "The database of this connection has no Postroom tables, or those of another version. With "
    '"postroom.integrations.django" in INSTALLED_APPS, `python manage.py migrate` creates them.'
)

_SQLITE = {
    sqlite3.SQLITE_PERM: "access to the database file is denied",
    sqlite3.SQLITE_BUSY: "the database is locked by another connection",
    sqlite3.SQLITE_LOCKED: "a table is locked by another statement",
    sqlite3.SQLITE_READONLY: "the database is read-only",
    sqlite3.SQLITE_IOERR: "the disk failed",
    sqlite3.SQLITE_CORRUPT: "the database file is damaged",
    sqlite3.SQLITE_FULL: "the disk is full",
    sqlite3.SQLITE_CANTOPEN: "the database file cannot be opened",
    sqlite3.SQLITE_PROTOCOL: "the database file could not be locked",
    sqlite3.SQLITE_NOTADB: "the file is not a database",
}
_NO_SPACE = {sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE}
"""IOERR_SHMSIZE occurs on open, because the shared-memory file also needs space."""
_LOST = "the connection to the database was lost"
_CLOSED = "the connection pool is closed"
_NO_CONNECTION = "timed out waiting for a free connection of the pool"
_NETWORK_ERRORS = (OSError, EOFError, struct.error)
"""The clients that are written in Python let these through if their socket fails or closes."""
_CLOSED_TRANSPORT = re.compile("the handler is closed|Transport does not expose socket")
"""The RuntimeErrors of uvloop, and of asyncmy and aiomysql, for a socket that is closed."""
_MYSQL_INACTIVE = 4031
_STATEMENT = "_postroom_statement"
_IS_OURS = "_postroom_is_ours"
_RECONNECT = "8s2b"
"""SQLAlchemy's error code for using an invalidated connection before a rollback."""


class FailedTransaction(NoTransaction):
    """A transaction is open, but it can only be rolled back."""


def outage(error: BaseException) -> str | None:
    """Return a reason if the error means that the database is down, locked or read-only.

    A transaction that was rolled back because of another one (`conflict`) also counts as an outage.
    Returns None if the database is working and the statement caused the error. Follows the
    `__cause__` chain.
    """
    for cause in _causes(error):
        if reason := _reason(cause):
            return reason
    return None


def network_failure(error: BaseException) -> str | None:
    """Return a reason if the error may come from the database's socket, but has no code.

    A handler raises the same errors for other servers. So this is an outage only if no handler
    has run, or if a probe of the database fails too.
    """
    if isinstance(error, PostroomError) or outage(error) is not None:
        return None
    cause = next((one for one in _causes(error) if isinstance(one, _NETWORK_ERRORS)), None)
    if cause is None:
        return None
    return f"{NOT_REACHED}: {type(cause).__name__}: {cause}".removesuffix(": ")


def conflict(error: BaseException) -> bool:
    """Return whether the transaction failed because of another one, as in a deadlock.

    Retrying the whole transaction may succeed. Follows the `__cause__` chain.
    """
    return any(
        conflicting(code_of(cause))
        or mysql_number(cause) in mysql_errors.CONFLICTS
        or _mssql_number(cause) in mssql_errors.CONFLICTS
        for cause in _causes(error)
    )


def rolled_back(error: BaseException) -> bool:
    """Return whether MySQL or SQL Server has ended the transaction with this error."""
    return (
        mysql_number(error) in mysql_errors.ROLLED_BACK
        or _mssql_number(error) in mssql_errors.ROLLED_BACK
    )


def duplicate(error: BaseException) -> bool:
    """Return whether MySQL or SQL Server refused a row because of a unique key."""
    return (
        mysql_number(error) == mysql_errors.DUPLICATE
        or _mssql_number(error) in mssql_errors.DUPLICATES
    )


def lost_savepoint(error: BaseException) -> bool:
    """Return whether MySQL or SQL Server did not find a savepoint, as after a deadlock."""
    return (
        mysql_number(error) == mysql_errors.NO_SAVEPOINT
        or _mssql_number(error) in mssql_errors.NO_SAVEPOINT
    )


def wrong_server(error: BaseException) -> bool:
    """Return whether the connection leads to a read-only server, or to a replaced primary."""
    return any(
        isinstance(cause, OtherServerError)
        or code_of(cause) == "25006"
        or mysql_number(cause) in mysql_errors.READ_ONLY
        or _mssql_number(cause) in mssql_errors.READ_ONLY
        for cause in _causes(error)
    )


def lock_timed_out(error: BaseException) -> bool:
    """Return whether a server has ended a statement's wait for another session's lock."""
    return any(
        code_of(cause) == "55P03" or mysql_number(cause) == mysql_errors.LOCK_TIMEOUT
        for cause in _causes(error)
    )


def too_many_connections(error: BaseException) -> bool:
    """Return whether a limit of the role, database, server or pooler has refused a connection."""
    return any(map(_is_connection_limit, _causes(error)))


def _is_connection_limit(error: BaseException) -> bool:
    original, code = client_error(error), code_of(error)
    is_libpq = _from("psycopg", original) or _from("psycopg2", original)
    if code in {"08P01", "XX000"} or (code is None and is_libpq):
        return is_connection_limit(original)
    return (
        code == "53300"
        or mysql_number(error) in {1040, 1203, 1226}
        or _mssql_number(error) in {10928, 17809}
    )


def disk_full(error: BaseException) -> bool:
    """Return whether the error, or one in its `__cause__` chain, means a full database disk."""
    return any(
        getattr(client_error(cause), "sqlite_errorcode", None) in _NO_SPACE
        or code_of(cause) == DISK_FULL
        or mysql_number(cause) in mysql_errors.FULL
        or _mssql_number(cause) in mssql_errors.FULL
        for cause in _causes(error)
    )


def code_of(error: BaseException) -> str | None:
    """Return the SQLSTATE of an error, or of the one that it wraps."""
    return sqlstate(client_error(error))


def caused_by_server(error: BaseException) -> bool:
    """Return whether the error is about the server or a pooler, not about schema or grants.

    A handler can cause such an error too, with a slow statement, so it is not always an outage.
    """
    # 25P03 ends a transaction that was idle for too long, as in a process that was frozen.
    in_class = (code_of(error) or "").startswith(("XX", "53", "55", "57", "25P03"))
    interrupted = _sqlite_code(error) == sqlite3.SQLITE_INTERRUPT
    return in_class or interrupted or mysql_number(error) in mysql_errors.INTERRUPTED


def connection_lost(error: BaseException) -> bool:
    """Return whether a connection to PostgreSQL has ended without a reason from the server."""
    return outage(error) in {_LOST, outage_reason("08003")}


def transaction_timed_out(error: BaseException) -> bool:
    """Return whether the server says that it has ended a transaction for being idle or long."""
    return any(
        code_of(cause) in {"25P03", "25P04"} or mysql_number(cause) == _MYSQL_INACTIVE
        for cause in _causes(error)
    )


def caused_by_setup(error: BaseException) -> bool:
    """Return whether a table, column, schema or grant is missing."""
    code, mysql, mssql = code_of(error), mysql_number(error), _mssql_number(error)
    if _sqlite_code(error) == sqlite3.SQLITE_ERROR:  # one code for most errors
        text = str(client_error(error))
        return any(part in text for part in ("no such table", "no such column", "has no column"))
    denied = code == "42501" or mysql in {1044, 1142, 1143} or mssql in {229, 230}
    return denied or missing(code) or mysql in mysql_errors.MISSING or mssql in mssql_errors.MISSING


def caused_by_data(error: BaseException) -> bool:
    """Return whether a type, limit, constraint or trigger rejected a statement's values."""
    return (
        (code_of(error) or "").startswith(("22", "23", "54", "P0"))
        or _sqlite_code(error) in (sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_CONSTRAINT)
        or mysql_number(error) in mysql_errors.BAD_DATA
        or _mssql_number(error) in mssql_errors.BAD_DATA
        or any(map(_is_data_error, unwrap(error)))
    )


def _is_data_error(error: BaseException) -> bool:
    is_named = _is(error, "DataError") or _is(error, "IntegrityError")
    return is_named or isinstance(error, ValueError | OverflowError)


def failed_statement(error: BaseException) -> str | None:
    """Return the name of the Postroom statement that raised the error or one of its causes."""
    return next(filter(None, (vars(cause).get(_STATEMENT) for cause in _causes(error))), None)


def tag_commit_error(error: Exception) -> None:
    """Name `commit` as the failed statement, unless the error names the SQL of a flush or hook."""
    coded = code_of(error) or _sqlite_code(error) or mysql_number(error) or _mssql_number(error)
    if (coded or outage(error)) and not getattr(error, "statement", None):
        vars(error).setdefault(_STATEMENT, "commit")


def _sqlite_code(error: BaseException) -> int:
    return (getattr(client_error(error), "sqlite_errorcode", None) or 0) & 0xFF


def mysql_number(error: BaseException) -> int | None:
    """Return the number of a MySQL error, or of the one that it wraps."""
    return mysql_errors.number(client_error(error))


def _mssql_number(error: BaseException) -> int | None:
    return mssql_errors.number(client_error(error))


def explain(error: Exception, statement: Statement) -> None:
    """Record the statement for `failed_statement`, and add the fix if its tables are missing.

    Errors from SQLAlchemy's preceding flush of the caller's objects are left unchanged. Raises
    NoTransaction if the statement was ignored because the transaction had already failed.
    """
    original = client_error(error)
    code = sqlstate(original)
    if code == IN_FAILED_TRANSACTION:
        raise FailedTransaction(FAILED) from error
    if statement.name and _is_ours(error, statement):
        vars(error)[_STATEMENT] = statement.name
    if code in POOLER_ERRORS:
        error.add_note(POOLER_ERRORS[code])
    at_fault = (
        getattr(original, "sqlite_errorcode", None) == sqlite3.SQLITE_ERROR
        or missing(code)
        or mysql_number(error) in mysql_errors.MISSING
        or _mssql_number(error) in mssql_errors.MISSING
    )
    if at_fault and django_cause(error) is not None:
        error.add_note(_NOT_MIGRATED)
    elif at_fault and _is_ours(error, statement):
        error.add_note(_MISSING.format(place=f", {statement.place}" if statement.place else ""))


def note_origin(error: Exception, *, is_ours: bool) -> None:
    """Tell `explain` whether Postroom's own SQL has failed, where the error's SQL cannot."""
    vars(error).setdefault(_IS_OURS, is_ours)


def _is_ours(error: Exception, statement: Statement) -> bool:
    """Return whether SQLAlchemy's failed SQL is the statement, in any style."""
    if _IS_OURS in vars(error):
        return bool(vars(error)[_IS_OURS])
    failed_sql = getattr(error, "statement", None)
    if not isinstance(failed_sql, str):  # another client, or a listener has translated the error
        return True
    return any(failed_sql == translate(statement.sql, style)[0] for style in STYLES)


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield the error and its causes."""
    seen: set[int] = set()
    cause: BaseException | None = error
    while cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        yield cause
        # The errors "connection closed" and "no such savepoint" have the real cause as context.
        follows = _is(cause, "InterfaceError") or lost_savepoint(cause)
        cause = wrapped_by(cause) or (cause.__context__ if follows else None)


def _reason(error: BaseException) -> str | None:
    if isinstance(error, StoreUnavailable):
        return error.reason
    if isinstance(error, sqlite3.Error):
        return _SQLITE.get(_sqlite_code(error))
    if (state := sqlstate(error)) is not None:
        return outage_reason(state)
    if mysql_errors.is_mysql(error):
        return mysql_errors.outage_reason(mysql_errors.number(error))
    if mssql_errors.is_mssql(error):
        return mssql_errors.outage_reason(mssql_errors.number(error))
    return _without_code(error)


def _without_code(error: BaseException) -> str | None:
    """Classify an error that a client library raised without a SQLSTATE."""
    if _from("sqlalchemy.exc", error):
        return _sqlalchemy(error)
    if _from("psycopg_pool", error) and _is(error, "PoolClosed"):
        return _CLOSED
    if _from("psycopg_pool", error):
        return explain_timeout(_NO_CONNECTION)
    if _from("psycopg2.pool", error):
        return _NO_CONNECTION
    if _from("psycopg", error) or _from("psycopg2", error):
        return _psycopg(error)
    return _unwrapped_by_client(error)


def _sqlalchemy(error: Any) -> str | None:
    original = getattr(error, "orig", None)
    if isinstance(original, BaseException):
        if (state := sqlstate(original)) is not None:
            return outage_reason(state)
        # SQLAlchemy wraps asyncpg's errors twice, and only the outer one has the attribute.
        is_invalidated = getattr(error, "connection_invalidated", False)
        return _reason(original) or (_LOST if is_invalidated else None)
    if getattr(error, "code", None) == _RECONNECT:
        return _LOST
    return _NO_CONNECTION if _is(error, "TimeoutError") else None


def _psycopg(error: BaseException) -> str | None:
    # An error without a SQLSTATE comes from the connection, not from the server.
    if _is(error, "OperationalError") or type(error).__name__ in {"DatabaseError", "InternalError"}:
        return connect_failure(str(error)) or _LOST
    return None


def _unwrapped_by_client(error: BaseException) -> str | None:
    if _from("asyncpg", error) and _is(error, "InternalClientError"):
        # The server announced the end of the session, but asyncpg has not seen the close yet.
        return _LOST
    is_closed = isinstance(error, RuntimeError) and _CLOSED_TRANSPORT.search(str(error))
    return _LOST if is_closed else None


def _from(module: str, error: BaseException) -> bool:
    return any(
        base.__module__ == module or base.__module__.startswith(f"{module}.")
        for base in type(error).__mro__
    )


def _is(error: BaseException, name: str) -> bool:
    return any(base.__name__ == name for base in type(error).__mro__)
