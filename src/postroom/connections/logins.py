"""Recognise rejected PostgreSQL logins that have no error code of their own.

libpq reports a failed connection without its SQLSTATE, and PgBouncer uses one code for most errors.
"""

import logging
import re
import time

from postroom._internal.credentials import DATABASE_REFUSED

_REJECTED = re.compile(
    r"authentication failed|no password supplied|no such user"
    r'|role "[^"]*" (?:does not exist|is not permitted to log in)'
)
_POOL_RETRY_SECONDS = 180.0
"""Longer than psycopg_pool's longest default pause between two attempts to connect."""


def is_rejected_login(error: BaseException) -> bool:
    """Return whether a connection error's text reports rejected credentials."""
    return _REJECTED.search(str(error)) is not None


class _PoolLog(logging.Filter):
    """Notes why psycopg_pool cannot connect: it logs the error, and callers only get a timeout."""

    rejected_until = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        """Let every record pass."""
        if str(record.msg).startswith("error connecting"):
            rejected = _REJECTED.search(record.getMessage())
            self.rejected_until = time.monotonic() + _POOL_RETRY_SECONDS if rejected else 0.0
        return True


_pool_log = _PoolLog()


def explain_timeout(reason: str) -> str:
    """Add that a pool of psycopg was rejected lately, if so. The first call starts watching."""
    logging.getLogger("psycopg.pool").addFilter(_pool_log)
    if time.monotonic() < _pool_log.rejected_until:
        return f"{reason}; {DATABASE_REFUSED} of a psycopg pool"
    return reason
