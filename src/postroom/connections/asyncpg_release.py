"""Release or reuse an asyncpg pool's connection that is already reset, without a round trip.

asyncpg has no public way to do that. If its attributes change, the ordinary release is used.
"""
# ruff: noqa: SLF001

import sys
from typing import Any


def has_default_reset(pool: Any, connection: Any) -> bool:
    """Return whether a release would only run `get_reset_query`, and then reuse the connection."""
    asyncpg = sys.modules["asyncpg"]
    try:
        bare = connection._con
        if type(pool) is not asyncpg.Pool or type(bare) is not asyncpg.Connection:
            return False
        can_release = hasattr(bare, "_on_release") and hasattr(bare, "_reset_query")
        return can_release and pool._reset is None and _stays_open(connection._holder)
    except AttributeError:
        return False


async def release_without_reset(connection: Any) -> bool:
    """Release the connection without suspending; return False if the pool must close it."""
    bare = connection._con
    if bare is None or not _stays_open(connection._holder):
        return False
    bare._on_release()
    reset_query = bare._reset_query
    bare._reset_query = ""
    try:
        await connection._holder.release(None)
    finally:
        bare._reset_query = reset_query
    return True


def may_skip_pool(pool: Any, connection: Any) -> bool:
    """Return whether a release and a new acquire would do nothing but `lend_again`."""
    try:
        bare = connection._con
        has_listeners = bare._listeners or bare._log_listeners
        has_waiters = pool._queue._getters
        needs_pool = has_listeners or has_waiters or pool._closing or connection._holder._setup
    except AttributeError:
        return False
    return not needs_pool


def lend_again(connection: Any, transaction: Any) -> Any:
    """Return a new proxy, in the open transaction; the old one and its statements stop working."""
    holder = connection._holder
    bare = connection._detach()
    bare._pool_release_ctr += 1
    transaction._con_release_ctr = bare._pool_release_ctr
    bare._top_xact = transaction
    holder._proxy = type(connection)(holder, bare)
    return holder._proxy


def _stays_open(holder: Any) -> bool:
    protocol = holder._con._protocol
    is_expired = holder._generation != holder._pool._generation
    is_used_up = protocol.queries_count >= holder._max_queries
    return not (is_expired or is_used_up or protocol._is_cancelling())
