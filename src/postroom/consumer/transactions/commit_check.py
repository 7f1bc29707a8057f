"""Check that the user's `begin` commits to the store's database, and rolls back after an error.

The test rows are handler starts of ids that no message has; `prune` deletes them.

The committed row is looked for on the store's own connection. If the store is closed or may not
read the table, the check looks through `begin`, which cannot tell a savepoint from a commit.
`Consumer.step` only warns about a savepoint, because tests run it inside a transaction.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import NamedTuple

from postroom.connections.asyncpg import checked_commit
from postroom.connections.detect import SUPPRESSED
from postroom.connections.failures.outages import conflict
from postroom.consumer.concurrency import slot_count
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.transactions.checks import (
    MISMATCH,
    MISMATCH_FIX,
    can_read_inbox,
    is_in_database,
)
from postroom.consumer.transactions.executor import (
    Executor,
    Transaction,
    Work,
    statement_work,
)
from postroom.consumer.transactions.shared_steps import SharedStep
from postroom.diagnostics import Problem
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import Message
from postroom.store.reserved_ids import probe_id
from postroom.store.statement import Statement
from postroom.tracing import ProcessSpan

HandledMessages = Callable[[], Sequence[Message]]
"""Returns, just before the commit, the messages whose inbox rows commit with all other work."""

_FIX = (
    "pass a `begin` that commits when its block ends and rolls back on an error, such as "
    "engine.begin, sessionmaker.begin or mysql_transactions(connect); in Django, leave AUTOCOMMIT "
    "on"
)
OTHER_DATABASE = Problem(problem=MISMATCH, fix=MISMATCH_FIX)
NO_COMMIT = Problem(problem="its `begin` does not commit, so every effect would be lost", fix=_FIX)
NO_ROLLBACK = Problem(
    problem="its `begin` does not roll back after an error, so failed messages would be lost",
    fix=_FIX,
)
NOT_VISIBLE = Problem(
    problem="its store does not see what its `begin` writes: `begin` does not commit (a savepoint "
    "is not enough) or uses a different database or schema, or the store reads from a replica",
    fix=f"{MISMATCH_FIX}, and {_FIX}",
)
_GROUP_SECONDS = 0.015
"""How long a lookup waits for others, while enough messages are ready to use every slot."""
_REPLICA_LAG = 0.5
"""Seconds until a second lookup, for a proxy that sends reads to a replica."""


class Backlog(NamedTuple):
    """The messages that wait for the slot of a running one."""

    waiting: Callable[[], int]
    """Returns how many other messages are free to start."""
    free_slot: Callable[[], None] = lambda: None
    """Lets one of them start, once this message's transaction has ended."""


NO_BACKLOG = Backlog(lambda: 0)


class CommitCheck:
    """Observes the commits of one consumer's `begin`."""

    def __init__(self, options: ConsumerOptions, executor: Executor) -> None:
        self._consumer = options.name
        self._store = options.store
        self._executor = executor
        self._free_ids: list[str] = []
        self._numbers = count(1)
        self._options = options
        self._slot_count = slot_count(options)
        self._store_sees_inbox = False
        self._lookup = SharedStep(self._are_marked)

    async def problem(self, *, wait_for_store: bool) -> Problem | None:
        """Commit one row and roll back another; return what is wrong with the result.

        Raises the errors of `begin`, and with `wait_for_store` also an outage of the store.
        """
        committed = probe_id()
        undone = probe_id()
        await self._executor.run(statement_work(self._start(committed)))
        visible = await self._in_store(committed, wait_for_store)
        if visible is False and wait_for_store:
            await asyncio.sleep(_REPLICA_LAG)
            visible = await self._in_store(committed, wait_for_store)
        if visible and wait_for_store and self._executor.must_confirm:
            self._store_sees_inbox = await can_read_inbox(self._options)
        if visible is not False:
            return await self._check_through_begin(committed, undone, in_store=bool(visible))
        # A transaction that was left open may block or fail these writes.
        with suppress(Exception):
            async with asyncio.timeout(2):
                return (
                    await self._check_through_begin(committed, undone, in_store=False)
                    or NOT_VISIBLE
                )
        return NO_COMMIT

    async def run_confirmed[T](
        self,
        work: Work[T],
        cause: Message | None,
        span: ProcessSpan,
        handled: HandledMessages,
        backlog: Backlog,
    ) -> T:
        """Run a transaction, and raise unless it committed; for a `begin` that may hide errors.

        The proof is its inbox rows or, if it has none that the store can see, a test row.
        """
        row_id = self._free_ids.pop() if self._free_ids else probe_id()
        inbox_ids: list[str] = []
        test_row: Statement | None = None

        async def with_proof(transaction: Transaction) -> T:
            nonlocal test_row
            with checked_commit(transaction.joined.connection):
                result = await work(transaction)
            messages = handled() if self._store_sees_inbox else ()
            if messages and all(map(self._options.handlers.uses_inbox, messages)):
                inbox_ids.extend(message.id for message in messages)
            else:
                test_row = self._start(row_id, next(self._numbers) % 2**31)
                await transaction.joined.run(test_row)
            return result

        try:
            result = await self._executor.run(with_proof, cause, span)
            if not await self._is_committed(inbox_ids, test_row, backlog):
                raise StoreUnavailable(SUPPRESSED)
        finally:
            self._free_ids.append(row_id)
        return result

    async def _is_committed(
        self, inbox_ids: list[str], test_row: Statement | None, backlog: Backlog
    ) -> bool:
        try:
            if test_row is not None:
                return not await self._dry_run(test_row)
            linger = 0.0
            if backlog.waiting() >= self._slot_count:
                backlog.free_slot()
                linger = _GROUP_SECONDS
            alone = partial(self._are_marked, [inbox_ids])
            return await self._lookup.run(inbox_ids, success=True, alone=alone, linger=linger)
        except Exception as error:
            # A conflict as the cause would repeat the transaction at once, perhaps without a slot.
            cause = None if test_row is None and conflict(error) else error
            raise StoreUnavailable("the commit could not be confirmed") from cause

    async def _are_marked(self, ids_by_transaction: Sequence[list[str]]) -> bool:
        ids = list({message_id for ids in ids_by_transaction for message_id in ids})
        return await self._store.count_marked(self._consumer, ids) == len(ids)

    async def _check_through_begin(
        self, committed: str, undone: str, *, in_store: bool
    ) -> Problem | None:
        """Look for the rows by writing them again, which affects nothing if they exist."""
        await self._dry_run(self._start(undone))
        if not await self._dry_run(self._start(undone)):
            return NO_ROLLBACK
        if in_store:
            return None
        if await self._dry_run(self._start(committed)):
            return NO_COMMIT
        with suppress(Exception):  # the store may be closed, or a role may lack the grant
            here = await self._store.located()
            if here is not None and not await self._executor.dry_run(
                lambda tx: is_in_database(self._options, tx.joined, here)
            ):
                return OTHER_DATABASE
        return None

    async def _in_store(self, row_id: str, wait_for_store: bool) -> bool | None:
        """Return whether the store sees the row; None if it is closed or may not look."""
        try:
            return await self._store.started(self._consumer, row_id)
        except StoreError as error:
            if wait_for_store and isinstance(error, StoreUnavailable):
                raise
            return None

    async def _dry_run(self, statement: Statement) -> int:
        return await self._executor.dry_run(statement_work(statement))

    def _start(self, row_id: str, number: int = 0) -> Statement:
        """Return a statement that writes the row, and affects nothing if it is written already."""
        return self._store.start(self._consumer, row_id, number, most=1)
