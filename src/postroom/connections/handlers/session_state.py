"""Notice a statement that may leave state in its database session, such as a `search_path`.

Such a connection is replaced before another message gets it. A reset would also undo what the
pool's connect hooks have set, and asking the server would cost every handler a round trip. So the
SQL is matched, and a wrong guess costs a reconnect.

These count: `SET` other than `SET LOCAL`, `set_config` other than a local one, `USE`, `PRAGMA` with
a value, `ATTACH`, temporary tables, prepared statements, `LISTEN`, held cursors, session locks,
user variables, `CALL` and `DO`, and a `SELECT` that only calls a function of the application. State
that a trigger, or a function in any other statement, leaves behind is not noticed.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, lru_cache
from typing import Any
from weakref import ref

from postroom.connections.await_check import is_in_handler

_EXAMINED = 10_000
"""Characters of a statement; the rest is data, if the client has filled in the parameters."""
_START = r"(?:^|;)(?:\s|--[^\n]*+|/\*.*?\*/)*+"
_COMMAND = re.compile(
    _START + r"(?:set\s+(?!(?:local|transaction|constraints|statement)\b)"
    r"|(?:reset|discard|use|attach|listen|prepare|load|call|do|exec|execute|lock\s+tables)\b"
    r"|pragma\s[^;]*[=(]|create\s[^;(]*\btemp\W?\.|declare\s[^;]*\bwith\s+hold\b"
    r"|create\s+(?:or\s+replace\s+|global\s+|local\s+)?(?:temp\b|temporary\b|table\s+#)"
    r"(?![^;]*\bon\s+commit\s+drop\b))",
    re.DOTALL,
)
_ANYWHERE = re.compile(
    r"set_config\s*\((?![^;()]*(?:\([^;()]*\)[^;()]*)*,\s*true\s*\))"
    r"|advisory_lock|get_lock\s*\(|:=|into\s+(?:@|#|temp\b|temporary\b)|pg_temp\."
)
_FUNCTION_QUERY = re.compile(_START + r"select\s+(?:\*\s+from\s+)?([\w.\"`]+)\s*\(", re.DOTALL)
_BUILT_IN = re.compile(
    r"(?:pg_catalog\.)?(?:pg_\w+|txid_\w+|current_\w+|set_config|(?:next|curr|set|last)val|now"
    r"|\w*timestamp|exists|count|sum|min|max|avg|coalesce|cast|version|database|connection_id"
    r"|last_insert_\w+|row_count|\w*changes|sleep|\w*uuid\w*|json\w*|to_\w+)"
)
_NOT_RESET = re.compile(r"\b(role|authorization|temp|temporary|pg_temp|prepare)\b", re.IGNORECASE)
_FROM = re.compile(r"\)[^;]*\bfrom\b")


def may_change_session(sql: object) -> bool:
    """Return whether the statement may leave state behind; it takes each client's query types."""
    if isinstance(sql, bytes | bytearray):
        sql = sql[:_EXAMINED].decode("latin-1")
    elif not isinstance(sql, str):
        sql = _text_of(sql)
    return _matches(sql[:_EXAMINED])


def _text_of(query: Any) -> str:
    """Return a template string or a composed query of psycopg, with a mark for each value."""
    if hasattr(query, "interpolations"):
        return "x".join(query.strings)
    if type(query).__name__ == "Composed":
        return "".join(map(_text_of, query))
    if type(query).__name__ == "SQL":
        return str(query.string if hasattr(query, "string") else query.as_string())
    return "x"


@lru_cache(maxsize=512)
def _matches(sql: str) -> bool:
    sql = sql.lower()
    if _COMMAND.search(sql) or _ANYWHERE.search(sql):
        return True
    calls = _FUNCTION_QUERY.finditer(sql)
    return any(
        not (_BUILT_IN.fullmatch(call[1]) or _FROM.search(sql, call.end())) for call in calls
    )


_changed: set[int] = set()
"""The `id` of each watched connection that has run such a statement."""


def take_change(connection: object) -> bool:
    """Return whether the watched connection must be closed, and forget it."""
    is_changed = id(connection) in _changed
    _changed.discard(id(connection))
    return is_changed


def _note(connection: object, sql: object) -> None:
    if is_in_handler() and may_change_session(sql):
        _changed.add(id(connection))


@contextmanager
def watching_cursors(connection: Any, default: type | None = None) -> Iterator[None]:
    """Watch the cursors that a connection of psycopg or psycopg2 creates during the block."""
    factory = getattr(connection, "cursor_factory", None)
    if not isinstance(cls := factory or default, type):
        yield
        return
    connection.cursor_factory = watching = _watching(cls)
    try:
        yield
    finally:
        if connection.cursor_factory is watching:
            connection.cursor_factory = factory


def watch_queries(connection: Any) -> None:
    """Watch a new connection of a MySQL client, whose cursors all call `query`."""
    query, reference = type(connection).query, ref(connection)

    def watching(sql: object, *arguments: object, **options: object) -> object:
        _note(reference(), sql)
        return query(reference(), sql, *arguments, **options)

    connection.query = watching


def watch_roles(connection: Any) -> None:
    """Watch a connection of asyncpg for the state that its pool does not reset."""
    cls: type = type(connection)
    is_proxy = not issubclass(cls, sys.modules["asyncpg"].Connection)
    if not (is_proxy or hasattr(cls, "_postroom_watched")):
        connection.__class__ = _watching_roles(cls)


@cache
def _watching_roles(cls: Any) -> type:
    def execute(connection: Any, query: str, *arguments: object, **options: object) -> object:
        if is_in_handler() and may_change_session(query) and _NOT_RESET.search(query):
            _changed.add(id(connection))
        return cls.execute(connection, query, *arguments, **options)

    members = {"__slots__": (), "execute": execute, "_postroom_watched": True}
    subclass: type = type(cls)(cls.__name__, (cls,), members)
    return subclass


@cache
def _watching(cls: Any) -> type:
    def execute(cursor: Any, query: object, *arguments: object, **options: object) -> object:
        _note(cursor.connection, query)
        return cls.execute(cursor, query, *arguments, **options)

    return type(cls.__name__, (cls,), {"__slots__": (), "execute": execute})
