"""Run the store's statements on an asyncmy connection."""

import json
import math
import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from functools import lru_cache
from typing import Any, cast

from asyncmy.connection import Connection
from asyncmy.errors import OperationalError

from postroom.connections.mysql import no_warnings
from postroom.connections.paramstyle import translate
from postroom.errors import StoreUnavailable
from postroom.stores.polling.server import Mode, Result, Timeouts
from postroom.stores.polling.transaction import repeated

_READ_ONLY = 1290
_REFUSE_WRITES = (
    *("read_only", "innodb_read_only", "innodb_force_recovery"),
    *("transaction_read_only", "tx_read_only"),
)
_IN_LIST = re.compile(r"\bin :(\w+)")
_MIGRATION_LOCK = "concat('postroom:', sha2(concat(database(), '.', :prefix), 256))"
_SQL_MODE = "STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION"
_ISOLATION = {Mode.READ: "repeatable read", Mode.WRITE: "read committed"}
_POOL_IDLE = 3600
"""Seconds after which the server closes a connection that is not in a transaction."""


async def log_in(**options: Any) -> Any:
    """Return an asyncmy connection whose `close` releases the socket immediately.

    asyncmy calls `close` after a failed login or a cancelled query. Its own version keeps a TLS
    socket open for up to 30 seconds, until the server acknowledges the shutdown.
    """
    driver = cast("Any", Connection)(**options)

    def close() -> None:
        if (transport := driver._transport) is not None:  # noqa: SLF001
            transport.abort()
        Connection.close(driver)

    driver.close = close
    await driver.connect()
    return driver


class MysqlConnection:
    """One connection of the store. It sets every session variable that its queries depend on."""

    def __init__(
        self, driver: Any, sql: Mapping[str, str], prefix: str, timeouts: Timeouts
    ) -> None:
        self._driver = driver
        driver.show_warnings = no_warnings  # asyncmy would log them, and they may quote values
        self._sql = sql
        self._lock = {"prefix": prefix}
        self._timeouts = timeouts
        self._altering = False
        self._unsent_begin = ""
        """The start of a read-only transaction, which shares its first query's round trip."""
        self.version = ""
        self.mariadb = False

    @property
    def version_numbers(self) -> tuple[int, ...]:
        """The server's major, minor and patch version."""
        return tuple(map(int, re.findall(r"\d+", self.version)[:3]))

    async def identify(self) -> None:
        """Ask for the server's version: the greeting may be that of a proxy."""
        # `init_connect` or a proxy may have replaced the character set of the handshake.
        await self.execute("set names utf8mb4 collate utf8mb4_general_ci", None)
        ((version,),) = (await self.execute("select version() limit 1", None)).rows
        self.version = version.removeprefix("5.5.5-")
        self.mariadb = "mariadb" in self.version.lower()

    async def initialize(self) -> None:
        """Configure the session."""
        # By itself, because the mode decides how the rest of a batch is parsed.
        await self.execute(f"set session sql_mode = '{_SQL_MODE}'", None)
        await self.execute(
            "set session sql_notes = 0, sql_safe_updates = 0, "
            "sql_auto_is_null = 0, sql_select_limit = 18446744073709551615, sql_big_selects = 1, "
            f"autocommit = 1, completion_type = 0, {self._limits(self._timeouts.statement)}, "
            f"unique_checks = 1, wait_timeout = {_POOL_IDLE}; commit; "
            "set session transaction isolation level read committed",
            None,
        )

    async def is_read_only(self) -> bool:
        """Return whether the server, the session or the database refuses writes."""
        # Not a SELECT, which fails on a variable that this version lacks.
        names = {"names": list(_REFUSE_WRITES)}
        result = await self.execute("show variables where variable_name in :names", names)
        if any(_is_on(value) for _, value in result.rows):
            return True
        if self.mariadb or self.version_numbers < (8, 0, 22):
            return False
        return bool((await self.execute(self._sql["read-only-database"], {})).rows)

    async def begin(self, mode: Mode, timeout: timedelta) -> None:
        """Begin a transaction, which the server ends if this process freezes in it."""
        idle = _whole_seconds(self._timeouts.statement)
        settings = f"set session {self._limits(timeout)}, wait_timeout = {idle}"
        if mode is Mode.ALTER:
            await self.execute(settings, None)
            await self._lock_schema(timeout)
            return
        start = f"{settings}; set transaction isolation level {_ISOLATION[mode]}; start transaction"
        if mode is Mode.READ:
            self._unsent_begin = f"{start} read only; "
        # An administrator's account could otherwise write to a demoted primary.
        elif _is_on((await self.execute(f"{start}; select @@read_only", None)).rows[0][0]):
            raise OperationalError(_READ_ONLY, "the server has read_only set")

    async def execute(self, sql: str, values: Mapping[str, object] | None) -> Result:
        """Run SQL with `:name` parameters, or a script if `values` is None."""
        cursor = self._driver.cursor()
        begin = self._unsent_begin
        self._unsent_begin = ""
        if values is None:
            await cursor.execute(begin + sql)
        else:
            text, names, expanded = _prepared(sql)
            given = [values[name] for name in names]
            for place, value in enumerate(given):
                if type(value) is list:
                    given[place] = tuple(value) if names[place] in expanded else _json(value)
            await cursor.execute(begin + text, given)
        while await cursor.nextset():
            pass
        columns = [column[0] for column in cursor.description or ()]
        rows = await cursor.fetchall() if columns else ()
        return Result(rows, columns, cursor.rowcount, cursor.lastrowid or 0)

    async def new_seqs(self, count: int) -> Sequence[int]:
        """Reserve seqs by inserting rows and rolling them back: an UPDATE generates none."""
        parts = [{"number": number} for number in range(count)]
        rows, values = repeated(self._sql["new-seqs-row"], ", ", parts)
        await self.execute("savepoint new_seqs", None)
        await self.execute(f"{self._sql['new-seqs']} {rows}", values)
        taken = await self.execute(self._sql["new-seqs-taken"], {})
        await self.execute("rollback to savepoint new_seqs", None)
        return [seq for (seq,) in taken.rows]

    async def commit(self) -> None:
        """Commit, and restore the limits of single queries."""
        if self._altering:
            await self.execute(f"select release_lock(left({_MIGRATION_LOCK}, 64))", self._lock)
            self._altering = False
        limits = self._limits(self._timeouts.statement)
        await self.execute(f"commit; set session {limits}, wait_timeout = {_POOL_IDLE}", None)

    async def close(self) -> None:
        """Disconnect while idle."""
        await self._driver.ensure_closed()

    def abort(self) -> None:
        """Disconnect without waiting; the server rolls back."""
        self._driver.close()

    async def _lock_schema(self, timeout: timedelta) -> None:
        """Take the migration lock. The session of a killed process holds it until its DDL ends."""
        # A little less than the statement timeout, so that the error names the lock.
        values = {**self._lock, "seconds": int(timeout.total_seconds() * 0.9)}
        taken = await self.execute(
            f"select get_lock(left({_MIGRATION_LOCK}, 64), :seconds)", values
        )
        if taken.rows[0][0] != 1:
            raise StoreUnavailable("another process is migrating the tables: try again later")
        self._altering = True

    def _limits(self, timeout: timedelta) -> str:
        lock = _whole_seconds(self._timeouts.statement / 2)
        statement = (
            f"max_statement_time = {timeout.total_seconds():.3f}"
            if self.mariadb
            else f"max_execution_time = {timeout // timedelta(milliseconds=1)}"
        )
        return (
            f"{statement}, innodb_lock_wait_timeout = {lock}, lock_wait_timeout = {lock}, "
            f"net_write_timeout = {_whole_seconds(timeout)}"
        )


@lru_cache(maxsize=512)
def _prepared(sql: str) -> tuple[str, tuple[str, ...], frozenset[str]]:
    """Return the SQL for the driver, its parameters in order, and those that follow `in`."""
    return *translate(sql, "format"), frozenset(_IN_LIST.findall(sql))


def _json(rows: object) -> str:
    return json.dumps(rows, separators=(",", ":"), default=bytes.hex)


def _whole_seconds(timeout: timedelta) -> int:
    return math.ceil(timeout.total_seconds())


def _is_on(value: object) -> bool:
    """Interpret a variable, which may be reported as a number or as text."""
    return value not in {0, "0", "OFF"}
