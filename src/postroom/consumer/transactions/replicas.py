"""Reach the primary through a proxy that sends a transaction to a replica until its first write.

On the replica, a check of the server would look like a failover, and a delivery could overtake a
stored message of its key that has not been replicated yet.
"""

from contextlib import suppress
from typing import TypeVar

from postroom._internal.reserved_rows import probe_id
from postroom.connections.transaction import JoinedTransaction
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.transactions.executor import Transaction, Work
from postroom.errors import StoreUnavailable
from postroom.statement import Statement
from postroom.store import driver_of

T = TypeVar("T")


class ReadFromReplicaError(StoreUnavailable):
    """The transaction has reached the primary, but its earlier reads may be out of date."""

    def __init__(self) -> None:
        super().__init__(
            "a proxy sent the first read of a transaction to a replica; from now on each "
            "transaction begins with an extra write; to avoid that, point `begin` at the primary"
        )


class _RollBack(Exception):
    """Raised to roll back to a savepoint."""


def on_primary(options: ConsumerOptions, work: Work[T]) -> Work[T]:
    """Return `work`, preceded by a write that moves its transaction to the primary."""

    async def after_write(transaction: Transaction) -> T:
        await _write_and_undo(options, transaction.joined)
        return await work(transaction)

    return after_write


async def counts_on_primary(
    options: ConsumerOptions, joined: JoinedTransaction, query: Statement
) -> bool:
    """Return whether the query finds a row after a write; False if the write fails."""
    try:
        await _write_and_undo(options, joined)
    except Exception:  # a read-only server, or a database without the tables
        return False
    return bool(await joined.run(query))


async def _write_and_undo(options: ConsumerOptions, joined: JoinedTransaction) -> None:
    # The rollback leaves no row, and on MySQL no snapshot.
    await joined.require(driver_of(options.store))
    with suppress(_RollBack):
        async with joined.savepoint():
            await joined.run(options.store.mark(options.name, probe_id()))
            raise _RollBack
