"""Recognise refused PostgreSQL connections that have no error code of their own.

libpq reports a failed connection without its SQLSTATE, and PgBouncer uses one code for most errors.
"""

import logging
import re
import time

from postroom._internal.credentials import DATABASE_REFUSED

NOT_REACHED = "the database could not be reached"
_REJECTED = re.compile(
    r"authentication failed|no password supplied|no such user"
    r'|role "[^"]*" (?:does not exist|is not permitted to log in)'
)
_LIMIT = re.compile(
    r"too many (?:connections|clients)|connection slots are reserved"
    r"|no more connections allowed|max client(?:s| connections) reached",  # PgBouncer, Supavisor
    re.IGNORECASE,
)
_SERVER_REPLY = re.compile(r"failed: [^\s:]+ ?:  (.+)")
"""libpq quotes the server after its severity, which may be translated, and two spaces."""
_NOT_CONNECTED = re.compile(
    r"connection to server (?:at|on) |could not translate host name|failed to resolve host"
    r"|connection timeout expired"
)
_TLS_PROBLEM = re.compile(
    r"(?:could not \w+ |root |server )*(?:certificate|private key) (?:file|for|verify) .*"
    r"|server does not support SSL"
)
_POOL_RETRY_SECONDS = 180.0
"""Longer than psycopg_pool's longest default pause between two attempts to connect."""


def is_rejected_login(error: BaseException) -> bool:
    """Return whether a connection error's text reports rejected credentials."""
    return _REJECTED.search(str(error)) is not None


def is_connection_limit(error: BaseException) -> bool:
    """Return whether a connection error's text reports that no connection is left."""
    return _LIMIT.search(str(error)) is not None


def connect_failure(text: str) -> str | None:
    """Return why libpq could not connect; None if its error is not about connecting."""
    if _REJECTED.search(text):
        return DATABASE_REFUSED
    if not _NOT_CONNECTED.search(text):
        return None
    if reply := _SERVER_REPLY.search(text):
        return f"the database refused the connection: {reply[1].strip()}"
    if problem := _TLS_PROBLEM.search(text):
        return f"TLS could not be set up: {problem[0].strip()}"
    return NOT_REACHED


class _PoolLog(logging.Filter):
    """Notes why psycopg_pool cannot connect: it logs the error, and callers only get a timeout."""

    rejected_until = 0.0
    reason: str | None = None

    def filter(self, record: logging.LogRecord) -> bool:
        """Let every record pass."""
        if str(record.msg).startswith("error connecting"):
            self.reason = connect_failure(record.getMessage())
            self.rejected_until = time.monotonic() + _POOL_RETRY_SECONDS if self.reason else 0.0
        return True


_pool_log = _PoolLog()


def explain_timeout(reason: str) -> str:
    """Add why a pool of psycopg has lately failed to connect. The first call starts watching."""
    logging.getLogger("psycopg.pool").addFilter(_pool_log)  # noqa: TID251
    if time.monotonic() >= _pool_log.rejected_until:
        return reason
    if _pool_log.reason == DATABASE_REFUSED:
        return f"{reason}; {DATABASE_REFUSED} of a psycopg pool"
    return f"{reason}; when a psycopg pool last failed to connect, {_pool_log.reason}"
