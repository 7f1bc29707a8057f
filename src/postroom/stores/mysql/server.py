"""Open connections, with TLS and failover between hosts, and classify errors by number."""

import asyncio
import ssl
from collections.abc import Mapping
from typing import Any

from asyncmy.constants.CLIENT import FOUND_ROWS, MULTI_STATEMENTS, SSL
from asyncmy.errors import MySQLError

from postroom._internal.redact import redacted
from postroom.connections.failures import mysql_errors
from postroom.connections.failures.outages import too_many_connections
from postroom.connections.failures.sqlstates import STATEMENT_TIMEOUT
from postroom.errors import StoreError, StoreUnavailable
from postroom.stores.connecting import as_connection_error
from postroom.stores.mysql.connection import MysqlConnection, log_in
from postroom.stores.mysql.greeting import lacks_tls
from postroom.stores.mysql.url import parse
from postroom.stores.passwords import Login, Password, resolve
from postroom.stores.polling.server import Cause, Timeouts
from postroom.stores.sql.unsupported_servers import refuse_by_name

_OLDEST = {False: ("MySQL", (8, 0, 16)), True: ("MariaDB", (10, 6, 0))}
"""The first versions with JSON_TABLE, SKIP LOCKED and CHECK, by whether the server is MariaDB."""
_NO_PUBLIC_KEY = 2061
_WINDOWS_INVALID_PARAMETER = 87
_GRANT = "grant the privileges listed in docs/drivers/mysql.md"
_FIXES = {
    1142: _GRANT,
    1143: _GRANT,
    1153: "raise max_allowed_packet on the server",
    1665: "set binlog_format to ROW or MIXED",
    3159: "the server requires TLS: remove ssl_mode=disabled from the URL",
}


class MysqlServer:
    """The hosts of one URL; of several, the first writable one is used."""

    errors: tuple[type[Exception], ...] = (MySQLError, OSError, EOFError)

    def __init__(
        self,
        url: str,
        sql: Mapping[str, str],
        *,
        prefix: str,
        timeouts: Timeouts,
        password: Password | None,
    ) -> None:
        self.location = redacted(url)
        self._url = parse(url)
        self._sql = sql
        self._prefix = prefix
        self._timeouts = timeouts
        self._password = self._url.password if password is None else password
        self._hosts = list(self._url.hosts)
        """The last writable host comes first."""
        self._without_tls: set[tuple[str, int]] = set()

    async def connect(self) -> MysqlConnection:
        """Connect to a writable host, or else to a read-only one, which can serve queries."""
        replica: MysqlConnection | None = None
        failure: Exception | None = None
        try:
            for host in tuple(self._hosts):
                try:
                    with as_connection_error(unless=self.errors):
                        connection, read_only = await self._connect(host)
                except self.errors as error:
                    failure = error if failure is None or too_many_connections(error) else failure
                    continue
                if not read_only:
                    self._hosts.sort(key=lambda one: one != host)
                    return connection
                if replica is None:
                    replica = connection
                else:
                    connection.abort()
            # A host at its limit may be the primary, on whose connections the pool can wait.
            if replica is None or (failure and too_many_connections(failure)):
                raise failure or AssertionError("a URL has at least one host")
            chosen, replica = replica, None
            return chosen
        finally:
            if replica is not None:
                replica.abort()

    def cause(self, error: Exception) -> Cause:
        """Classify the error."""
        number = mysql_errors.number(error)
        if number == mysql_errors.DEADLOCK:
            return Cause.CONFLICT
        if number == mysql_errors.LOCK_TIMEOUT:
            return Cause.LOCKED
        if number is None or number in mysql_errors.LOST or number in mysql_errors.READ_ONLY:
            return Cause.LOST
        return Cause.SCHEMA if number in mysql_errors.MISSING else Cause.OTHER

    def translate(self, error: Exception) -> StoreError:
        """Return the matching store error, with a fix if known."""
        number = mysql_errors.number(error)
        if number is None:
            return StoreUnavailable(f"{self.location}: {str(error) or type(error).__name__}")
        if number == _NO_PUBLIC_KEY:
            return StoreError(
                f"{self.location}: a first login without TLS needs the server's public key "
                f"({number}): use TLS, or add allow_public_key_retrieval=true to the URL"
            )
        text = str(error.args[-1])
        reason = mysql_errors.outage_reason(number)
        if number in mysql_errors.INTERRUPTED:
            reason = STATEMENT_TIMEOUT
        if reason:
            return StoreUnavailable(f"{self.location}: {reason} ({number}: {text})")
        fix = f": {_FIXES[number]}" if number in _FIXES else ""
        return StoreError(f"{self.location}: {text} ({number}){fix}")

    async def _connect(self, host: tuple[str, int]) -> tuple[MysqlConnection, bool]:
        seconds = self._url.connect_timeout or self._timeouts.connect.total_seconds()
        async with asyncio.timeout(seconds):
            driver = await self._log_in(host)
            try:
                connection = MysqlConnection(driver, self._sql, self._prefix, self._timeouts)
                await connection.identify()
                self._require_version(connection)
                await connection.initialize()
                return connection, len(self._hosts) > 1 and await connection.is_read_only()
            except BaseException:
                driver.close()
                raise

    async def _log_in(self, host: tuple[str, int]) -> Any:
        url = self._url
        optional = url.ssl_mode == "preferred"
        if not (optional and (host in self._without_tls or "unix_socket" in url.options)):
            try:
                return await self._open(host, self._tls())
            except MySQLError as error:
                if mysql_errors.number(error) not in mysql_errors.NO_TLS:
                    raise
                # Any other failure, such as a restart, must not lead to a login without TLS.
                if "unix_socket" in url.options or not await lacks_tls(*host):
                    self._raise_if_tls_cannot_work(error)
                    raise
                if not optional:
                    raise StoreError(
                        f"{self.location}: the server does not offer TLS: enable it there, or set "
                        "ssl_mode=disabled"
                    ) from error
        self._without_tls.discard(host)
        driver = await self._open(host, None)
        if not driver.server_capabilities & SSL:
            self._without_tls.add(host)
        return driver

    async def _open(self, host: tuple[str, int], tls: ssl.SSLContext | None) -> Any:
        url = self._url
        user, password = url.user, await resolve(self._password, StoreError)
        if isinstance(password, Login):
            user, password = password.user or user, password or url.password
        return await log_in(
            host=host[0],
            port=host[1],
            unix_socket=url.options.get("unix_socket"),
            user=user,
            password=password.encode(),  # asyncmy would encode text as Latin-1
            database=url.database,
            charset="utf8mb4",
            autocommit=True,
            client_flag=FOUND_ROWS | MULTI_STATEMENTS,
            connect_timeout=3600,  # `_connect` limits the whole login instead
            program_name="postroom",
            ssl=tls,
            allow_public_key_retrieval="allow_public_key_retrieval" in url.enabled,
            enable_cleartext_plugin="enable_cleartext_plugin" in url.enabled,
        )

    def _tls(self) -> ssl.SSLContext | None:
        """Return a new context for each connection, so that renewed certificates are used."""
        try:
            return self._url.tls()
        except OSError as error:
            raise StoreError(
                f"{self.location}: cannot load the TLS files: {error}: check ssl_ca, ssl_cert, "
                "ssl_key and ssl_cipher"
            ) from error

    def _raise_if_tls_cannot_work(self, error: Exception) -> None:
        cause = error.__cause__ or error.__context__
        if isinstance(cause, ssl.SSLCertVerificationError):
            raise StoreError(
                f"{self.location}: the server's certificate is not accepted: "
                f"{cause.verify_message}; set ssl_ca to its authority, and use the host name in it"
            ) from error
        if getattr(cause, "winerror", None) == _WINDOWS_INVALID_PARAMETER:
            raise StoreError(
                f"{self.location}: asyncmy has no TLS on Windows' default event loop: run on "
                "asyncio.SelectorEventLoop, as docs/guides/windows.md shows"
            ) from error

    def _require_version(self, connection: MysqlConnection) -> None:
        name, oldest = _OLDEST[connection.mariadb]
        if connection.version_numbers < oldest:
            refuse_by_name(connection.version, self.location)
            raise StoreError(
                f"{self.location} runs {name} {connection.version}, and Postroom needs "
                f"{'.'.join(map(str, oldest))} or newer: upgrade the server"
            )
