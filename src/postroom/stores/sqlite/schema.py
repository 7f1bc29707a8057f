"""Apply migrations to an SQLite file and read its schema version."""

import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from datetime import timedelta

from postroom.errors import StoreError, StoreUnavailable
from postroom.stores.sql.migrations import check_not_newer
from postroom.stores.sql.queries import Migration
from postroom.stores.sqlite.errors import code_of
from postroom.stores.sqlite.session import Session

_PAUSE = 0.02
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


def _has_json() -> bool:
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("select * from json_each('[]')")
        return True
    return False


def version_of(session: Session) -> int:
    """Return the schema version, or 0 if there are no tables."""
    if not session.value("tables"):
        return 0
    return int(session.value("version") or 0)


def migrate(
    session: Session, migrations: Sequence[Migration], busy: timedelta, place: object
) -> list[str]:
    """Apply pending migrations, each in its own transaction; return their names.

    Raises SchemaMismatch, and changes nothing, if the schema is newer than these migrations.
    """
    check_not_newer(version_of(session), migrations, place)
    _use_wal(session, time.monotonic() + busy.total_seconds())
    applied = []
    for migration in migrations:
        with session.writing():
            # Checked under the lock, because another process may have just applied it.
            if version_of(session) >= migration.version:
                continue
            for statement in statements(migration.sql):
                session.connection.execute(statement)
            session.change(
                "migrated",
                version=migration.version,
                name=migration.name,
                applied_at=session.now(),
            )
        applied.append(migration.name)
    return applied


def printed(migrations: Sequence[Migration], migrated: str) -> str:
    """Return an SQL script that is equivalent to `migrate` on an empty file."""
    parts = ["pragma journal_mode = wal;\n"]
    for migration in migrations:
        record = (
            migrated.replace(":version", str(migration.version))
            .replace(":name", f"'{migration.name}'")
            .replace(":applied_at", "cast(strftime('%s', 'now') as integer) * 1000000")
        )
        parts.append(f"begin immediate;\n\n{migration.sql.strip()}\n\n{record};\ncommit;\n")
    return "\n".join(parts)


def statements(script: str) -> Iterator[str]:
    """Split a script into statements, because `executescript` would commit the transaction."""
    statement = ""
    for line in script.splitlines(keepends=True):
        statement += line
        if line.rstrip().endswith(";") and sqlite3.complete_statement(statement):
            yield statement
            statement = ""


def keep_wal(session: Session) -> None:
    """Switch back to WAL mode if the file was replaced by a copy that does not use it.

    `VACUUM INTO` creates such copies. Without WAL, one open reader blocks all writers, including
    this switch. It is then retried on the next connection, or after an operation that finds the
    file locked.
    """
    with suppress(sqlite3.OperationalError):
        session.connection.execute("pragma journal_mode = wal")


def _use_wal(session: Session, deadline: float) -> None:
    """Switch the file to WAL mode; polls, because SQLite does not wait for this lock."""
    while True:
        try:
            mode = session.connection.execute("pragma journal_mode = wal").fetchone()[0]
        except sqlite3.OperationalError as error:
            if code_of(error) != sqlite3.SQLITE_BUSY or time.monotonic() > deadline:
                raise
            time.sleep(_PAUSE)
            continue
        if mode != "wal":
            raise StoreUnavailable(
                f"SQLite cannot use write-ahead logging here (it stays at {mode}): "
                "put the file on a local disk"
            )
        return
