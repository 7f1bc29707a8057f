"""All scenarios, ordered along a message's path from writer to consumer."""

from collections.abc import Sequence

from postroom.lab.scenario import Scenario
from postroom.lab.scenarios import (
    broker_servers,
    brokers,
    calls,
    clusters,
    consumers,
    contention,
    database_servers,
    failover,
    hosted,
    ordering,
    partitions,
    reconcile,
    relays,
    requests,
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
    *database_servers.SCENARIOS,
    *failover.SCENARIOS,
)
