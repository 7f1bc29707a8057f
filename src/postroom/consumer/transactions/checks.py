"""Compare the database of `begin` with the store's; used at run time and by `doctor`.

A proxy may send a transaction to a replica until its first write. There, a check of the server
would look like a failover, and a delivery could overtake a stored message of its key.
"""

from contextlib import suppress
from datetime import timedelta

from postroom.connections.failures.outages import caused_by_server, outage
from postroom.connections.transaction import JoinedTransaction
from postroom.consumer.failures import inbox_error, reason_of
from postroom.consumer.handler_functions import is_async
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.transactions.executor import (
    Executor,
    RollBack,
    Transaction,
    Work,
    statement_work,
)
from postroom.diagnostics import Problem
from postroom.errors import StoreError, StoreUnavailable
from postroom.store import Store
from postroom.store.reserved_ids import probe_id
from postroom.store.statement import Statement

_IS_READ_COMMITTED = Statement(
    "select 1 where current_setting('transaction_isolation') = 'read committed'", [{}]
)


class ReadFromReplicaError(StoreUnavailable):
    """The transaction has reached the primary, but its earlier reads may be out of date."""

    def __init__(self) -> None:
        super().__init__(
            "a proxy sent the first read of a transaction to a replica; from now on each "
            "transaction begins with an extra write; to avoid that, point `begin` at the primary"
        )


def on_primary[T](options: ConsumerOptions, work: Work[T]) -> Work[T]:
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
    await joined.require(options.store.name)
    with suppress(RollBack):
        async with joined.savepoint():
            await joined.run(options.store.mark(options.name, probe_id()))
            raise RollBack


async def stale_reads(options: ConsumerOptions, executor: Executor) -> Problem | None:
    """Return a problem if a handler may read older data than its code expects."""
    batched = options.batch > 1
    # As in a batch, what would be several transactions shares one snapshot.
    check = options.store.early_snapshot(batched=batched or options.savepoint_commits)
    if check is None:
        return None
    try:
        if not await executor.dry_run(lambda tx: tx.joined.run(check)):
            return None
    except Exception:  # a proxy may not support the check
        return None
    cause = "a batch shares one snapshot" if batched else "`begin` uses a table before the handler"
    risk = (
        "a query after SELECT ... FOR UPDATE can miss what the lock's previous holder committed, "
        f"because {cause}"
    )
    if options.savepoint_commits:
        risk = (
            "a query after commit() or rollback() misses what others have committed since the "
            "handler's first read, because they end only a savepoint"
        )
    return Problem(
        problem=f"at REPEATABLE READ, {risk}",
        fix='set the connections to READ COMMITTED, as with isolation_level="READ COMMITTED" in '
        "SQLAlchemy",
    )


async def may_begin_during_commit(options: ConsumerOptions, executor: Executor) -> bool:
    """Return whether a sequential consumer may write an inbox row while the last message commits.

    The next handler starts after that commit and must see it. So no earlier statement may take a
    snapshot, and `begin` must be a library's, which reads nothing. SQLite has one write lock, and
    threads would lose the gain in waking each other.
    """
    is_sequential = options.concurrency is None and not options.handlers.has_calls
    is_suitable = options.store.name == "postgresql" and not executor.must_confirm
    if not (is_sequential and is_suitable and all(map(is_async, options.handlers))):
        return False
    return bool(await executor.dry_run(statement_work(_IS_READ_COMMITTED)))


MISMATCH = (
    "it commits to a different database than its store, so what it puts or stores is never read"
)
MISMATCH_FIX = "point the consumer's `begin` and `store` at the same database"


async def has_recent_activity(store: Store, consumer: str, *, within: timedelta) -> bool:
    """Return whether this database shows that the consumer handled a message recently.

    Older rows prove nothing, because the consumer may have moved to another database.
    """
    since = await store.now() - within
    known = await store.inboxes(window=within)
    return any(inbox.consumer == consumer and inbox.last_at >= since for inbox in known)


async def can_read_inbox(options: ConsumerOptions) -> bool:
    """Return whether the store can count inbox rows; raises StoreUnavailable during an outage."""
    try:
        await options.store.count_marked(options.name, [probe_id()])
    except StoreUnavailable:
        raise
    except StoreError:
        return False  # the grant is optional for the store's role
    return True


async def is_in_database(
    options: ConsumerOptions, joined: JoinedTransaction, here: Statement
) -> bool:
    """Return whether the transaction's writes go to the database that `here` identifies."""
    return bool(await joined.run(here)) or await counts_on_primary(options, joined, here)


async def uses_other_database(options: ConsumerOptions) -> bool:
    """Return whether the consumer's transactions certainly use another database than its store.

    The store must be open. If no transaction can be started, raises StoreUnavailable for an outage,
    and otherwise SettingsError or SchemaMismatch.
    """
    store = options.store
    here = await store.located()
    if here is None:
        return False
    executor = Executor(options)

    async def work(transaction: Transaction) -> bool:
        await transaction.joined.require(store.name)
        return await is_in_database(options, transaction.joined, here)

    try:
        return not await executor.run(work)
    except Exception as error:
        reason = outage(error)
        if reason is not None:
            raise StoreUnavailable(reason) from error
        if caused_by_server(error):
            raise StoreUnavailable(reason_of(error)) from error
        raise inbox_error(options.name, error) from error
    finally:
        executor.close()
