"""Ask MySQL or MariaDB which sessions block others.

Only the Performance Schema tells who holds a table's lock. It is off by default in MariaDB, and few
roles may read it. Without an answer no session is named, because ending a wrong one destroys work.
"""

from collections.abc import Collection, Sequence
from datetime import timedelta
from typing import Any

from postroom.connections.failures.outages import mysql_number
from postroom.store.lock_holders import LockHolder, LockHolders, wait_or_end
from postroom.stores.polling.transaction import Transaction
from postroom.stores.rows import text_of

_NEEDS_PROCESS = 1227
_DENIED = {1044, 1142, _NEEDS_PROCESS}
_HOW_TO_FIND = (
    "the server does not name its holder to this account, so look for a migration or an old "
    "transaction with `show full processlist` and in information_schema.innodb_trx"
)


async def find_lock_holders(tx: Transaction, within: timedelta) -> LockHolders:
    """Return who blocks the sessions of this database that have begun to wait in this time."""
    if not await _rows(tx, "transaction-count"):
        return LockHolders(missing_grant="PROCESS")
    rows = await tx.rows("waiting-sessions", seconds=int(within.total_seconds()))
    if not (waiting := {session for (session,) in rows}):
        return LockHolders()
    connection: Any = tx.connection
    waits = await _rows(tx, "row-lock-waits-mariadb" if connection.mariadb else "row-lock-waits")
    sessions = {holder for waiter, holder in waits if waiter in waiting}
    sessions.update(session for (session,) in await _rows(tx, "table-lock-holders", prefix=""))
    return await _described(tx, sessions)


async def table_lock_holders(tx: Transaction, prefix: str) -> LockHolders:
    """Return who keeps the tables with this prefix from being read."""
    rows = await _rows(tx, "table-lock-holders", prefix=prefix)
    return await _described(tx, [session for (session,) in rows])


async def _described(tx: Transaction, sessions: Collection[int]) -> LockHolders:
    holders = []
    rows = await _rows(tx, "blocking-sessions", sessions=list(sessions)) if sessions else ()
    for session, user, seconds in rows:
        programs = await _rows(tx, "program-name", session=session)
        holder = LockHolder(
            name=f"session {session}",
            user=text_of(user),
            application=str(text_of(programs[0][0] or "")) if programs else "",
            seconds=float(seconds),
            remedy=wait_or_end(f"kill {session}"),
        )
        holders.append(holder)
    return LockHolders(holders=holders, how_to_find="" if holders else _HOW_TO_FIND)


async def _rows(tx: Transaction, query: str, **values: object) -> Sequence[Any]:
    """Return the query's rows, or none if this account may not read them."""
    try:
        return await tx.rows(query, **values)
    except Exception as error:
        if mysql_number(error) not in _DENIED:
            raise
        return ()
