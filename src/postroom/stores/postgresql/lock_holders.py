"""Ask PostgreSQL which sessions or prepared transactions block others."""

from datetime import timedelta

from postroom.errors import StoreError
from postroom.store.lock_holders import LockHolder, LockHolders, wait_or_end
from postroom.stores.postgresql.stalled_sessions import RunQuery

_PREPARED = (
    "have its transaction manager finish it; `select * from pg_prepared_xacts` lists it, and if "
    "nothing manages it, its owner must choose between COMMIT PREPARED and ROLLBACK PREPARED"
)


async def find_lock_holders(query: RunQuery, within: timedelta) -> LockHolders:
    """Return who blocks the handlers or, if none of them waits, any other session."""
    seconds = min(int(within.total_seconds()), 2**31 - 1)

    async def blockers(*, only_handlers: bool) -> list[LockHolder]:
        rows = await query("lock-holders", {"seconds": seconds, "only_handlers": only_handlers})
        return [_holder(*row) for row in rows]

    of_any = await blockers(only_handlers=False)
    # Second, or a handler's wait that begins in between would count as another session's.
    of_handlers = of_any and await blockers(only_handlers=True)
    holders = of_handlers or of_any
    is_hidden = any(holder.seconds is None for holder in holders)
    return LockHolders(
        holders=holders,
        blocks_handlers=bool(of_handlers),
        missing_grant="pg_read_all_stats" if is_hidden else "",
    )


async def table_lock_holders(query: RunQuery) -> LockHolders:
    """Return who keeps Postroom's tables from being read. Raises no StoreError."""
    try:
        return LockHolders(holders=[_holder(*row) for row in await query("table-lock-holders", {})])
    except StoreError:
        return LockHolders(has_failed=True)


def _holder(pid: int, user: str, label: str, seconds: float | None) -> LockHolder:
    if not pid:
        name = f"the prepared transaction {label!r}"
        return LockHolder(name=name, user=user, seconds=seconds, remedy=_PREPARED)
    remedy = wait_or_end(f"select pg_terminate_backend({pid})")
    return LockHolder(
        name=f"session {pid}", user=user, application=label, seconds=seconds, remedy=remedy
    )
