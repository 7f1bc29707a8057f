"""Take the claim of a unique put in the caller's transaction, which stays usable."""

from contextlib import suppress

from postroom.connections.outages import caused_by_setup, code_of, failed_statement, rolled_back
from postroom.connections.savepoints import ENDED, savepoint
from postroom.connections.sqlstates import UNIQUE_VIOLATION
from postroom.connections.transaction import JoinedTransaction
from postroom.errors import SchemaMismatch
from postroom.statement import Statement

_NO_TABLE = (
    "a unique put needs the table of claims (postroom_unique), which is missing or not granted; "
    "nothing was put. Run `postroom init` (Alembic: upgrade_tables(version=7); Django: `manage.py "
    "migrate`), and grant this role SELECT, INSERT and UPDATE on the table"
)


async def claim(joined: JoinedTransaction, statement: Statement, driver: str) -> bool:
    """Run a `claim` statement; return False for a duplicate.

    Raises SchemaMismatch if its table or a grant is missing.
    """
    try:
        if driver != "postgresql":
            return bool(await joined.run(statement))
        # Any error would end the transaction. Plain SQL, which a session's listeners do not see.
        async with savepoint(joined, JoinedTransaction.run):
            return bool(await joined.run(statement))
    except Exception as error:
        if failed_statement(error) != statement.name or ENDED in getattr(error, "__notes__", ()):
            raise
        if code_of(error) == UNIQUE_VIOLATION:
            return False
        if caused_by_setup(error):
            raise SchemaMismatch(_NO_TABLE) from error
        raise


async def unclaim(joined: JoinedTransaction, statement: Statement, error: Exception) -> None:
    """Give up a claim whose message was not written: the caller may catch `error` and commit."""
    if rolled_back(error):
        return  # the value may be another transaction's by now
    with suppress(Exception):  # the transaction cannot commit, or has ended
        await joined.require()
        await joined.run(statement)
