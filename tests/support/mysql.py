"""Create a database for one test on MySQL or MariaDB, and query it."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import unquote, urlsplit
from uuid import uuid4

import pymysql


def connect_arguments(url: str) -> dict[str, Any]:
    """Return the URL as `host`, `port`, `user`, `password` and `database`."""
    parts = urlsplit(url)
    return {
        "host": parts.hostname,
        "port": parts.port or 3306,
        "user": unquote(parts.username or ""),
        "password": unquote(parts.password or ""),
        "database": unquote(parts.path.removeprefix("/")),
    }


def query(url: str, sql: str, *values: object) -> list[Any]:
    """Run one statement in autocommit mode on a new connection; write values as `%s`."""
    with _cursor(url) as cursor:
        cursor.execute(sql, values or None)
        return list(cursor.fetchall())


def run_script(url: str, statements: Iterable[str]) -> None:
    """Run the statements in one session, as the `mysql` client does."""
    with _cursor(url) as cursor:
        for sql in statements:
            cursor.execute(sql)


@contextmanager
def database(url: str, options: str = "") -> Iterator[str]:
    """Create an empty database on that server, yield its URL, and drop it at the end."""
    name = f"postroom_{uuid4().hex[:12]}"
    query(url, f"create database {name} {options}")
    try:
        yield urlsplit(url)._replace(path=f"/{name}").geturl()
    finally:
        with _cursor(url) as cursor:
            # An open transaction holds metadata locks, for which the drop would wait.
            cursor.execute("select id from information_schema.processlist where db = %s", (name,))
            for (session,) in cursor.fetchall():
                with suppress(pymysql.OperationalError):  # the session has just ended
                    cursor.execute(f"kill {session}")
            cursor.execute("set session lock_wait_timeout = 60")
            cursor.execute(f"drop database if exists {name}")


@contextmanager
def _cursor(url: str) -> Iterator[Any]:
    # A TLS handshake takes several times as long as a statement.
    with (
        pymysql.connect(**connect_arguments(url), autocommit=True, ssl_disabled=True) as connection,
        connection.cursor() as cursor,
    ):
        yield cursor
