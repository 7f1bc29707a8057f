"""Check the SQLite library, and keep the file in write-ahead logging (WAL) mode."""

import sqlite3
import time
from contextlib import closing, suppress
from functools import cache

from postroom.errors import StoreError, StoreUnavailable
from postroom.stores.sqlite.errors import code_of
from postroom.stores.sqlite.session import Session

_POLL_INTERVAL = 0.02
_OLDEST_LIBRARY = (3, 24)
"""The first version with ON CONFLICT clauses in INSERT."""


def require_library() -> None:
    """Raise StoreError if this Python's SQLite cannot run the store's queries."""
    if sqlite3.sqlite_version_info < _OLDEST_LIBRARY or not _has_json():
        found, needed = (
            ".".join(map(str, version))
            for version in (sqlite3.sqlite_version_info, _OLDEST_LIBRARY)
        )
        raise StoreError(
            f"this Python uses SQLite {found}, and Postroom needs {needed} or newer with the "
            "JSON functions: upgrade the SQLite library or Python"
        )


@cache
def _has_json() -> bool:
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("select * from json_each('[]')")
        return True
    return False


def keep_wal(session: Session) -> None:
    """Switch back to WAL mode if the file was replaced by a copy that does not use it.

    `VACUUM INTO` creates such copies. Without WAL, one open reader blocks all writers, including
    this switch. It is then retried on the next connection, or after an operation that finds the
    file locked.
    """
    with suppress(sqlite3.OperationalError):
        session.connection.execute("pragma journal_mode = wal")


def use_wal(session: Session) -> None:
    """Switch the file to WAL mode; polls, because SQLite does not wait for this lock."""
    deadline = time.monotonic() + session.busy_timeout
    while True:
        try:
            mode = session.connection.execute("pragma journal_mode = wal").fetchone()[0]
        except sqlite3.OperationalError as error:
            if code_of(error) != sqlite3.SQLITE_BUSY or time.monotonic() > deadline:
                raise
            time.sleep(_POLL_INTERVAL)
            continue
        if mode != "wal":
            raise StoreUnavailable(
                f"SQLite cannot use write-ahead logging here (it stays at {mode}): "
                "put the file on a local disk"
            )
        return
