"""What a polling store needs from a database: a `Server`, its connections, and queries.

`stores/mysql/queries.sql` has every query that the procedures of this package run. Ids, routes,
keys and names are stored as UTF-8 bytes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum, auto
from typing import Any, NamedTuple, Protocol

from postroom._internal.clock import LONGEST_TIMEOUT, check_span
from postroom.errors import StoreError


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeouts:
    """The store's timeouts."""

    connect: timedelta = timedelta(seconds=5)
    """For connecting to one host, unless the URL sets `connect_timeout`."""
    statement: timedelta = timedelta(seconds=5)
    """For one statement of a relay; keep it below half of the lease."""
    slow: timedelta = timedelta(seconds=60)
    """For one administrative statement: counting, searching, pruning or migrating."""

    def __post_init__(self) -> None:
        """Reject timeouts that are not positive."""
        for name in ("connect", "statement", "slow"):
            least = timedelta(milliseconds=1)
            check_span(name, getattr(self, name), least=least, most=LONGEST_TIMEOUT)


class Mode(Enum):
    """The kind of a transaction."""

    READ = auto()
    """All queries see one snapshot, and take no locks."""
    WRITE = auto()
    """READ COMMITTED, so that no gaps are locked; plain queries take no locks."""
    ALTER = auto()
    """Changes the schema, under a lock that excludes other migrations."""


class Cause(Enum):
    """What an error means for the transaction and the pool."""

    CONFLICT = auto()
    """A deadlock: an immediate retry is likely to succeed."""
    LOST = auto()
    """The server is down or was demoted, so no connection to it is reused."""
    LOCKED = auto()
    """Another session has held a lock for too long."""
    SCHEMA = auto()
    """A table or column is missing."""
    OTHER = auto()


class Result(NamedTuple):
    """The result of a statement, or of the last one of several."""

    rows: Sequence[Sequence[Any]]
    columns: Sequence[str]
    affected: int
    """The rows that matched, whether or not their values changed."""
    generated: int = 0
    """The key that an INSERT generated, unless it returns the key as a row."""


class Connection(Protocol):
    """One connection of the store; outside a transaction, each statement commits."""

    async def is_read_only(self) -> bool:
        """Return whether the server or the database refuses writes."""
        ...

    async def begin(self, mode: Mode, timeout: timedelta) -> None:
        """Begin a transaction whose statements may each take `timeout`."""
        ...

    async def execute(self, sql: str, values: Mapping[str, object] | None) -> Result:
        """Run SQL with `:name` parameters, or a script if `values` is None.

        A list is either the right side of `in`, or a table of values or of rows.
        """
        ...

    async def new_seqs(self, count: int) -> Sequence[int]:
        """Reserve seqs at the end of the order, ascending."""
        ...

    async def commit(self) -> None:
        """Commit."""
        ...

    async def close(self) -> None:
        """Disconnect while idle."""
        ...

    def abort(self) -> None:
        """Disconnect without waiting, even during a statement; the server rolls back."""
        ...


class Server(Protocol):
    """Connects to a database, and interprets its errors."""

    location: str
    """The database's URL, without a password."""
    errors: tuple[type[Exception], ...]
    """Every error that the client library raises."""

    async def connect(self) -> Connection:
        """Return a new connection, within the connect timeout."""
        ...

    def cause(self, error: Exception) -> Cause:
        """Classify one of `errors`."""
        ...

    def translate(self, error: Exception) -> StoreError:
        """Return the store error for one of `errors`, with a fix if known."""
        ...
