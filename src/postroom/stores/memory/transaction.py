"""Run a caller's transaction on a memory store."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Self

from postroom._internal.clock import Clock
from postroom.errors import NoTransaction
from postroom.store.statement import Statement
from postroom.stores.memory.changes import Changes
from postroom.stores.memory.locks import Ticket, WriteLock
from postroom.stores.memory.statements import MemoryStatement
from postroom.stores.memory.tables import Tables


class MemoryTransaction:
    """The memory store's equivalent of a database connection with an open transaction.

    Created by `MemoryStore.begin()`. As a context manager (`with` or `async with`) it commits at
    the end of the block, and rolls back if the block raises. Its writes are invisible to others
    until the commit, which also sets their position in the order.
    """

    def __init__(
        self,
        tables: Tables,
        guard: threading.RLock,
        turns: WriteLock,
        *,
        clock: Clock,
        committed: Callable[[], None],
    ) -> None:
        self._tables = tables
        self._mutex = guard
        self._write_lock = turns
        self._committed = committed
        self._ticket: Ticket | None = turns.take_if_free()
        self._ended = False
        self._changes = Changes(tables, clock)

    @property
    def in_transaction(self) -> bool:
        """Whether it can run statements: begun, and neither committed nor rolled back."""
        return self._ticket is not None and not self._ended

    def run(self, statement: Statement) -> int:
        """Run a statement that the store built; return how many rows it affected."""
        self._require_open()
        if not isinstance(statement, MemoryStatement):
            raise ValueError("this statement was not made by a memory store")  # noqa: TRY004
        with self._mutex:
            return statement.do(self._changes)

    def execute(self, statement: Statement, /) -> int:
        """Run a statement; an alias of `run` that matches the interface of connections."""
        return self.run(statement)

    def commit(self) -> None:
        """Make all writes visible atomically, and end the transaction."""
        self._require_open()
        with self._mutex:
            self._changes.commit()
        self._end()
        if self._changes.rows:
            self._committed()

    def rollback(self) -> None:
        """Discard all writes and end the transaction; does nothing if it has already ended."""
        if self.in_transaction:
            self._end()

    @contextmanager
    def savepoint(self) -> Iterator[Self]:
        """Roll back only the block's writes if the block raises."""
        self._require_open()
        before = self._changes.copy()
        try:
            yield self
        except BaseException:
            self._changes = before
            raise

    def __enter__(self) -> Self:
        """Begin, after waiting for the earlier transactions of other threads."""
        self._require_open()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Commit, or roll back if the block raised."""
        if kind is not None:
            self.rollback()
        elif self.in_transaction:
            self.commit()

    async def __aenter__(self) -> Self:
        """Begin, after waiting for the earlier transactions of other tasks and threads."""
        self._require_not_ended()
        if self._ticket is None:
            self._ticket = await self._write_lock.wait_async()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Commit, or roll back if the block raised."""
        self.__exit__(kind, error, trace)

    def _end(self) -> None:
        self._ended = True
        with self._mutex:
            self._tables.locked.clear()
        if self._ticket is not None:
            self._write_lock.end(self._ticket)

    def _require_open(self) -> None:
        self._require_not_ended()
        if self._ticket is None:
            self._ticket = self._write_lock.wait()

    def _require_not_ended(self) -> None:
        if self._ended:
            raise NoTransaction(
                "this transaction has ended; begin another one: `with store.begin() as tx:`"
            )
