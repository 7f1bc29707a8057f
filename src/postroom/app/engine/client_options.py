"""Let an engine that Postroom creates read its URL, and work behind a pooler, as the store does.

SQLAlchemy passes a URL's options to the client as they are, and each client knows only its own.
Invariant: if the URL demands TLS or a verified certificate, no statement is sent without it.

With psycopg and psycopg2, libpq also applies `channel_binding`, `keepalives` and its other options.
With MySQL's clients and `ssl_mode=preferred`, a failed handshake is followed by a login without
TLS. If the application adds a `do_connect` listener, the URL's options reach the client
untranslated.
"""
# ruff: noqa: PLC0415 - only the URL's own database is loaded

import math
import os
import ssl
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from sqlalchemy import Engine, event, make_url

from postroom.app.engine import liveness
from postroom.app.engine.store_url import CLIENT_ARGUMENTS, store_url
from postroom.connections.failures import mysql_errors
from postroom.connections.failures.outages import too_many_connections

if TYPE_CHECKING:
    from postroom.stores.mysql.url import Url

_Connect = Callable[..., Any]

_CONNECT_TIMEOUT = 60.0
"""In seconds; the default of asyncpg."""
_LIBPQ_TIMEOUTS: dict[str, Any] = {
    "keepalives_idle": liveness.KEEPALIVE_IDLE,
    "keepalives_interval": liveness.KEEPALIVE_INTERVAL,
    "keepalives_count": liveness.KEEPALIVE_COUNT,
    "tcp_user_timeout": liveness.UNACKNOWLEDGED_MS,
}
_MYSQL_COMMON = (
    *("charset", "use_unicode", "init_command", "sql_mode", "autocommit", "client_flag"),
    "local_infile",
)
_MYSQL_SYNC = (*_MYSQL_COMMON, "collation", "binary_prefix", "read_timeout", "write_timeout")
_MYSQL_OPTIONS: Mapping[str, Collection[str]] = {
    "pymysql": (*_MYSQL_SYNC, "max_allowed_packet", "program_name"),
    "mysqldb": (*_MYSQL_SYNC, "compress", "multi_statements"),
    "asyncmy": (
        *_MYSQL_COMMON,
        "binary_prefix",
        "read_timeout",
        "max_allowed_packet",
        "program_name",
    ),
    "aiomysql": (*_MYSQL_COMMON, "program_name"),
}
"""By client: the options that the store ignores, and that the client takes."""
_MYSQL_OFFERS_TLS = 0x800
"""A flag in the server's greeting."""
_MYSQL_TLS_ERROR = 2026


def connect_like_store(engine: Engine) -> None:
    """Translate the options of the URL and of `connect_args` for the engine's client."""
    # Not a `do_connect` listener: `store_url` refuses an engine that has one.
    dialect: Any = engine.dialect
    url = store_url(engine, {})
    unchanged = translated = dialect.connect
    if dialect.driver == "asyncpg":
        translated = _asyncpg(unchanged, url)
    elif dialect.driver in {"psycopg", "psycopg2"}:
        translated = partial(_connect_libpq, unchanged, url)
    elif dialect.driver in _MYSQL_OPTIONS:
        translated = _MysqlConnector(dialect, url).connect
    elif dialect.driver == "pymssql":
        translated = partial(_connect_pymssql, unchanged, url)

    def connect(*positional: Any, **given: Any) -> Any:
        # A listener that the application has added since then decides the arguments itself.
        chosen = unchanged if dialect.dispatch.do_connect else translated
        return chosen(*positional, **given)

    dialect.connect = connect
    if dialect.driver == "asyncpg" or dialect.driver in _MYSQL_OPTIONS:
        event.listen(engine, "connect", liveness.set_network_timeouts, insert=True)


def _without_options(
    arguments: Mapping[str, Any], url: str, *, keep: Collection[str]
) -> dict[str, Any]:
    """Return the arguments that are not options of the URL."""
    options = make_url(url).query
    return {name: value for name, value in arguments.items() if name in keep or name not in options}


def _asyncpg(connect: _Connect, url: str) -> _Connect:
    from postroom.stores.postgresql.connector import Connector

    connector = Connector(url, timeout=_CONNECT_TIMEOUT, password=None)
    accepted = {*CLIENT_ARGUMENTS, "prepared_statement_cache_size", "command_timeout"}

    def connect_asyncpg(**given: Any) -> Any:
        arguments = {name: value for name, value in given.items() if name in accepted}
        # SQLAlchemy caches statements itself; asyncpg's cache would name its type lookups.
        arguments["statement_cache_size"] = 0
        return connect(async_creator_fn=connector.connect, **arguments)

    return connect_asyncpg


def _connect_libpq(connect: _Connect, url: str, /, *positional: Any, **given: Any) -> Any:
    from postroom.stores.postgresql.url import libpq_options, names_role

    arguments = _without_options(given, url, keep=("host", "port"))
    arguments |= libpq_options(url, os.environ)
    arguments = _LIBPQ_TIMEOUTS | arguments
    if "PGCONNECT_TIMEOUT" not in os.environ:
        arguments.setdefault("connect_timeout", int(_CONNECT_TIMEOUT))
    if arguments.get("sslrootcert") == "system":
        # The OpenSSL inside a binary wheel looks for them where the wheel was built.
        arguments["sslrootcert"] = ssl.get_default_verify_paths().cafile or "system"
    if isinstance(given.get("prepare_threshold"), int):  # from `connect_args`
        arguments["prepare_threshold"] = given["prepare_threshold"]
    if "," in arguments.get("host", "") and not names_role(arguments, os.environ):
        # Like the store: a writable host, or else one that can serve queries.
        try:
            return connect(*positional, **arguments, target_session_attrs="read-write")
        except Exception as error:
            if "session is read-only" not in str(error) or too_many_connections(error):
                raise
    return connect(*positional, **arguments)


def _connect_pymssql(connect: _Connect, url: str, /, **given: Any) -> Any:
    from postroom.stores.mssql.certificates import handshake_fix, verified_login
    from postroom.stores.mssql.url import parse

    parsed = parse(url)
    arguments = _without_options(given, url, keep=("charset",))
    if parsed.connect_timeout:
        arguments["login_timeout"] = math.ceil(parsed.connect_timeout)
    try:
        return verified_login(parsed, connect, encryption=parsed.encryption, **arguments)
    except Exception as error:
        # In pymssql's own error, which SQLAlchemy and the application expect.
        match error.args, handshake_fix(parsed, error):
            case ((number, str(text)),), str(fix):
                error.args = ((number, text + fix),)
        raise


class _MysqlConnector:
    """Gives all four clients the same TLS modes."""

    def __init__(self, dialect: Any, url: str) -> None:
        self._connect: _Connect = dialect.connect
        self._client: str = dialect.driver
        self._dbapi = dialect.loaded_dbapi
        self._url = url
        self._offers_tls = True

    def connect(self, **given: Any) -> Any:
        from postroom.stores.mysql.url import parse

        url = parse(self._url)
        connect = partial(self._connect, **self._arguments(url, given))
        if url.ssl_mode == "preferred":
            connection = self._prefer_tls(connect, url)
        else:
            connection = connect(**self._tls_arguments(url))
        client = getattr(connection, "driver_connection", connection)
        if self._client == "aiomysql":
            client.close = partial(_close_aiomysql, client)
        offers_tls = self._offers_tls = bool(client.server_capabilities & _MYSQL_OFFERS_TLS)
        # Some clients continue without TLS, even if they were told to require it.
        if not offers_tls and url.ssl_mode not in {"disabled", "preferred"}:
            connection.close()
            reason = "the server does not offer TLS: enable it there, or set ssl_mode=disabled"
            raise self._dbapi.OperationalError(_MYSQL_TLS_ERROR, reason)
        return connection

    def _prefer_tls(self, connect: _Connect, url: Url) -> Any:
        if self._offers_tls and "unix_socket" not in url.options:
            try:
                return connect(**self._tls_arguments(url))
            except self._dbapi.Error as error:
                if mysql_errors.number(error) not in mysql_errors.NO_TLS:
                    raise
        self._offers_tls = True  # if this fails, the server may have begun to require it
        return connect()

    def _arguments(self, url: Url, given: Mapping[str, Any]) -> dict[str, Any]:
        arguments = _without_options(given, self._url, keep=_MYSQL_OPTIONS[self._client])
        arguments.pop("ssl", None)  # SQLAlchemy gathers the TLS files there
        if "unix_socket" in url.options:
            arguments["unix_socket"] = url.options["unix_socket"]
        if url.connect_timeout:
            arguments["connect_timeout"] = math.ceil(url.connect_timeout)
        if self._client == "asyncmy":
            arguments |= dict.fromkeys(url.enabled, True)
        return arguments

    def _tls_arguments(self, url: Url) -> dict[str, Any]:
        if self._client == "mysqldb":
            return _mysqlclient_tls(url)
        if self._client == "pymysql" and url.ssl_mode == "disabled":
            return {"ssl_disabled": True}
        return {"ssl": url.tls()}


def _close_aiomysql(client: Any) -> None:
    """It does not await the TLS shutdown, so its socket could outlive the event loop."""
    writer = client._writer  # noqa: SLF001
    type(client).close(client)
    if writer is not None:
        writer.transport.abort()


def _mysqlclient_tls(url: Url) -> dict[str, Any]:
    """Its C library takes files instead of a context."""
    if url.ssl_mode == "disabled":
        return {"ssl_mode": "DISABLED"}
    verifies = url.ssl_mode.startswith("verify")
    names = ("cert", "key", "cipher", *(("ca", "capath") if verifies else ()))
    files = {name: value for name in names if (value := url.options.get(f"ssl_{name}"))}
    system_file = ssl.get_default_verify_paths().cafile
    if verifies and system_file and not files.keys() & {"ca", "capath"}:
        files["ca"] = system_file
    return {"ssl_mode": url.ssl_mode.upper() if verifies else "REQUIRED", "ssl": files}


def adapt_to_poolers(engine: Engine) -> None:
    """Stop naming prepared statements behind a pooler; direct connections keep their speed."""
    listener = {"psycopg": _adapt_psycopg, "asyncpg": _adapt_asyncpg}.get(engine.dialect.driver)
    if listener is not None:
        # Before SQLAlchemy's own listeners, which already run queries.
        event.listen(engine, "connect", listener, insert=True)


def _adapt_psycopg(connection: Any, record: Any) -> None:
    client = record.driver_connection
    if _is_pooled(connection, client.info.backend_pid):
        client.prepare_threshold = None


def _adapt_asyncpg(connection: Any, record: Any) -> None:
    # SQLAlchemy has these options only for a whole engine. The check itself needs them too.
    cache = connection._prepared_statement_cache  # noqa: SLF001
    _set_statement_options(connection, cache=None, new_name=lambda: "")
    if cache is not None and not _is_pooled(connection, record.driver_connection.get_server_pid()):
        _set_statement_options(connection, cache=cache, new_name=lambda: f"postroom_{uuid4().hex}")


def _set_statement_options(connection: Any, *, cache: object, new_name: Callable[[], str]) -> None:
    connection._prepared_statement_cache = cache  # noqa: SLF001
    connection._prepared_statement_name_func = new_name  # noqa: SLF001


def _is_pooled(connection: Any, announced_pid: int) -> bool:
    """A pooler announces a process id of its own at login."""
    with closing(connection.cursor()) as cursor:
        cursor.execute("select pg_backend_pid()")
        (backend_pid,) = cursor.fetchone()
    connection.rollback()
    return bool(backend_pid != announced_pid)
