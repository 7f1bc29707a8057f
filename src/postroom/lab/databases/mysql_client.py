"""What the lab's MySQL clients share: connection arguments, the SQL dialect and errors."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol
from urllib.parse import unquote, urlsplit

from postroom.connections.failures import mysql_errors
from postroom.connections.failures.outages import outage
from postroom.errors import NoTransaction
from postroom.lab.databases.base import Rows
from postroom.lab.errors import ConstraintViolation, Unavailable
from postroom.message import Message

CONNECT_TIMEOUT = 3
"""The connect timeout in seconds."""
STATEMENT_TIMEOUT = 4
"""Seconds after which a client gives up on a statement; without it a dead connection hangs."""
WRITER_SESSION = "SET SESSION innodb_lock_wait_timeout = 2, lock_wait_timeout = 2"
HANDLER_SESSION = f"{WRITER_SESSION}, wait_timeout = 5"
"""`wait_timeout` ends the transaction of a consumer that is frozen or cut off."""

_DIALECT = (
    (r"\?", "%s"),
    (r" DEFERRABLE INITIALLY DEFERRED", ""),
    (r"ON CONFLICT \(\w+\) DO UPDATE SET", "ON DUPLICATE KEY UPDATE"),
    (r"^INSERT(.*) ON CONFLICT DO NOTHING", r"INSERT IGNORE\1"),
    (r"(?<= )key(?=,)", "`key`"),
    # MySQL cannot change the level of an open transaction, and this one is its default.
    (r"^SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "DO 0"),
)
"""How the lab's statements, written for SQLite and PostgreSQL, differ on MySQL."""
_VIOLATIONS = {mysql_errors.DUPLICATE, 1452}
_INTERRUPTED = 1317


class Session(Protocol):
    """A connection in autocommit mode, through one client library, for synchronous code."""

    def run(self, sql: str, values: Sequence[object] = ()) -> tuple[Rows, int]:
        """Run a statement; return its rows and the number of affected rows."""
        ...

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the open transaction."""
        ...

    def close(self) -> None:
        """Disconnect; never raises."""
        ...


class Hosts:
    """The hosts of a URL. A client moves on to the next one after a failure."""

    def __init__(self, url: str, *, init_command: str | None) -> None:
        """`init_command` runs on each new connection."""
        parts = urlsplit(url)
        login, _, hosts = parts.netloc.rpartition("@")
        user, _, password = login.partition(":")
        addresses = [urlsplit(f"//{host}") for host in hosts.split(",")]
        self.arguments: Sequence[dict[str, Any]] = [
            {
                "host": address.hostname,
                "port": address.port or 3306,
                "user": unquote(user),
                "password": unquote(password),
                "database": parts.path.removeprefix("/") or None,
                "init_command": init_command,
                "autocommit": True,
                "connect_timeout": CONNECT_TIMEOUT,
            }
            for address in addresses
        ]
        """The arguments of `connect` for each host."""
        self.current = 0
        """The index of the host to use."""

    def failed(self, index: int) -> None:
        """Use the host after this one from now on."""
        self.current = (index + 1) % len(self.arguments)

    @contextmanager
    def attempt(self) -> Iterator[int]:
        """Yield the index of the host to use, and move on if the block meets an outage."""
        index = self.current
        try:
            yield index
        except Exception as error:
            if outage(error):
                self.failed(index)
            raise


def dialect(sql: str) -> str:
    """Return one of the lab's statements in MySQL's dialect."""
    for pattern, replacement in _DIALECT:
        sql = re.sub(pattern, replacement, sql)
    return sql


@contextmanager
def translated() -> Iterator[None]:
    """Translate client errors to `ConstraintViolation` and `Unavailable`."""
    try:
        yield
    except NoTransaction as error:
        raise Unavailable(error.reason) from error
    except Exception as error:
        number = mysql_errors.number(error)
        if number in _VIOLATIONS:
            raise ConstraintViolation(str(error)) from error
        if (
            mysql_errors.outage_reason(number)
            or number == _INTERRUPTED
            or isinstance(error, OSError)
        ):
            raise Unavailable(f"{type(error).__name__}: {error}") from error
        raise
