"""Find the sessions that may hold the lock for which others wait.

Only the Performance Schema tells who holds a table's lock. It is off by default in MariaDB, and few
roles may read it. So the candidates are the sessions that were there before the first wait.
"""

from datetime import timedelta

from postroom.connections.failures.outages import mysql_number
from postroom.store.lock_holders import LockHolder, LockHolders
from postroom.stores.rows import text_of
from postroom.stores.sql.dialect import Transaction

_NEEDS_PROCESS = 1227
_DENIED = {1044, 1142}


async def find_lock_holders(tx: Transaction, within: timedelta) -> LockHolders:
    """Return the sessions with a transaction or, without any, those that may have LOCK TABLES."""
    try:
        await tx.value("transaction-count")
    except Exception as error:
        if mysql_number(error) != _NEEDS_PROCESS:
            raise
        return LockHolders(missing_grant="PROCESS")
    waited = await tx.value("longest-lock-wait", seconds=int(within.total_seconds()))
    if waited is None:
        return LockHolders()
    rows = await tx.rows("transactions-older-than", seconds=int(waited))
    rows = rows or await tx.rows("sessions-older-than", seconds=int(waited))
    holders = [
        LockHolder(
            session=session,
            user=text_of(user),
            application=await _program_of(tx, session),
            seconds=float(seconds),
            end_statement=f"kill {session}",
        )
        for session, user, seconds in rows
    ]
    return LockHolders(holders=holders, is_exact=False)


async def _program_of(tx: Transaction, session: int) -> str:
    try:
        return str(text_of(await tx.value("program-name", session=session) or ""))
    except Exception as error:
        if mysql_number(error) not in _DENIED:
            raise
        return ""
