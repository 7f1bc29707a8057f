"""All scenarios, ordered along a message's path from writer to consumer."""

from collections.abc import Sequence

from postroom.lab.scenario import Scenario
from postroom.lab.scenarios import (
    async_failover,
    broker_servers,
    brokers,
    calls,
    clocks,
    clusters,
    consumers,
    contention,
    database_servers,
    failover,
    full_disk,
    galera,
    hosted,
    ordering,
    partitions,
    passwords,
    pooled_clients,
    reconcile,
    relays,
    requests,
    upgrades,
    writers,
)

SCENARIOS: Sequence[Scenario] = (
    *writers.SCENARIOS,
    *relays.SCENARIOS,
    *brokers.SCENARIOS,
    *broker_servers.SCENARIOS,
    *clusters.SCENARIOS,
    *hosted.SCENARIOS,
    *requests.SCENARIOS,
    *ordering.SCENARIOS,
    *contention.SCENARIOS,
    *consumers.SCENARIOS,
    *calls.SCENARIOS,
    *reconcile.SCENARIOS,
    *partitions.SCENARIOS,
    *upgrades.SCENARIOS,
    *pooled_clients.SCENARIOS,
    *full_disk.SCENARIOS,
    *galera.SCENARIOS,
    *clocks.SCENARIOS,
    *passwords.SCENARIOS,
    *database_servers.SCENARIOS,
    *failover.SCENARIOS,
    *async_failover.SCENARIOS,
)
