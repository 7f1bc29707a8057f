"""Inject faults into the database server."""

import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

from postroom.lab.async_helpers import run_shielded
from postroom.lab.databases.provider import DatabaseServer
from postroom.lab.environment import run_sql
from postroom.lab.errors import WaitTimeout
from postroom.lab.faults import mysql_outages
from postroom.lab.harness import Harness
from postroom.lab.servers.mysql import MysqlServer
from postroom.lab.servers.postgresql import PostgresqlServer

_TRACK = "server"
_TIMEOUT = 20.0
_POLL_INTERVAL = 0.05
_SYNCHRONOUS = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'"
_TERMINATE_SESSIONS = """
SELECT pg_terminate_backend(pid), wrote FROM (
    SELECT pid, backend_xid IS NOT NULL AS wrote FROM pg_stat_activity AS session
    WHERE datname = current_database() AND pid <> pg_backend_pid() AND xact_start IS NOT NULL
        AND backend_type = 'client backend' AND EXISTS (
            SELECT 1 FROM pg_locks AS held
            JOIN pg_class AS used ON used.oid = held.relation
            JOIN pg_namespace AS space ON space.oid = used.relnamespace
            WHERE held.pid = session.pid AND starts_with(space.nspname, ?)
        )
    ORDER BY random() LIMIT ?
) AS unlucky
"""
"""Terminates random sessions whose open transaction has touched the shop's tables."""


def server(harness: Harness) -> DatabaseServer:
    """Return the server, which the lab has started."""
    if harness.deployment.server is None:
        raise LookupError("the lab did not start this server")
    return harness.deployment.server


def server_of[S: (PostgresqlServer, MysqlServer)](harness: Harness, kind: type[S]) -> S:
    """Return the server, for a scenario that needs this kind."""
    found = server(harness)
    if not isinstance(found, kind):
        raise LookupError(f"the scenario needs a {kind.__name__}")  # noqa: TRY004
    return found


async def crash(harness: Harness, which: DatabaseServer | None = None) -> None:
    """Kill all processes of a server (by default the shop's) with SIGKILL."""
    await run_shielded((which or server(harness)).kill)
    harness.server_kills += 1
    harness.timeline.instant(_TRACK, "killed")
    harness.timeline.begin(_TRACK, "fault", "down")


async def shut_down(harness: Harness) -> None:
    """Stop the server with a fast shutdown, which does not wait for clients."""
    await run_shielded(server(harness).stop)
    harness.timeline.begin(_TRACK, "fault", "down")


async def start(harness: Harness) -> None:
    """Restart the server and wait until it accepts connections."""
    await run_shielded(server(harness).start)
    harness.timeline.end(_TRACK, "fault")


async def follow(standby: PostgresqlServer, primary: PostgresqlServer) -> None:
    """Start `standby` as a synchronous replica of `primary`."""
    await run_shielded(lambda: standby.follow(primary))
    await run_shielded(lambda: _require_synchronous(primary.url))


async def promote(harness: Harness, standby: PostgresqlServer) -> None:
    """Promote the standby and wait until it accepts writes."""

    def promoted() -> None:
        run_sql(standby.url, "SELECT pg_promote()")

    await run_shielded(promoted)
    harness.timeline.end(_TRACK, "fault")


@asynccontextmanager
async def down(harness: Harness, how: Callable[[Harness], Awaitable[None]]) -> AsyncIterator[None]:
    """Stop the server with `crash` or `shut_down`, and restart it after the block."""
    await how(harness)
    try:
        yield
    finally:
        await start(harness)


def _require_synchronous(url: str) -> None:
    run_sql(url, "ALTER SYSTEM SET synchronous_standby_names = '*'")
    run_sql(url, "SELECT pg_reload_conf()")
    _wait_until("the standby replicates synchronously", url, _SYNCHRONOUS)


def detach(standby: PostgresqlServer, primary: PostgresqlServer) -> None:
    """End the replication, once `standby` has the commits so far."""
    ((position,),) = run_sql(primary.url, "SELECT pg_current_wal_flush_lsn()::text")
    has_replayed = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
    _wait_until("the standby catches up", standby.url, has_replayed)
    run_sql(standby.url, "ALTER SYSTEM SET primary_conninfo = ''")
    run_sql(standby.url, "SELECT pg_reload_conf()")
    has_no_receiver = "SELECT count(*) = 0 FROM pg_stat_wal_receiver"
    _wait_until("the replication ends", standby.url, has_no_receiver)


def _wait_until(what: str, url: str, condition: str) -> None:
    deadline = time.monotonic() + _TIMEOUT
    while not run_sql(url, condition)[0][0]:
        if time.monotonic() > deadline:
            raise WaitTimeout(what)
        time.sleep(_POLL_INTERVAL)


def terminate_sessions(harness: Harness, limit: int) -> tuple[int, int]:
    """Terminate up to `limit` of the shop's sessions in the middle of a transaction.

    Returns how many were terminated, and how many of those had already written.
    """
    if harness.env.on_mysql:
        return mysql_outages.terminate_sessions(harness.env, limit)
    rows = harness.env.shop.read(_TERMINATE_SESSIONS, harness.env.schema, limit)
    ended = [wrote for done, wrote in rows if done]
    return len(ended), sum(ended)


@asynccontextmanager
async def read_only(harness: Harness) -> AsyncIterator[None]:
    """Make the server refuse writes during the block, in existing sessions too."""
    _set_read_only(harness, on=True)
    with harness.timeline.fault(_TRACK, "read-only", lambda: _set_read_only(harness, on=False)):
        yield


def _set_read_only(harness: Harness, *, on: bool) -> None:
    if harness.env.on_mysql:
        mysql_outages.set_read_only(server_of(harness, MysqlServer), on=on)
        return
    harness.env.shop.read(f"ALTER SYSTEM SET default_transaction_read_only = {on}")
    harness.env.shop.read("SELECT pg_reload_conf()")


@contextmanager
def frozen(harness: Harness) -> Iterator[None]:
    """Freeze the MySQL server during the block; its connections stay open."""
    mysql = server_of(harness, MysqlServer)
    mysql.signal(signal.SIGSTOP)
    with harness.timeline.fault(_TRACK, "frozen", lambda: mysql.signal(signal.SIGCONT)):
        yield
