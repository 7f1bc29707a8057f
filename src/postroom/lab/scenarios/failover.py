"""Scenarios in which a standby replaces the primary, which becomes a standby itself."""

from collections.abc import Sequence
from functools import partial

from postroom.lab.async_helpers import run_shielded
from postroom.lab.faults import database_outages, mysql_outages
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.extra_servers import extra_server
from postroom.lab.scenarios.helpers import (
    DATABASE_OUTAGE,
    RECOVERY_TIMEOUT,
    OutageReports,
    check_no_attempts,
    open_shop,
)
from postroom.lab.servers import process
from postroom.lab.servers.mysql import MysqlServer
from postroom.lab.servers.postgresql import PID_FILE, PostgresqlServer


async def failover(harness: Harness) -> None:
    """Fail over between two servers and back; the clients' URL lists both hosts."""
    first = database_outages.server_of(harness, PostgresqlServer)
    second = extra_server(
        harness, lambda home: PostgresqlServer(first.binaries, home=home), PID_FILE
    )
    hosts = f"127.0.0.1:{first.port},127.0.0.1:{second.port}"
    harness.switch_database(
        f"postgresql://postgres@{hosts}/postgres?target_session_attrs=read-write"
    )
    await database_outages.follow(second, first)
    services = await open_shop(harness)
    for primary, standby in ((first, second), (second, first)):
        reports = OutageReports(harness, DATABASE_OUTAGE, "relay", "orders")
        await database_outages.crash(harness, primary)
        try:
            await reports.wait_for_all()
        finally:
            await database_outages.promote(harness, standby)
        harness.start_recovery()
        await harness.check_recovery("the standby was promoted", RECOVERY_TIMEOUT)
        # One of the two hosts in the URL now becomes a read-only standby.
        await database_outages.follow(primary, standby)
        await harness.check_recovery("the old primary rejoined as a standby", RECOVERY_TIMEOUT)
    await harness.stop(*services)
    await check_no_attempts(harness)


async def switchover(harness: Harness) -> None:
    """Switch between two servers and back; the old primary keeps its connections, read-only."""
    first = database_outages.server_of(harness, MysqlServer)
    second = extra_server(
        harness, lambda home: MysqlServer(first.program, home=home), process.PID_FILE
    )
    await run_shielded(partial(mysql_outages.replicate, first, second))
    harness.switch_database(_both_hosts(first, second))
    services = await open_shop(harness, per_second=3)  # the replica repeats every write
    for primary, replica in ((first, second), (second, first)):
        reports = OutageReports(harness, DATABASE_OUTAGE, "relay", "orders")
        await run_shielded(partial(mysql_outages.set_read_only, primary, on=True))
        harness.timeline.begin("server", "fault", "read-only")
        try:
            await reports.wait_for_all()
        finally:
            await run_shielded(partial(mysql_outages.promote, replica, primary))
            harness.timeline.end("server", "fault")
            # Only for the lab's own reads: running processes must find the new primary.
            harness.switch_database(_both_hosts(replica, primary))
        harness.start_recovery()
        await harness.check_recovery("the replica was promoted", RECOVERY_TIMEOUT)
        await harness.wait_for_orders(10)
    await harness.stop(*services)
    await check_no_attempts(harness)


def _both_hosts(first: MysqlServer, second: MysqlServer) -> str:
    port = f":{first.port}"
    return first.application_url.replace(port, f"{port},127.0.0.1:{second.port}")


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="failover",
        summary="the primary is killed and its standby promoted; then they swap back",
        run=failover,
        needs="own-postgresql",
        dedicated_database=True,
        timed=True,
    ),
    Scenario(
        name="switchover",
        summary="the primary becomes read-only and its replica is promoted; then they swap back",
        run=switchover,
        needs="own-mysql",
        dedicated_database=True,
        timed=True,
    ),
)
