"""Classify the errors of SQL Server by number."""

import re

from postroom._internal.credentials import DATABASE_REFUSED, REFUSED

DUPLICATES = (2601, 2627)
NO_SAVEPOINT = (3903, 6401)
"""A rollback to a savepoint found no transaction, or no such savepoint."""

_PACKAGES = {"pymssql", "pyodbc"}
_ODBC_NUMBER = re.compile(r"\((\d+)\) \(SQL\w+\)(?:$|; \[)")
"""pyodbc has no attribute for the number: it appends it, and the ODBC function, to the message."""
_CANNOT_OPEN, _LOGIN_FAILED = 4060, 18456
_NOT_REACHED, _TIMED_OUT, _DEAD = 20009, 20003, 20047
"""FreeTDS numbers, which also stand for the same failures of an ODBC driver."""
_ODBC_STATES = {"08001": _NOT_REACHED, "HYT00": _TIMED_OUT, "HYT01": _TIMED_OUT}
_ABORTED = (3947, 3948, 3960, 3966, 41301, 41302, 41305, 41325, 41839)
CONFLICTS = {
    1205: "deadlock: the transaction was rolled back",
    1222: "lock timeout: look for a transaction that stays open",
    **dict.fromkeys(_ABORTED, "serialization failure: the transaction was rolled back"),
    3961: "a table was altered during the transaction",
}
"""The transaction failed because of another one; a retry may succeed."""
READ_ONLY = dict.fromkeys(
    (652, 978, 3906, 3908), "the database is read-only: a replica, or a primary that was demoted"
)
FULL = dict.fromkeys(
    (1101, 1105, 9002, 40544), "the disk or the log of the database is full: free some space"
)
LOST = {
    **dict.fromkeys((20004, 20006, 20017, _DEAD), "the connection to the database was lost"),
    596: "an administrator terminated the connection",
    6005: "the database is shutting down",
    _TIMED_OUT: "the database did not respond in time",
}
_UNAVAILABLE = (
    *(615, 921, 922, 926, 927, 941, 942, 952, 976, 982, 983, 988, 3953, 4221, 18401),
    *(40143, 40197, 40540, 40613),
)
_OVERLOADED = (
    *(701, 1204, 3950, 8645, 8651, 10928, 10929, 10930, 10936, 17809),
    *(40501, 40642, 40675, 40825, 45168, 49918, 49919, 49920),
)
TRANSIENT = {
    **LOST,
    **FULL,
    **dict.fromkeys((20002, _NOT_REACHED), "the database could not be reached"),
    **dict.fromkeys(_UNAVAILABLE, "the database is unavailable"),
    **dict.fromkeys(_OVERLOADED, "the database is out of resources"),
}
"""At startup, these are likely to resolve without intervention."""
_OUTAGES = {
    **CONFLICTS,
    **READ_ONLY,
    **TRANSIENT,
    _CANNOT_OPEN: "the database cannot be opened: check its name, its state and the user's access",
    # pymssql keeps only the most severe error of a login, and so drops a 4060 before this one.
    _LOGIN_FAILED: f"the login failed: the database cannot be opened, or {REFUSED}",
    **dict.fromkeys((18470, 18486, 18487, 18488), DATABASE_REFUSED),  # disabled or expired
}
MISSING = {207, 208}
"""A table or column does not exist."""
WITHOUT_VALUES = {*_OUTAGES, *MISSING, 229, 515, 547, *NO_SAVEPOINT}
"""The server's message is known to contain only names."""
ROLLED_BACK = {1205, *_ABORTED}
"""The server has rolled back the whole transaction, savepoints included."""
BAD_DATA = {511, 547, 1946, 2628, 8115, 8152, 50000}
"""A value is too large or malformed, or a constraint or trigger rejected it."""


def is_mssql(error: BaseException) -> bool:
    """Return whether a SQL Server client raised the error."""
    return any(base.__module__.partition(".")[0] in _PACKAGES for base in type(error).__mro__)


def number(error: BaseException) -> int | None:
    """Return the number of a SQL Server client's own error, or None; wrappers are not unwrapped."""
    if not is_mssql(error):
        return None
    # pymssql has (number, text) as the arguments, or as the only argument.
    match error.args[0] if len(error.args) == 1 else error.args:
        case (int(found), _):
            return found
        case (str(state), str(text)):
            return _odbc_number(state, text)
    # pymssql turns the error of a commit or rollback into text, and keeps it as the context.
    if error.__context__ is not None and (found_before := number(error.__context__)) is not None:
        return found_before
    return _DEAD if type(error).__name__ == "InterfaceError" else None


def _odbc_number(state: str, text: str) -> int | None:
    if "(SQLDriverConnect)" in text and f"({_CANNOT_OPEN})" in text:
        return _CANNOT_OPEN
    if state in _ODBC_STATES or state.startswith("08"):
        return _ODBC_STATES.get(state, _DEAD)
    found = _ODBC_NUMBER.findall(text)
    return int(found[-1]) if found else None


def outage_reason(number: int | None) -> str | None:
    """Return a reason if the number means that the database is unavailable, otherwise None."""
    return None if number is None else _OUTAGES.get(number)
