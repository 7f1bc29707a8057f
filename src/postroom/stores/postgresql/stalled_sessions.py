"""End the database sessions of stores whose process froze or was cut off in a statement.

The server's statement and idle timeouts do not apply while it waits for the rest of a statement, or
for the client to read a result. asyncpg waits for a reply after Parse, which puts that window into
every statement. One relay that stops there during a renewal blocks the renewals of all others.

Renewals and sweeps skip locked rows, so a check after lock timeouts alone would miss such a
session.

`transaction_timeout` covers these states, but needs PostgreSQL 17, and no single value suits both a
renewal and a migration. TCP keepalives do not detect a frozen process, whose kernel still answers.

Each store transaction, and each session with prepared statements, takes a shared advisory lock with
the keys 1349481325 and the client's statement timeout in milliseconds. Unlike a comment, the lock
also identifies asyncpg's own queries. Unlike `application_name`, it replaces no setting of the
user.

A store terminates a session that holds this lock, waits for its client, and began its statement
longer ago than that timeout. That client has given up, or will when it resumes, so stores with
different timeouts can share a database.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from postroom._internal.logs import get_logger
from postroom.connections.failures.redaction import error_text
from postroom.connections.failures.sqlstates import sqlstate
from postroom.diagnostics import Problem
from postroom.errors import StoreError, StoreUnavailable

RunQuery = Callable[[str, Mapping[str, object]], Awaitable[Sequence[Any]]]
"""Runs a named query in a transaction of its own; raises StoreError."""

_MAX_INTEGER = 2**31 - 1
_POLL_INTERVAL = 0.1
_log = get_logger(__name__)


def marker_sql(sql: str, seconds: float) -> str:
    """Return the statement that tells other stores after how long this client gives up."""
    return sql.format(milliseconds=min(round(seconds * 1000), _MAX_INTEGER))


class StalledSessions:
    """Ends marked sessions that still wait for a client whose own timeout has passed."""

    def __init__(self, location: str, interval: timedelta) -> None:
        self._location = location
        self._interval = interval.total_seconds()
        self._check_at = 0.0
        self._warned: set[int | None] = set()
        """The sessions that could not be ended; None stands for a failed search."""

    @property
    def due(self) -> bool:
        """Whether the interval has passed since the last check."""
        return time.monotonic() >= self._check_at

    async def end(self, query: RunQuery) -> bool:
        """End the stalled sessions; return whether there was one. Raises no StoreError."""
        self._check_at = time.monotonic() + self._interval
        try:
            sessions = await query("stalled-sessions", {})
        except StoreError as error:
            self._warn_once(None, "cannot look for the sessions of frozen processes", error)
            return False
        self._warned &= {pid for pid, _, _ in sessions}
        ended = [await self._end(query, *session) for session in sessions]
        return any(ended)

    async def _end(self, query: RunQuery, pid: int, role: str, client: str) -> bool:
        session = f"session {pid} (role {role!r}, client {client})"
        try:
            rows = await query("end-stalled-session", {"pid": pid})
        except StoreError as error:
            problem = (
                f"cannot end {session} of a frozen or disconnected Postroom process; "
                f"run `select pg_terminate_backend({pid})` as that role"
            )
            self._warn_once(pid, problem, error)
            return False
        if rows:
            _log.warning(
                "%s: ended %s, because its Postroom process froze or lost its network in a "
                "statement; its transaction is rolled back",
                self._location,
                session,
            )
        return bool(rows)

    def _warn_once(self, pid: int | None, problem: str, error: StoreError) -> None:
        # The caller's own work reports an outage.
        if pid not in self._warned and not isinstance(error, StoreUnavailable):
            self._warned.add(pid)
            cause = error.__cause__ or error
            _log.warning(
                "%s: %s (%s: %s)", self._location, problem, sqlstate(cause), error_text(cause)
            )


async def other_roles_hint(query: RunQuery) -> str:
    """Return text for a lock timeout that names the open transactions this role cannot inspect."""
    try:
        rows = await query("hidden-sessions", {})
    except StoreError:
        return ""
    if not rows:
        return ""
    sessions = ", ".join(f"session {pid} of {role!r}" for pid, role in rows)
    return (
        f"; Postroom has transactions open under other roles ({sessions}): if one stays open, "
        "resume or end its process, or run `pg_terminate_backend` as that role"
    )


async def blocked_renewals(query: RunQuery, lock_timeout: timedelta) -> list[Problem]:
    """Report a transaction that holds the lease lock or a lease for a whole lock timeout."""
    deadline = time.monotonic() + lock_timeout.total_seconds()
    try:
        holders = await query("lease-lock-holders", {})
        while holders and time.monotonic() < deadline:
            await asyncio.sleep(_POLL_INTERVAL)
            current = await query("lease-lock-holders", {})
            holders = [holder for holder in holders if holder in current]
    except StoreError:  # other checks report an outage or a missing table
        return []
    return [
        Problem(
            problem=f"lanes cannot be taken over: session {pid} of {role!r} holds a lease lock",
            fix=f"if its process is frozen, run `select pg_terminate_backend({pid})` as that role; "
            "relays of other roles need pg_read_all_stats and pg_signal_backend to do that",
        )
        for pid, role, _ in holders
    ]
