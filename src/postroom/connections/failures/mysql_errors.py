"""Classify the errors of MySQL and MariaDB by number."""

from postroom._internal.credentials import DATABASE_REFUSED

DUPLICATE = 1062
NO_TLS = {1043, 2003, 2013, 2026}
"""The errors of a TLS handshake with a server that does not offer TLS."""
LOCK_TIMEOUT = 1205
DEADLOCK = 1213
NO_SAVEPOINT = 1305

_PACKAGES = {"pymysql", "MySQLdb", "asyncmy"}
"""aiomysql raises the errors of PyMySQL."""
_GONE = 2006
_QUERY_INTERRUPTED = 1317
_KILLED_UPDATE = (1105, "An error occurred in multi-table update")
"""The reply if a kill or a shutdown ends a joined UPDATE; the number alone means "unknown"."""
CONFLICTS = {
    1020: "serialization failure: the transaction was rolled back",  # MariaDB's snapshot isolation
    1180: "the cluster refused the commit: the transaction was rolled back",
    1205: "lock timeout: look for a transaction that stays open",
    DEADLOCK: "deadlock: the transaction was rolled back",
    1412: "a table was altered during the transaction",
    3101: "the cluster refused the commit: the transaction was rolled back",
    3572: "a row is locked by another transaction",
}
"""The transaction failed because of another one; a retry may succeed.

A lock timeout (1205) undoes only its statement, so roll back before the retry.
"""
READ_ONLY = dict.fromkeys(
    (1015, 1036, 1290, 1792, 1836, 1874, 1881, 3989),
    "the database is read-only: a replica, or a primary that was demoted",
)
FULL = dict.fromkeys((1021, 1114, 3675), "the disk of the database is full: free some space")
LOST = {
    **dict.fromkeys(
        (1152, 1158, 1159, 1160, 1161, _GONE, 2013, 2055),
        "the connection to the database was lost",
    ),
    1053: "the database is shutting down",
    1927: "an administrator terminated the connection",
    3169: "an administrator terminated the connection",
    4031: "the connection was idle for too long, and the database ended it",
}
TRANSIENT = {
    **LOST,
    **FULL,
    **dict.fromkeys((2002, 2003, 2005), "the database could not be reached"),
    **dict.fromkeys((1037, 1038, 1041, 1135), "the database is out of resources"),
    1040: "the database has too many connections: raise max_connections, or use a pooler",
    1047: "the cluster node is not ready",
    1203: "the user has too many connections: raise max_user_connections",
    1226: "the user has exceeded a resource limit of the database",
    3032: "the database is in offline mode",
    9001: "the proxy could not reach the database",  # ProxySQL
}
"""At startup, these are likely to resolve without intervention."""
_OUTAGES = {
    **CONFLICTS,
    **READ_ONLY,
    **TRANSIENT,
    # The last five: the password has expired, or the account is locked.
    **dict.fromkeys((1044, 1045, 1130, 1698, 1820, 1862, 3118, 3955, 4151), DATABASE_REFUSED),
    1030: "the storage engine of the database failed: check its disk",
    1049: "the database does not exist: create it, or correct the URL",
    1129: "the database has blocked this host after failed connections: flush its host cache",
    2026: "the TLS connection to the database failed",
}
MISSING = {1046, 1054, 1146}
"""A table or column does not exist, or no database is selected."""
WITHOUT_VALUES = {*_OUTAGES, *MISSING, 1048, 1142, 1143, 1264, NO_SAVEPOINT, 1406, 1451, 1452}
"""The server's message is known to contain only names."""
INTERRUPTED = {_QUERY_INTERRUPTED, 1969, 3024}
"""The server ended the statement: a timeout, KILL QUERY or a shutdown."""
ROLLED_BACK = {1020, DEADLOCK}
"""The server has rolled back the whole transaction, savepoints included."""
BAD_DATA = {1118, 1153, 1292, 1300, 1301, 1366, 1644, 3819, 4025}
"""A value is too large or malformed, or a constraint or trigger rejected it."""


def is_mysql(error: BaseException) -> bool:
    """Return whether a MySQL client raised the error."""
    return any(base.__module__.partition(".")[0] in _PACKAGES for base in type(error).__mro__)


def number(error: BaseException) -> int | None:
    """Return the number of a MySQL client's own error, or None; wrappers are not unwrapped."""
    if not is_mysql(error):
        return None
    if error.args[:2] == _KILLED_UPDATE:
        return _QUERY_INTERRUPTED
    first = error.args[0] if error.args else None
    if isinstance(first, int) and first > 0:
        return first
    # There is none if the client has closed the connection, or cannot follow the server's packets.
    return _GONE if type(error).__name__ in {"InterfaceError", "InternalError"} else None


def outage_reason(number: int | None) -> str | None:
    """Return a reason if the number means that the database is unavailable, otherwise None."""
    return None if number is None else _OUTAGES.get(number)
