"""Classify PostgreSQL errors by SQLSTATE, never by message text."""

import asyncpg

from postroom.connections.failures.redaction import error_text
from postroom.connections.failures.sqlstates import (
    STATEMENT_TIMEOUT,
    missing,
    outage_reason,
    sqlstate,
)
from postroom.errors import StoreError, StoreUnavailable

CLIENT_ERRORS = (
    asyncpg.PostgresError,
    asyncpg.InterfaceError,
    # Raised on the next use of a connection that the server has closed.
    asyncpg.InternalClientError,
    OSError,
    EOFError,
    TimeoutError,
)
"""Every error that asyncpg can raise."""
CONNECT_ERRORS = (asyncpg.PostgresError, asyncpg.ClientConfigurationError, OSError)
"""Those of a new connection that name their cause; any other means that it has ended."""

_RETRYABLE = {"40001", "40P01"}
_READ_ONLY = "25006"
_LOCK_NOT_AVAILABLE = "55P03"
_STORE_OUTAGES = {
    "53200": "the server is out of memory",
    "53400": "a configured limit of the server was reached",
    "57014": STATEMENT_TIMEOUT,
    "25P03": "an idle transaction timed out, probably because this process was suspended",
    "25P04": "a transaction timed out",
    "XX000": "the server or its pooler reported an internal error",
}
"""Outages for the store, whose transactions are short; a handler may cause these errors itself."""


def is_retryable(error: BaseException) -> bool:
    """Whether an immediate retry of the transaction is likely to succeed."""
    return sqlstate(error) in _RETRYABLE


def is_connection_lost(error: BaseException) -> bool:
    """Whether to close all connections to this server, because it is down or was demoted."""
    state = sqlstate(error) or ""
    if not state:
        return True
    return state == _READ_ONLY or state.startswith(("08", "57P", "25P0"))


def is_read_only(error: BaseException) -> bool:
    """Whether the server refused a write because it is read-only."""
    return sqlstate(error) == _READ_ONLY


def is_statement_outdated(error: BaseException) -> bool:
    """Whether a prepared statement no longer fits a table that was altered."""
    return isinstance(error, asyncpg.InvalidCachedStatementError)


def is_lock_timeout(error: BaseException) -> bool:
    """Whether another transaction held a lock for too long."""
    return sqlstate(error) == _LOCK_NOT_AVAILABLE


def is_schema_mismatch(error: BaseException) -> bool:
    """Whether a table, column or schema is missing."""
    return missing(sqlstate(error))


def translate(error: BaseException, location: str) -> StoreError:
    """Return the matching store error, with a fix if known; raise it from the original."""
    state, text = sqlstate(error) or "", error_text(error)
    if (reason := _STORE_OUTAGES.get(state) or outage_reason(state)) is not None:
        return StoreUnavailable(f"{location}: {reason} ({state}: {text})")
    if state:
        return StoreError(f"{location}: {text} ({state})")
    if isinstance(error, TimeoutError):
        return StoreUnavailable(f"{location}: timed out; is the server up and reachable?")
    if isinstance(error, ValueError) and isinstance(error, asyncpg.InterfaceError):
        return StoreError(f"{location}: {error}")
    return StoreUnavailable(f"{location}: {str(error) or type(error).__name__}")
