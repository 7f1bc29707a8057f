"""Take the claim of a unique put in the caller's transaction, which stays usable.

On MySQL, a rollback occasionally deadlocks the puts that wait for its claim; their transactions
must be repeated. If the put of a handler without a transaction times out on a claim, only the
commit is retried.
"""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress

from postroom.connections.failures.outages import (
    caused_by_setup,
    code_of,
    failed_statement,
    rolled_back,
)
from postroom.connections.failures.sqlstates import UNIQUE_VIOLATION
from postroom.connections.savepoints import ENDED, savepoint
from postroom.connections.transaction import JoinedTransaction
from postroom.errors import SchemaMismatch
from postroom.store.statement import Statement

_CONFLICTS = ("40001", "40P01")
"""PostgreSQL's codes for a row that is newer than the snapshot, and for a deadlock."""
_NO_TABLE = (
    "a unique put needs the table of claims ({table}), which is missing or not granted; nothing "
    "was put. Migrate the tables, as with `postroom init`, and grant this role SELECT, INSERT and "
    "UPDATE on the table"
)


async def claim(joined: JoinedTransaction, statement: Statement, driver: str) -> bool:
    """Run a `claim` statement; return False for a duplicate.

    Raises SchemaMismatch if its table or a grant is missing.
    """
    try:
        async with _surviving_errors(joined, driver):
            return bool(await joined.run(statement))
    except Exception as error:
        if not _is_recovered_error(error, [statement]):
            raise
        if code_of(error) == UNIQUE_VIOLATION:
            return False
        if caused_by_setup(error):
            raise SchemaMismatch(_NO_TABLE.format(table="postroom_unique")) from error
        raise


async def claim_until_start(
    joined: JoinedTransaction, join_call: Sequence[Statement], assign_call: Statement, driver: str
) -> bool:
    """Record a new call, or lock the one that waits and return False; raises like `claim`."""
    try:
        async with _surviving_errors(joined, driver):
            for statement in join_call:
                if await joined.run(statement):
                    return False
            await joined.run(assign_call)
    except Exception as error:
        if not _is_recovered_error(error, [*join_call, assign_call]):
            raise
        if caused_by_setup(error):
            problem = _NO_TABLE.format(table="postroom_debounce")
            raise SchemaMismatch(f"{problem}, and SELECT and UPDATE on postroom_outbox") from error
        # One more call is harmless, and a signal's receiver cannot order or repeat its puts.
        if driver != "postgresql" or code_of(error) not in _CONFLICTS:
            raise
    return True


async def unclaim(joined: JoinedTransaction, statement: Statement, error: Exception) -> None:
    """Give up a claim whose message was not written: the caller may catch `error` and commit."""
    if rolled_back(error):
        return  # the value may be another transaction's by now
    with suppress(Exception):  # the transaction cannot commit, or has ended
        await joined.require()
        await joined.run(statement)


def _surviving_errors(joined: JoinedTransaction, driver: str) -> AbstractAsyncContextManager[None]:
    """On PostgreSQL any error would end the transaction. Sessions do not see plain SQL."""
    return savepoint(joined, JoinedTransaction.run) if driver == "postgresql" else nullcontext()


def _is_recovered_error(error: Exception, statements: Sequence[Statement]) -> bool:
    """Return whether one of the statements raised the error, and its savepoint was rolled back."""
    is_ours = failed_statement(error) in {statement.name for statement in statements}
    return is_ours and ENDED not in getattr(error, "__notes__", ())
