"""Translate a SQLAlchemy engine into the URL of a store."""

import inspect
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from sqlalchemy import Engine

from postroom.errors import SettingsError
from postroom.stores.sqlite_paths import IN_MEMORY, path_of_uri

CLIENT_ARGUMENTS = {
    *("autocommit", "context", "connection_factory", "cursor_factory", "row_factory", "conv"),
    *("cursorclass", "connection_class", "record_class", "prepared_statement_name_func", "loop"),
    *("max_cached_statement_lifetime", "max_cacheable_statement_size", "statement_cache_size"),
}
"""They configure the application's client, not the connection to the server."""
_MYSQL_TLS_KEYS = {
    *("ca", "capath", "cert", "key", "cipher", "check_hostname"),
    *("mode", "disabled", "verify_cert", "verify_identity", "verify_server_cert"),
}
_URL_PARTS = {
    "user": "username",
    **dict.fromkeys(("password", "passwd"), "password"),
    **dict.fromkeys(("dbname", "database", "db"), "database"),
}


def store_url(engine: Engine, options: Mapping[str, object]) -> str:
    """Return the URL of the engine's database, with its `connect_args` and these options.

    What a URL cannot express is refused, so that the store never connects with weaker TLS.
    """
    url = engine.url
    if url.get_backend_name() == "sqlite":
        return _sqlite(url.database or "", url.query) + (
            f"?{urlencode(options)}" if options else ""
        )
    query: dict[str, str] = {}
    for name, value in {**_connect_args(engine), **options}.items():
        if name in {"dsn", "conninfo"} or not isinstance(value, str | int | float | os.PathLike):
            raise _cannot_copy(f"connect_args[{name!r}]")
        if name in _URL_PARTS:
            part: dict[str, Any] = {_URL_PARTS[name]: str(value)}
            url = url.set(**part)
        else:
            query[name] = str(value)
    url = url.update_query_dict(query).set(drivername=url.get_backend_name())
    return url.render_as_string(hide_password=False)


def _sqlite(name: str, query: Mapping[str, object]) -> str:
    if name.startswith("file:") and "uri" in query:
        name = path_of_uri(name)
    if name in {"", ":memory:"} or query.get("mode") == "memory":
        return IN_MEMORY
    return f"sqlite:///{quote(str(Path(name).absolute()))}"


def _connect_args(engine: Engine) -> dict[str, object]:
    # SQLAlchemy keeps them only in the function that it gives to the pool.
    connect = engine.pool._creator  # noqa: SLF001
    closure = inspect.getclosurevars(connect).nonlocals if inspect.isfunction(connect) else {}
    if "cparams" not in closure:
        raise _cannot_copy("`creator` or `pool`")
    if engine.dialect.dispatch.do_connect:
        raise _cannot_copy("`do_connect` listener")
    _, from_url = engine.dialect.create_connect_args(engine.url)
    arguments = {
        name: value
        for name, value in closure["cparams"].items()
        if value not in (None, from_url.get(name)) and name not in CLIENT_ARGUMENTS
    }
    arguments |= arguments.pop("server_settings", {})
    if arguments.pop("direct_tls", False):
        arguments["sslnegotiation"] = "direct"
    if isinstance(tls := arguments.get("ssl"), Mapping):  # the MySQL clients
        if unknown := sorted(tls.keys() - _MYSQL_TLS_KEYS):
            raise _cannot_copy(f"connect_args['ssl'][{unknown[0]!r}]")
        arguments |= {"ssl": "true", **{f"ssl_{key}": tls[key] for key in tls}}
        if tls.keys() & {"ca", "capath"} and engine.dialect.driver == "pymysql":
            arguments.setdefault("ssl_check_hostname", "true")
    elif tls is True and engine.dialect.driver == "asyncpg":
        arguments |= {"ssl": "verify-full", "sslrootcert": "system"}
    return arguments


def _cannot_copy(what: str) -> SettingsError:
    return SettingsError(
        f"Postroom opens its own connections, and cannot copy the engine's {what}: pass the full "
        "URL or a store too, as in from_engine(engine, store=URL)"
    )
