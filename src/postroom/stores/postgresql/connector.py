"""Open connections: failover between hosts, system certificates, and password callbacks.

If no host is writable, the store takes a read-only host, for queries. Behind a pooler, it uses no
session state or named prepared statements, and sets timeouts and the isolation level per
transaction. Postroom assumes a pooler if the process id that a connection gets at login differs
from `pg_backend_pid()`. Its test for a busy pooler may leave a LISTEN in one session, until the
pooler closes that session.
"""

import asyncio
import os
import ssl
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any

import asyncpg

from postroom._internal.redact import redacted
from postroom.connections.failures.outages import too_many_connections
from postroom.errors import SettingsError
from postroom.stores.connecting import as_connection_error
from postroom.stores.passwords import Login, LoginSource, Password, resolve
from postroom.stores.postgresql.errors import CONNECT_ERRORS
from postroom.stores.postgresql.url import ParsedUrl, parse_url, variable_of

_Host = tuple[str, int | None]
_IF_WRITABLE = "select where current_setting('transaction_read_only') = 'off'"
_DEFAULT_PORT = 5432
_TLS_FILES = ("sslrootcert", "sslcert", "sslkey", "sslcrl")
_SAME_ON_ALL_HOSTS = (
    asyncpg.InvalidAuthorizationSpecificationError,
    asyncpg.InvalidCatalogNameError,
)


class Connector:
    """Connects to the first suitable host of a URL."""

    def __init__(self, url: str, *, timeout: float, password: Password | None) -> None:
        self._text = url
        self._default_timeout = timeout
        self._password = password
        self._first = 0

    @cached_property
    def _url(self) -> ParsedUrl:
        # Parsed late: a program that only puts never connects, so any URL will do for it.
        try:
            return parse_url(self._text, os.environ)
        except ValueError as error:
            raise SettingsError(f"store: {redacted(self._text)} cannot be used: {error}") from None

    @property
    def _timeout(self) -> float:
        return self._url.connect_timeout or self._default_timeout

    @property
    def total_timeout(self) -> float:
        """The seconds that `connect` takes if no host answers."""
        return self._timeout * max(len(self._url.hosts), 1)

    def rewind(self) -> None:
        """Start the next attempt at the URL's first host."""
        self._first = 0

    async def connect(self, **arguments: Any) -> Any:
        """Return a new connection; the arguments go to asyncpg.

        asyncpg skips hosts that are down or in the wrong role, but spends its whole timeout on a
        silent one. So the list is rotated until each host has been first.
        """
        count = len(self._url.hosts)
        if count > 1 and not self._url.names_role:
            return await self._prefer_writable(arguments)
        first = self._first
        for _ in range(count - 1):
            try:
                return await self._attempt(self._rotated(first), arguments)
            except _SAME_ON_ALL_HOSTS:
                raise
            except TimeoutError, asyncpg.PostgresError:
                first = self._first = (first + 1) % count
        return await self._attempt(self._rotated(first), arguments)

    async def _prefer_writable(self, arguments: Mapping[str, Any]) -> Any:
        """Connect to a writable host, or else to a read-only one, which can serve queries."""
        read_only: list[Any] = []
        failures: list[Exception] = []
        try:
            for host in self._rotated(self._first):
                try:
                    with as_connection_error(unless=CONNECT_ERRORS):
                        connection, writable = await self._inspect(host, arguments)
                except (OSError, asyncpg.PostgresError) as error:
                    if isinstance(error, _SAME_ON_ALL_HOSTS) and not read_only:
                        raise
                    failures.append(error)
                    continue
                if writable:
                    self._first = self._url.hosts.index(host)
                    return connection
                read_only.append(connection)
            # A host at its limit may be the primary, on whose connections the pool can wait.
            if refusal := next(filter(too_many_connections, failures), None):
                raise refusal
            if not read_only:
                raise failures[-1]
            return read_only.pop(0)
        finally:
            for connection in read_only:
                connection.terminate()

    async def _inspect(self, host: _Host, arguments: Mapping[str, Any]) -> tuple[Any, bool]:
        """Return a connection to the host, and whether it can write."""
        async with asyncio.timeout(self._timeout):
            connection = await self._attempt([host], arguments)
            try:
                return connection, await is_writable(connection)
            except BaseException:
                connection.terminate()
                raise

    def _rotated(self, first: int) -> Sequence[_Host]:
        return self._url.hosts[first:] + self._url.hosts[:first]

    async def _attempt(self, hosts: Sequence[_Host], arguments: Mapping[str, Any]) -> Any:
        options = self._url.options
        ports = [port for _, port in hosts]
        system = options.get("sslrootcert") == "system"
        login = await self._login()
        try:
            return await asyncpg.connect(
                self._url.dsn,
                host=[host for host, _ in hosts],
                port=[port or _DEFAULT_PORT for port in ports] if any(ports) else None,
                ssl=await asyncio.to_thread(_system_context, options) if system else None,
                timeout=self._timeout,
                **login,
                **arguments,
            )
        except asyncpg.TargetServerAttributeNotMatched as error:
            raise ConnectionError(
                "no host matches target_session_attrs at the moment; is a failover in progress?"
            ) from error
        except FileNotFoundError as error:
            if named := [name for name in _TLS_FILES if options.get(name, "system") != "system"]:
                raise FileNotFoundError(f"no such file: check {', '.join(named)}") from error
            raise
        except ssl.SSLError:  # a failed verification is also a ValueError
            raise
        except ValueError as error:  # such as a host name that cannot be encoded
            raise asyncpg.ClientConfigurationError(str(error)) from error

    async def _login(self) -> Mapping[str, Any]:
        if isinstance(self._password, LoginSource):
            login = await asyncio.wait_for(self._fetch_password(), self._timeout)
            if isinstance(login, Login):
                return {"user": login.user or None, "password": str(login) or None}
        return {"password": self._fetch_password if callable(self._password) else self._password}

    async def _fetch_password(self) -> str:
        return await resolve(self._password or "", asyncpg.ClientConfigurationError)


async def is_writable(connection: Any) -> bool:
    """Return whether the session may write."""
    # `execute` prepares no statement, which a pooler may not support.
    return bool(await connection.execute(_IF_WRITABLE) == "SELECT 1")


def _system_context(options: Mapping[str, str]) -> ssl.SSLContext:
    """Trust the system's CAs. Given a context, asyncpg ignores the other TLS options."""

    def option(name: str) -> str:
        return options.get(name) or os.environ.get(variable_of(name), "")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_default_certs()
    context.set_alpn_protocols(["postgresql"])
    if certificate := option("sslcert"):
        context.load_cert_chain(certificate, option("sslkey") or None, option("sslpassword"))
    if revoked := option("sslcrl"):
        context.load_verify_locations(revoked)
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
    if lowest := option("ssl_min_protocol_version"):
        context.minimum_version = _tls_version(lowest)
    if highest := option("ssl_max_protocol_version"):
        context.maximum_version = _tls_version(highest)
    return context


def _tls_version(name: str) -> ssl.TLSVersion:
    try:
        return ssl.TLSVersion[name.replace(".", "_")]
    except KeyError:
        raise ValueError(f"unknown TLS version {name!r}; write TLSv1.2 or TLSv1.3") from None
