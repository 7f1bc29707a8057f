"""Identify the server of a new connection by its system identifier and timeline."""

import time
from typing import Any

import asyncpg

from postroom.stores.current_server import CurrentServer
from postroom.stores.postgresql.errors import is_connection_lost, is_retryable
from postroom.stores.postgresql.names import Names, queries

_REFUSE_SECONDS = 60.0
"""How long after it last saw the new primary a store refuses the old one; a restore also lowers
the timeline."""
_TRANSIENT_CLASSES = ("53", "57")


class FormerPrimaryError(ConnectionError):
    """The connection leads to a server that a promoted standby has replaced."""


async def identify(connection: Any, current: CurrentServer) -> bool:
    """Update `current` from a new connection; return whether the server has changed."""
    if not current.is_supported:
        return False
    identity = None
    # Outside a transaction, a pooler may prepare and run the query in different sessions.
    await connection.execute("begin")
    try:
        identity = await connection.fetchval(queries(Names(None, "postroom_"))["server"])
    except asyncpg.PostgresError as error:
        is_transient = is_retryable(error) or error.sqlstate.startswith(_TRANSIENT_CLASSES)
        if is_transient or is_connection_lost(error):
            raise
        # Aurora and some other hosted servers lack these functions.
        current.is_supported = False
        current.identity = None
    await connection.execute("rollback")
    is_recent = time.monotonic() - current.seen_at < _REFUSE_SECONDS
    if identity and current.identity and is_recent and _precedes(identity, current.identity):
        raise FormerPrimaryError(
            f"the host leads to {identity}, which {current.identity} has replaced; shut down the "
            "old primary"
        )
    return current.update(identity)


def _precedes(identity: str, other: str) -> bool:
    database, _, timeline = identity.rpartition(" ")
    other_database, _, other_timeline = other.rpartition(" ")
    return database == other_database and int(timeline) < int(other_timeline)
