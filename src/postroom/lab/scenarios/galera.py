"""A scenario on a three-node Galera cluster with one writer."""

from datetime import timedelta
from functools import partial

from postroom.checks.store import server_findings
from postroom.lab.async_helpers import connected, run_shielded
from postroom.lab.environment import run_sql
from postroom.lab.faults.database_outages import crash, server_of
from postroom.lab.faults.mysql_outages import set_read_only
from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.extra_servers import extra_server
from postroom.lab.scenarios.helpers import check_no_attempts, open_shop
from postroom.lab.servers import galera
from postroom.lab.servers.mysql import MysqlServer
from postroom.lab.servers.process import PID_FILE

SCENARIOS = Scenarios()


@SCENARIOS.add(
    "galera",
    needs="own-mariadb",
    dedicated_database=True,
    timed=True,
    skip_reason=lambda: "" if galera.installed() else "galera-4 is not installed",
)
async def writer_killed(harness: Harness) -> None:
    """The writer of a three-node Galera cluster is killed, and another takes over."""
    first = server_of(harness, MysqlServer)
    second, third = (
        extra_server(harness, lambda home: MysqlServer(first.program, home=home), PID_FILE)
        for _ in range(2)
    )
    await run_shielded(partial(galera.start_nodes, [first, second, third]))
    for node in (second, third):
        await harness.wait_until("three nodes are in sync", partial(_is_in_sync, node, size=3))
        set_read_only(node, on=True)
    ports = f":{first.port},127.0.0.1:{second.port},127.0.0.1:{third.port}"
    harness.switch_database(first.application_url.replace(f":{first.port}", ports))
    async with connected(harness.env.shop.store(timeout=timedelta(seconds=MAX_WAIT))) as store:
        problems = [finding.problem async for finding in server_findings(store)]
    harness.check("the store's check names Galera", "Galera" in str(problems))
    services = await open_shop(harness)
    await harness.wait_for_effects(50)
    await crash(harness)
    await harness.wait_until("two nodes are in sync", partial(_is_in_sync, second, size=2))
    set_read_only(second, on=False)
    harness.timeline.end("server", "fault")
    harness.start_recovery()
    await harness.wait_for_orders(30)
    await harness.stop(*services)
    await check_no_attempts(harness)


def _status(node: MysqlServer) -> dict[str, str]:
    return {row[0]: row[1] for row in run_sql(node.url, "SHOW STATUS LIKE ?", "wsrep%")}


def _is_in_sync(node: MysqlServer, *, size: int) -> bool:
    expected = {
        "wsrep_cluster_size": str(size),
        "wsrep_local_state_comment": "Synced",
        "wsrep_local_recv_queue": "0",
    }
    return expected.items() <= _status(node).items()
