"""Run a caller's transaction on a memory store."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Self

from postroom._clock import Clock
from postroom.errors import NoTransaction
from postroom.statement import Statement
from postroom.stores.memory.draft import Draft
from postroom.stores.memory.tables import Tables
from postroom.stores.memory.turns import Turn, Turns
from postroom.stores.memory.writing import Deed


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
        turns: Turns,
        *,
        clock: Clock,
        committed: Callable[[], None],
    ) -> None:
        self._tables = tables
        self._guard = guard
        self._turns = turns
        self._committed = committed
        self._turn: Turn | None = turns.take_if_free()
        self._ended = False
        self._draft = Draft(tables, clock)

    @property
    def in_transaction(self) -> bool:
        """Whether it can run statements: begun, and neither committed nor rolled back."""
        return self._turn is not None and not self._ended

    def run(self, statement: Statement) -> int:
        """Run a statement that the store built; return how many rows it affected."""
        self._require_open()
        if not isinstance(statement, Deed):
            raise ValueError("this statement was not made by a memory store")  # noqa: TRY004
        with self._guard:
            return statement.do(self._draft)

    def execute(self, statement: Statement, /) -> int:
        """Run a statement; an alias of `run` that matches the interface of connections."""
        return self.run(statement)

    def commit(self) -> None:
        """Make all writes visible atomically, and end the transaction."""
        self._require_open()
        with self._guard:
            self._draft.commit()
        self._end()
        if self._draft.rows:
            self._committed()

    def rollback(self) -> None:
        """Discard all writes and end the transaction; does nothing if it has already ended."""
        if self.in_transaction:
            self._end()

    @contextmanager
    def savepoint(self) -> Iterator[Self]:
        """Roll back only the block's writes if the block raises."""
        self._require_open()
        before = self._draft.copy()
        try:
            yield self
        except BaseException:
            self._draft = before
            raise

    def __enter__(self) -> Self:
        """Begin, after waiting for the earlier transactions of other threads."""
        self._require_not_ended()
        if self._turn is None:
            self._turn = self._turns.wait()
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
        if self._turn is None:
            self._turn = await self._turns.wait_async()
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
        with self._guard:
            self._tables.locked.clear()
        if self._turn is not None:
            self._turns.end(self._turn)

    def _require_open(self) -> None:
        self._require_not_ended()
        if self._turn is None:
            self._turn = self._turns.wait()

    def _require_not_ended(self) -> None:
        if self._ended:
            raise NoTransaction(
                "this transaction has ended; begin another one: `with store.begin() as tx:`"
            )
