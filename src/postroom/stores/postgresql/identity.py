"""Identify the server of a new connection by its system identifier and timeline."""

import logging
import time
from typing import Any

import asyncpg

from postroom._internal.logs import get_logger
from postroom.stores.current_server import CurrentServer
from postroom.stores.postgresql.connector import is_writable
from postroom.stores.postgresql.errors import is_connection_lost, is_retryable
from postroom.stores.postgresql.names import Names, queries

_REFUSE_SECONDS = 60.0
"""How long after it last saw the new primary a store refuses the old one; a restore also lowers
the timeline."""
_TRANSIENT_CLASSES = ("53", "57")
_REFUSALS = ("0A", "42", "55000")
"""Aurora and some other hosted servers lack the functions, or do not grant them."""
_log = get_logger(__name__)


class FormerPrimaryError(ConnectionError):
    """The connection leads to a server that a promoted standby has replaced."""


async def identify(connection: Any, current: CurrentServer) -> bool:
    """Update `current` from a new connection; return whether the server has changed."""
    if current.is_suspended:
        return False
    is_recent = time.monotonic() - current.seen_at < _REFUSE_SECONDS
    answer = await _ask(connection)
    if isinstance(answer, asyncpg.PostgresError) and not _is_refusal(answer):
        answer = await _ask(connection)
    if isinstance(answer, asyncpg.PostgresError):
        if is_recent and not _is_refusal(answer):
            raise answer  # a failover may be the cause, and must not pass unnoticed
        _suspend(current, answer)
        return False
    identity = answer
    if identity and current.failures:
        _log.info("failover detection has resumed")
    if identity and current.identity and is_recent and _precedes(identity, current.identity):
        raise FormerPrimaryError(
            f"the host leads to {identity}, which {current.identity} has replaced; shut down the "
            "old primary"
        )
    is_other = identity and current.identity not in {None, identity}
    if is_other and not await is_writable(connection):
        identity = None  # a logical replica is not in recovery
    return current.update(identity)


async def _ask(connection: Any) -> Any:
    """Return the identity, or the error of its query."""
    # Outside a transaction, a pooler may prepare and run the query in different sessions.
    await connection.execute("begin")
    try:
        answer = await connection.fetchval(queries(Names(None, "postroom_"))["server"])
    except asyncpg.PostgresError as error:
        is_transient = is_retryable(error) or error.sqlstate.startswith(_TRANSIENT_CLASSES)
        if is_transient or is_connection_lost(error):
            raise
        answer = error
    await connection.execute("rollback")
    return answer


def _is_refusal(error: Any) -> bool:
    return bool(error.sqlstate.startswith(_REFUSALS))


def _suspend(current: CurrentServer, error: Exception) -> None:
    if not current.failures:
        is_expected = current.identity is None and _is_refusal(error)
        level = logging.INFO if is_expected else logging.WARNING
        _log.log(level, "failover detection is off until the server identifies itself: %s", error)
    current.suspend()


def _precedes(identity: str, other: str) -> bool:
    database, _, timeline = identity.rpartition(" ")
    other_database, _, other_timeline = other.rpartition(" ")
    return database == other_database and int(timeline) < int(other_timeline)
