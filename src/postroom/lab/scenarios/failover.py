"""A scenario in which a standby replaces a killed primary, which then rejoins as a standby."""

from collections.abc import Sequence

from postroom.lab.faults import database_outages
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.helpers import (
    DATABASE_OUTAGE,
    RECOVERY_TIMEOUT,
    OutageReports,
    check_no_attempts,
    open_shop,
)
from postroom.lab.servers.postgresql import PID_FILE, PostgresqlServer, new_home


async def failover(harness: Harness) -> None:
    """Fail over between two servers and back; the clients' URL lists both hosts."""
    first = database_outages.server(harness)
    second = _second_server(harness, first)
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


def _second_server(harness: Harness, first: PostgresqlServer) -> PostgresqlServer:
    """Return a second server of the same version, not started; removed after verification."""
    home = new_home("postgresql")
    harness.deployment.manifest.add_server(home, PID_FILE)
    second = PostgresqlServer(first.binaries, home=home)
    harness.on_close(second.remove)
    harness.on_close(lambda: harness.deployment.manifest.drop_server(home))
    return second


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="failover",
        summary="the primary is killed and its standby promoted; then they swap back",
        run=failover,
        needs="server",
        dedicated_database=True,
        timed=True,
    ),
)
