"""Inject faults into the PostgreSQL server."""

import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from postroom.lab.async_helpers import to_its_end
from postroom.lab.environment import run_sql
from postroom.lab.errors import Unmet
from postroom.lab.harness import Stage
from postroom.lab.servers.postgresql import PostgresqlServer

_LANE = "server"
_PATIENCE = 20.0
_GLANCE = 0.05
_SYNCHRONOUS = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'"
_END_SOME = """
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


def server(stage: Stage) -> PostgresqlServer:
    """Return the server, which the lab has started."""
    if stage.site.server is None:
        raise LookupError("the lab did not start this server")
    return stage.site.server


async def crash(stage: Stage, which: PostgresqlServer | None = None) -> None:
    """Kill all processes of a server (by default the shop's) with SIGKILL."""
    await to_its_end((which or server(stage)).kill)
    stage.server_kills += 1
    stage.marks.point(_LANE, "killed")
    stage.marks.begin(_LANE, "fault", "down")


async def shut_down(stage: Stage) -> None:
    """Stop the server with a fast shutdown, which does not wait for clients."""
    await to_its_end(server(stage).stop)
    stage.marks.begin(_LANE, "fault", "down")


async def start(stage: Stage) -> None:
    """Restart the server and wait until it accepts connections."""
    await to_its_end(server(stage).start)
    stage.marks.end(_LANE, "fault")


async def follow(standby: PostgresqlServer, primary: PostgresqlServer) -> None:
    """Start `standby` as a synchronous replica of `primary`."""
    await to_its_end(lambda: standby.follow(primary))
    await to_its_end(lambda: _wait_for_both(primary.url))


async def promote(stage: Stage, standby: PostgresqlServer) -> None:
    """Promote the standby and wait until it accepts writes."""

    def promoted() -> None:
        run_sql(standby.url, "SELECT pg_promote()")

    await to_its_end(promoted)
    stage.marks.end(_LANE, "fault")


@asynccontextmanager
async def down(stage: Stage, how: Callable[[Stage], Awaitable[None]]) -> AsyncIterator[None]:
    """Stop the server with `crash` or `shut_down`, and restart it after the block."""
    await how(stage)
    try:
        yield
    finally:
        await start(stage)


def _wait_for_both(address: str) -> None:
    run_sql(address, "ALTER SYSTEM SET synchronous_standby_names = '*'")
    run_sql(address, "SELECT pg_reload_conf()")
    until = time.monotonic() + _PATIENCE
    while not run_sql(address, _SYNCHRONOUS)[0][0]:
        if time.monotonic() > until:
            raise Unmet("the standby replicates synchronously")
        time.sleep(_GLANCE)


def end_sessions(stage: Stage, most: int) -> tuple[int, int]:
    """Terminate up to `most` of the shop's sessions in the middle of a transaction.

    Returns how many were terminated, and how many of those had already written.
    """
    rows = stage.places.shop.read(_END_SOME, stage.places.schema, most)
    ended = [wrote for done, wrote in rows if done]
    return len(ended), sum(ended)


@asynccontextmanager
async def read_only(stage: Stage) -> AsyncIterator[None]:
    """Make the server refuse writes during the block, in existing sessions too."""
    stage.places.shop.read("ALTER SYSTEM SET default_transaction_read_only = on")
    stage.places.shop.read("SELECT pg_reload_conf()")
    stage.marks.begin(_LANE, "fault", "read-only")
    try:
        yield
    finally:
        stage.places.shop.read("ALTER SYSTEM RESET default_transaction_read_only")
        stage.places.shop.read("SELECT pg_reload_conf()")
        stage.marks.end(_LANE, "fault")
