"""Identify the library of a connection or a transaction, without importing it."""

import re
import sys
from functools import cache
from typing import Any, cast

_LIBRARIES = {
    "sqlalchemy.ext.asyncio": ("sqlalchemy.ext.asyncio", "begin_nested"),
    "sqlalchemy": ("sqlalchemy", "begin_nested"),
    "django": ("django.db", "on_commit"),
    "sqlite3": ("sqlite3", "in_transaction"),
    "aiosqlite": ("aiosqlite", "in_transaction"),
    "asyncpg": ("asyncpg", "is_in_transaction"),
    "psycopg, awaited": ("psycopg", "transaction __aenter__"),
    "psycopg": ("psycopg", "transaction"),
    "psycopg2": ("psycopg2", "get_transaction_status"),
    "pymysql": ("pymysql", "get_autocommit"),
    "mysqlclient": ("MySQLdb", "get_autocommit"),
    "asyncmy": ("asyncmy", "get_autocommit"),
    "aiomysql": ("aiomysql", "get_autocommit"),
    "pymssql": ("pymssql", "autocommit_state"),
    "pyodbc": ("pyodbc", "getinfo"),
}
"""By name: the package, and attributes that its connections have but its pools do not all have.

A class belongs to the first that matches.
"""
SUPPRESSED = "the commit failed, and `begin` suppressed the error; let `begin` raise it"
_TRUSTED = "_postroom_trusted"
_SQLALCHEMY_FACTORIES = (
    ("sqlalchemy.engine", "Engine"),
    ("sqlalchemy.orm", "sessionmaker"),
    ("sqlalchemy.ext.asyncio", "AsyncEngine"),
    ("sqlalchemy.ext.asyncio", "async_sessionmaker"),
)
"""The classes whose method `begin` raises a failed commit."""


def require_release(library: str, found: str, oldest: tuple[int, int]) -> None:
    """Raise ImportError for an old release, which an application has if it installed no extra."""
    if tuple(map(int, re.findall(r"\d+", found)[:2])) < oldest:
        needed = ".".join(map(str, oldest))
        raise ImportError(
            f"{library} {found} is too old for Postroom; upgrade to {needed} or newer"
        )


def unwrapped[T](connection: T) -> T:
    """Return the connection behind transparent proxies, such as those of tracing libraries."""
    cls: type = type(connection)
    if client_name(cls):
        return connection
    inner: Any = connection
    for _ in range(_MAX_PROXIES):
        inner = _target(inner)
        inner_class: type = type(inner)
        if client_name(inner_class):
            return cast("T", inner)
    return connection


_MAX_PROXIES = 8
_METHODS = ("rollback", "commit", "begin_nested", "is_in_transaction", "interrupt", "fileno")


def _target(proxy: object) -> object:
    """Return a proxy's `__wrapped__`, or else the owner of a method that it forwards."""
    if (wrapped := getattr(proxy, "__wrapped__", None)) is not None:
        return wrapped
    owners = (getattr(getattr(proxy, name, None), "__self__", proxy) for name in _METHODS)
    return next((owner for owner in owners if owner is not proxy), None)


@cache
def client_name(cls: type) -> str:
    """Return which client library a connection's class, or a base of it, comes from."""
    modules = [f"{base.__module__}." for base in cls.__mro__]
    for name, (package, attributes) in _LIBRARIES.items():
        inherits = any(module.startswith(f"{package}.") for module in modules)
        if inherits and all(hasattr(cls, attribute) for attribute in attributes.split()):
            return name
    own = hasattr(cls, "in_transaction") and hasattr(cls, "execute")
    return "own" if own and not hasattr(cls, "executemany") else ""


def trusted[B](begin: B) -> B:
    """Mark a `begin` of Postroom as one that raises a failed commit, and return it."""
    setattr(begin, _TRUSTED, id(begin))  # not a flag, which `functools.wraps` would copy
    return begin


def raises_commit_errors(begin: object) -> bool:
    """Return whether `begin` is marked as `trusted`, or is SQLAlchemy's own.

    No probe can make a commit fail, so the commits of any other `begin` are looked up afterwards.
    """
    function = getattr(begin, "__func__", begin)
    if getattr(function, _TRUSTED, None) == id(function):
        return True
    classes = (getattr(sys.modules.get(path), name, None) for path, name in _SQLALCHEMY_FACTORIES)
    return any(cls is not None and function is cls.begin for cls in classes)
