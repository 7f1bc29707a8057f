"""Scenarios on a broker cluster of three nodes."""

from postroom.lab.async_helpers import run_shielded
from postroom.lab.brokers.base import CLUSTER, BrokerServer, Cluster
from postroom.lab.faults import broker_outages
from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import check_no_attempts, open_shop

SCENARIOS = Scenarios()

_PER_SECOND = 15
_FAILOVER_TIMEOUT = 40
"""Seconds allowed for the cluster to elect new leaders, and for the clients to find them."""


@SCENARIOS.add("leader-killed", customers=40, needs_broker=CLUSTER, timed=True)
async def leader_killed(harness: Harness) -> None:
    """A cluster of three nodes loses a leader under load, three times.

    A leader is killed under load, and rejoins after the others took over; once per node.
    """
    cluster = broker_outages.server(harness)
    if not isinstance(cluster, Cluster):
        raise TypeError("this broker is not a cluster")
    url = harness.env.broker_url

    async def wait_in_sync() -> None:
        await harness.wait_until("all replicas are in sync", lambda: cluster.in_sync(url), MAX_WAIT)

    await wait_in_sync()
    await run_shielded(cluster.flush)
    services = await open_shop(harness, per_second=_PER_SECOND)
    killed: list[BrokerServer] = []
    for _ in cluster.nodes:
        await harness.wait_for_effects(200)
        # Prefer a node that was not killed yet: it may have other roles, such as the controller's.
        leader = min(cluster.leaders(url), key=killed.count)
        await run_shielded(leader.kill)
        killed.append(leader)
        harness.broker_kills += 1
        harness.timeline.instant("broker", "killed")
        harness.timeline.begin("broker", "fault", "leader down")
        try:
            await harness.wait_for_orders(200)
            # Stop ordering, to measure the failover and not how fast a backlog drains.
            await harness.stop(*services)
            await harness.check_recovery(
                "a leader was killed and ordering stopped", _FAILOVER_TIMEOUT
            )
            for service in services:
                service.start()
            await harness.wait_for_effects(200)
        finally:
            await run_shielded(leader.start)
            harness.timeline.end("broker", "fault")
        await wait_in_sync()
    harness.start_recovery()
    await harness.stop(*services)
    await check_no_attempts(harness)
