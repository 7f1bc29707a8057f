"""Detect a put for one outbox on a connection of another, without a query to the server."""

import os
import sqlite3
import traceback
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit
from weakref import WeakKeyDictionary

from postroom._internal.logs import get_logger
from postroom.connections.detect import client_name, unwrapped
from postroom.store import Writer

_log = get_logger("postroom.outbox")


class Scope(NamedTuple):
    """The database and the schemas that a connection has selected; empty if unknown."""

    database: str
    schemas: tuple[str | None, ...] = ()


class TenantCheck:
    """Compares connections with one named outbox, and warns once for each wrong scope.

    It does not refuse: a transaction of one module or tenant may put for another on purpose.
    """

    def __init__(self, name: str, url: str) -> None:
        """Take the outbox's name and the URL of its store."""
        parts = urlsplit(url)
        self.name = name
        self._is_file = parts.scheme == "sqlite"
        self.database = self._normalized(unquote(parts.path[1:]))
        # What SQLAlchemy calls a schema is a database on MySQL.
        default = self.database if parts.scheme in {"mysql", "mariadb"} else ""
        self.schema = parse_qs(parts.query).get("schema", [default])[0]
        self._checked: set[Scope] = set()

    def check(self, connection: object) -> None:
        """Warn if the connection, on which a put has just succeeded, belongs to another outbox."""
        if (scope := _scope(unwrapped(connection))) not in self._checked:
            self._checked.add(scope)
            self._compare(self._normalized(scope.database), scope.schemas)

    def _compare(self, database: str, schemas: tuple[str | None, ...]) -> None:
        # Only a match with another outbox counts, because a pooler may rename a database.
        for other in filter(None, (tenant_check(store()) for store in _checks.keyrefs())):
            if other.name != self.name and (
                _selects_other(self.database, other.database, (database,))
                or _selects_other(self.schema, other.schema, schemas)
            ):
                _log.warning(
                    "a message for outbox %r was put on a connection to the database or schema of "
                    "outbox %r, so the wrong tenant may receive it: choose the outbox and the "
                    "connection by the same name. It was put at:\n%s",
                    self.name,
                    other.name,
                    # With `stack_info`, an error tracker would record the put's variables.
                    "".join(traceback.format_stack()).rstrip(),
                )
                return

    def _normalized(self, database: str) -> str:
        return str(Path(database).resolve()) if self._is_file and database else database


_checks: WeakKeyDictionary[object, TenantCheck] = WeakKeyDictionary()


def register_outbox(name: str, store: Writer) -> None:
    """Make the puts on this store check their connections against the other registered stores."""
    # A third party's store may have a URL of any form, and may not be hashable.
    with suppress(TypeError, ValueError):
        if (url := store.url) is not None:
            _checks[store] = TenantCheck(name, url)


def tenant_check(store: object) -> TenantCheck | None:
    """Return the check of a registered store."""
    try:
        return _checks.get(store)
    except TypeError:
        return None


def _selects_other(own: str, other: str, selected: tuple[str | None, ...]) -> bool:
    return bool(own and other) and other in selected and own not in selected


def _scope(connection: Any) -> Scope:
    client = client_name(connection.__class__)
    if client.startswith("sqlalchemy"):
        from postroom.connections.sqlalchemy import client as sqlalchemy

        if (joined := sqlalchemy.joined_connection(connection)) is None:
            return Scope("")
        translated = joined.get_execution_options().get("schema_translate_map") or {}
        schemas = tuple(translated.values()) or _search_path(joined.connection.driver_connection)
        return Scope(joined.engine.url.database or "", schemas)
    if client == "django":
        return Scope(str(connection.settings_dict["NAME"]), _search_path(connection.connection))
    return Scope(os.fsdecode(_database(connection, client) or ""), _search_path(connection))


def _database(connection: Any, client: str) -> Any:
    if isinstance(connection, sqlite3.Connection):
        with closing(sqlite3.Cursor(connection)) as cursor:  # without the caller's row factory
            return cursor.execute("pragma database_list").fetchone()[2]
    if client.startswith("psycopg"):
        return connection.info.dbname
    if client == "asyncpg":
        return connection._params.database  # noqa: SLF001
    if client == "asyncmy":
        return connection._db  # noqa: SLF001
    return connection.db if client in {"pymysql", "mysqlclient", "aiomysql"} else None


def _search_path(connection: Any) -> tuple[str, ...]:
    """Return the first schema of the search path, which PostgreSQL reports since version 18."""
    client, path = client_name(connection.__class__), None
    if client.startswith("psycopg"):
        path = connection.info.parameter_status("search_path")
    elif client == "asyncpg":
        path = getattr(connection.get_settings(), "search_path", None)
    return (path.partition(",")[0].strip('" '),) if path else ()
