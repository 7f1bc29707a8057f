"""Classify database errors by SQLSTATE."""

from collections.abc import Iterator

from postroom._internal.credentials import DATABASE_REFUSED
from postroom.connections.failures import mssql_errors, mysql_errors
from postroom.connections.failures.logins import is_rejected_login
from postroom.errors import PostroomError

IN_FAILED_TRANSACTION = "25P02"
_POOLER_ERROR = "08P01"
_WRONG_PASSWORD = "28P01"  # noqa: S105 - an error code
STATEMENT_TIMEOUT = "a statement timed out or was cancelled"
"""The reason in a store's error, by which `doctor` chooses its advice."""
DISK_FULL = "53100"
_SERIALIZATION = "40001"
UNIQUE_VIOLATION = "23505"
_CONFLICTS = {
    _SERIALIZATION: "serialization failure: the transaction was rolled back",
    "40P01": "deadlock: the transaction was rolled back",
    "55P03": "lock timeout: look for a transaction that stays open",
}
POOLER_ERRORS = dict.fromkeys(
    ("26000", "42P05"),
    "a prepared statement is missing or exists already, as behind a transaction pooler: connect "
    "with prepare_threshold=None (psycopg) or statement_cache_size=0 (asyncpg); for SQLAlchemy see "
    "docs/drivers/postgresql.md#connection-poolers",
)
_OUTAGES = {
    **_CONFLICTS,
    **POOLER_ERRORS,
    "25006": "the database is read-only: a standby, or a primary that was demoted",
    "28000": DATABASE_REFUSED,
    _WRONG_PASSWORD: DATABASE_REFUSED,
    "3D000": "the database does not exist: create it, or correct the URL",
    "53000": "the database is out of resources",
    DISK_FULL: "the disk of the database is full: free some space",
    "53300": (
        "the database has too many connections: raise max_connections or the CONNECTION LIMIT of "
        "the role or database, or use a pooler"
    ),
    "57P01": "the database is shutting down, or an administrator terminated the connection",
    "57P02": "the database crashed and is recovering",
    "57P03": "the database is starting up or shutting down",
    "57P04": "the database was dropped",
    "57P05": "the connection was idle for too long, and the database ended it",
}
_CLASSES = {
    "08": "the connection to the database failed or was lost",
    "57P": "the database is unavailable",
    "58": "the database server had a system or I/O error",
}
_MISSING = {"42P01", "42703", "3F000"}
_CLIENTS = {"sqlite3", "psycopg", "psycopg2", "asyncpg"}


def wrapped_by(error: BaseException) -> BaseException | None:
    """Return the error that SQLAlchemy, Django or the application has turned into this one."""
    original = getattr(error, "orig", None)
    return original if isinstance(original, BaseException) else error.__cause__


def unwrap(error: BaseException) -> Iterator[BaseException]:
    """Yield the error and those that it wraps, down to the database client's own.

    It also ends at an error of Postroom, which has already decided what its cause means.
    """
    seen: set[int] = set()
    current: BaseException | None = error
    while current is not None and id(current) not in seen:
        seen.add(id(current))
        yield current
        if isinstance(current, PostroomError) or _is_from_client(current):
            return
        current = wrapped_by(current)


def client_error(error: BaseException) -> BaseException:
    """Return the database client's own error inside any wrappers, or else the error itself."""
    *_, innermost = unwrap(error)
    return innermost if _is_from_client(innermost) else error


def _is_from_client(error: BaseException) -> bool:
    packages = {base.__module__.partition(".")[0] for base in type(error).__mro__}
    return (
        not packages.isdisjoint(_CLIENTS)
        or mysql_errors.is_mysql(error)
        or mssql_errors.is_mssql(error)
        or any(isinstance(getattr(error, name, None), str) for name in ("sqlstate", "pgcode"))
    )


def sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE of a PostgreSQL error from any supported client, or None."""
    error = django_cause(error) or error
    if mysql_errors.is_mysql(error):  # its SQLSTATE is too coarse, and means something else
        return None
    for name in ("sqlstate", "pgcode"):
        code = getattr(error, name, None)
        if isinstance(code, str) and len(code) == len(IN_FAILED_TRANSACTION):
            if code == _POOLER_ERROR and is_rejected_login(error):
                return _WRONG_PASSWORD
            # Concurrent `CREATE TABLE IF NOT EXISTS` can cause a unique violation in the catalog.
            # Treat it as a conflict, because a retry succeeds.
            return _SERIALIZATION if code == UNIQUE_VIOLATION and _of_the_catalog(error) else code
    return None


def django_cause(error: BaseException) -> BaseException | None:
    """Return the driver's error that Django has wrapped; None for any other error."""
    return error.__cause__ if type(error).__module__ == "django.db.utils" else None


def _of_the_catalog(error: BaseException) -> bool:
    """Return whether the error concerns a PostgreSQL system catalog."""
    # asyncpg has the schema on the error itself; libpq-based clients have it in `diag`.
    return getattr(getattr(error, "diag", error), "schema_name", None) == "pg_catalog"


def outage_reason(code: str) -> str | None:
    """Return a reason if the code means that the database is unavailable, otherwise None."""
    if code in _OUTAGES:
        return _OUTAGES[code]
    return next((reason for prefix, reason in _CLASSES.items() if code.startswith(prefix)), None)


def is_transient(error: BaseException | None) -> bool:
    """Return whether this error at startup is likely to resolve without intervention.

    True if the server is starting, out of resources or unreachable. False if it rejects the
    credentials or has no such database.
    """
    if error is None:
        return False
    cause = client_error(error)
    if (code := sqlstate(cause)) is None:
        return (
            mysql_errors.number(cause) in mysql_errors.TRANSIENT
            or mssql_errors.number(cause) in mssql_errors.TRANSIENT
            # A store wraps a client's error about a closed socket in ConnectionError.
            or isinstance(error, OSError | EOFError)
            or isinstance(cause, OSError | EOFError)
        )
    return code.startswith(("08", "53", "57P", "XX000"))  # a full pooler answers XX000


def conflicting(code: str | None) -> bool:
    """Return whether the transaction failed because of another one; a retry may succeed."""
    return code in _CONFLICTS


def missing(code: str | None) -> bool:
    """Return whether a table, column or schema does not exist."""
    return code in _MISSING
