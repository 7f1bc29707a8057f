"""A scenario in which a standby replaces a killed primary, which then rejoins as a standby."""

from collections.abc import Sequence

from postroom.lab.faults import database_outages
from postroom.lab.harness import Stage
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.helpers import (
    DATABASE_OUTAGE,
    SOON,
    Complaints,
    nobodys_fault,
    open_shop,
)
from postroom.lab.servers.postgresql import PID_FILE, PostgresqlServer, new_home


async def failover(stage: Stage) -> None:
    """Fail over between two servers and back; the clients' URL lists both hosts."""
    first = database_outages.server(stage)
    second = _another(stage, first)
    hosts = f"127.0.0.1:{first.port},127.0.0.1:{second.port}"
    stage.move(f"postgresql://postgres@{hosts}/postgres?target_session_attrs=read-write")
    await database_outages.follow(second, first)
    services = await open_shop(stage)
    for primary, standby in ((first, second), (second, first)):
        complaints = Complaints(stage, DATABASE_OUTAGE, "relay", "orders")
        await database_outages.crash(stage, primary)
        try:
            await complaints.of_all()
        finally:
            await database_outages.promote(stage, standby)
        stage.healed()
        await stage.goes_on("the standby was promoted", SOON)
        # One of the two hosts in the URL now becomes a read-only standby.
        await database_outages.follow(primary, standby)
        await stage.goes_on("the old primary rejoined as a standby", SOON)
    await stage.stop(*services)
    await nobodys_fault(stage)


def _another(stage: Stage, first: PostgresqlServer) -> PostgresqlServer:
    """Return a second server of the same version, not started; removed after verification."""
    home = new_home("postgresql")
    stage.site.will.add_server(home, PID_FILE)
    second = PostgresqlServer(first.binaries, home=home)
    stage.at_the_end(second.remove)
    stage.at_the_end(lambda: stage.site.will.drop_server(home))
    return second


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="failover",
        summary="the primary is killed and its standby promoted; then they swap back",
        play=failover,
        needs="server",
        alone=True,
        timed=True,
    ),
)
