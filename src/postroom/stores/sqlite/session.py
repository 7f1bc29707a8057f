"""Run named queries and transactions on an SQLite connection."""

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from postroom._internal.clock import Clock, to_micros
from postroom.connections.sqlite import begin_writing
from postroom.stores.rows import text_or_bytes
from postroom.stores.sqlite.errors import code_of


@dataclass(frozen=True, slots=True)
class Session:
    """The connection, queries and clock that the store's functions use on the worker thread."""

    connection: sqlite3.Connection
    sql: Mapping[str, str]
    clock: Clock
    busy_timeout: float
    """Seconds to wait for the write lock."""

    def now(self) -> int:
        """Return the time in microseconds since 1970, as the tables store it."""
        return to_micros(self.clock.now())

    def rows(self, query: str, **values: object) -> list[Any]:
        """Return the rows of the named query."""
        return self.connection.execute(self.sql[query], values).fetchall()

    def fetch(self, sql: str, values: Mapping[str, object]) -> Iterator[Sequence[Any]]:
        """Yield rows; text that is not UTF-8 is returned as bytes instead of failing the query."""
        done = 0
        try:
            for row in self.connection.execute(sql, values):
                yield row
                done += 1
        except sqlite3.OperationalError as error:
            # An error without a result code means that Python could not decode a text value.
            if code_of(error) is not None:
                raise
        else:
            return
        self.connection.text_factory = text_or_bytes
        try:
            rows = self.connection.execute(sql, values).fetchall()
        finally:
            self.connection.text_factory = str
        yield from rows[done:]

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Run all queries of the block on one snapshot."""
        self.connection.execute("begin")
        try:
            yield
        finally:
            self.connection.rollback()

    @contextmanager
    def writing(self, *, durable: bool = True) -> Iterator[None]:
        """Run the block in a transaction that holds the write lock.

        Without `durable` the commit skips the fsync, which releases the lock sooner. A power
        failure may then undo the commit, but a process crash cannot.

        The lock is taken up front because a transaction that reads and then writes fails
        immediately if another process wrote in between, whatever the busy timeout.
        """
        self.connection.execute(f"pragma synchronous = {'full' if durable else 'normal'}")
        begin_writing(self.connection, timeout=self.busy_timeout)
        try:
            yield
            self.connection.commit()
        finally:
            if self.connection.in_transaction:
                self.connection.rollback()
