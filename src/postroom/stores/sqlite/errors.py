"""Classify SQLite errors by result code, never by message text."""

import sqlite3
from datetime import timedelta
from pathlib import Path

from postroom.errors import StoreError, StoreUnavailable

_FIXES = {
    sqlite3.SQLITE_READONLY: "it is read-only: check the permissions of the file and its directory",
    sqlite3.SQLITE_IOERR: "reading or writing failed: check the disk",
    sqlite3.SQLITE_CANTOPEN: "it cannot be opened: check the path and the permissions",
    sqlite3.SQLITE_FULL: "the disk is full: free some space",
    sqlite3.SQLITE_PERM: "access is not permitted: check the permissions",
    sqlite3.SQLITE_PROTOCOL: "the lock protocol failed: is it on a network file system?",
    sqlite3.SQLITE_NOMEM: "out of memory",
}
_RECONNECT = frozenset(_FIXES) - {sqlite3.SQLITE_FULL} | {
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_CORRUPT,
}


def code_of(error: sqlite3.Error) -> int | None:
    """Return the primary result code, or None if Python raised the error rather than SQLite."""
    code = getattr(error, "sqlite_errorcode", None)
    return None if code is None else code & 0xFF


def needs_reconnect(error: sqlite3.Error) -> bool:
    """Whether the connection may stay broken even after the cause is fixed."""
    return code_of(error) in _RECONNECT


def translate(error: sqlite3.Error, path: Path, busy: timedelta) -> StoreError:
    """Return the matching store error, with a fix if known; raise it from the original."""
    code = code_of(error)
    if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_IOERR_SHMSIZE:
        # The first process to open the file creates its shared memory file, which needs disk space.
        code = sqlite3.SQLITE_FULL
    if code in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}:
        return StoreUnavailable(
            f"another connection has held the write lock for {busy.total_seconds():g} s: {path}; "
            "look for a transaction that stays open, also in this process: a handler or task holds "
            "the lock while it runs, unless it has transaction=False"
        )
    if code in _FIXES:
        return StoreUnavailable(f"{path}: {_FIXES[code]} ({error})")
    if code == sqlite3.SQLITE_NOTADB:
        return StoreError(f"{path} is not an SQLite database; is the path right?")
    if code == sqlite3.SQLITE_CORRUPT:
        return StoreError(f"{path} is corrupt: restore it from a backup ({error})")
    if str(error).startswith("no such index"):
        return StoreError(f"{path}: {error}; create it again, as `postroom schema` prints it")
    return StoreError(f"{path}: {error}")
