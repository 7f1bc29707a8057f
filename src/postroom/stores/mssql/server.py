"""Open connections, check the database's options, and classify errors by number."""

import asyncio
from collections.abc import Mapping
from functools import partial

from pymssql import _mssql

from postroom._internal.redact import redacted
from postroom.connections.detect import require_release
from postroom.connections.failures import mssql_errors
from postroom.errors import StoreError, StoreUnavailable
from postroom.stores.mssql.certificates import handshake_fix, verified_login
from postroom.stores.mssql.connection import MssqlConnection
from postroom.stores.mssql.thread import ConnectionThread
from postroom.stores.mssql.url import parse
from postroom.stores.passwords import Password, resolve
from postroom.stores.polling.server import Cause, Timeouts

require_release("pymssql", _mssql.__version__, (2, 5))

_OLDEST_LEVEL = 130
"""The compatibility level of SQL Server 2016, which OPENJSON needs."""
_LOCK_TIMEOUT = 1222
_GRANT = "grant the permissions listed in docs/drivers/mssql.md"
_FIXES = {
    229: _GRANT,
    262: _GRANT,
    308: "run `postroom doctor`, which shows how to restore the index",
    2760: _GRANT,
    3952: "run: ALTER DATABASE CURRENT SET ALLOW_SNAPSHOT_ISOLATION ON",
}


class MssqlServer:
    """The server of one URL; for failover, name the listener of an availability group."""

    errors: tuple[type[Exception], ...] = (_mssql.MSSQLException, OSError)

    def __init__(
        self, url: str, sql: Mapping[str, str], *, timeouts: Timeouts, password: Password | None
    ) -> None:
        self.location = redacted(url)
        self._url = parse(url)
        self._sql = sql
        self._timeouts = timeouts
        self._password = self._url.password if password is None else password

    async def connect(self) -> MssqlConnection:
        """Connect; raise StoreError if the database lacks an option that the store needs."""
        url = self._url
        async with asyncio.timeout(url.connect_timeout or self._timeouts.connect.total_seconds()):
            password = await resolve(self._password, StoreError)
            # Not `pymssql.connect`, which changes the login timeout of the whole process.
            log_in = partial(
                verified_login, url, _mssql.connect, **url.arguments(), password=password
            )
            connection = MssqlConnection(ConnectionThread(log_in), self._sql, self._timeouts)
            try:
                await connection.initialize()
                (options,) = (await connection.execute(self._sql["database-options"], {})).rows
                require_options(self.location, *options)
            except BaseException:
                connection.abort()
                raise
        return connection

    def cause(self, error: Exception) -> Cause:
        """Classify the error."""
        number = mssql_errors.number(error)
        if number is None or number in mssql_errors.LOST or number in mssql_errors.READ_ONLY:
            return Cause.LOST
        # The store inserts only missing rows, so a duplicate means that another writer was faster.
        if number in mssql_errors.DUPLICATES or (
            number in mssql_errors.CONFLICTS and number != _LOCK_TIMEOUT
        ):
            return Cause.CONFLICT
        return Cause.SCHEMA if number in mssql_errors.MISSING else Cause.OTHER

    def translate(self, error: Exception) -> StoreError:
        """Return the matching store error, with a fix if known."""
        number = mssql_errors.number(error)
        if number is None:
            return StoreUnavailable(f"{self.location}: {str(error) or type(error).__name__}")
        # After the first message, pymssql appends FreeTDS's general ones.
        messages = error.args[0][1].split("DB-Lib error message")
        text = " ".join((messages[0] or messages[1].partition(":")[2]).split())
        if reason := mssql_errors.outage_reason(number):
            advice = handshake_fix(self._url, error)
            fix = f": {advice}" if advice else ""
            return StoreUnavailable(f"{self.location}: {reason} ({number}: {text}){fix}")
        fix = f": {_FIXES[number]}" if number in _FIXES else ""
        return StoreError(f"{self.location}: {text} ({number}){fix}")


def require_options(location: str, name: str, versioned: bool, snapshots: int, level: int) -> None:
    """Raise StoreError, with the statements to run, unless the database's options suffice."""
    missing = {
        f"COMPATIBILITY_LEVEL = {_OLDEST_LEVEL}": level < _OLDEST_LEVEL,
        "ALLOW_SNAPSHOT_ISOLATION ON": snapshots != 1,
        "READ_COMMITTED_SNAPSHOT ON": not versioned,
    }
    if fixes := [f"ALTER DATABASE {name} SET {option};" for option in missing if missing[option]]:
        raise StoreError(
            f"{location}: the database lacks options that the store needs; read their effects in "
            f"docs/drivers/mssql.md, then run: {' '.join(fixes)}"
        )
