"""What Postroom creates in a cluster of Kafka or NATS is replicated."""

from contextlib import ExitStack

import pytest
from confluent_kafka.admin import AdminClient

from postroom.brokers.kafka import KafkaBroker
from postroom.brokers.nats import NatsBroker
from postroom.errors import BrokerUnavailable, SettingsError
from postroom.lab.async_helpers import connected
from postroom.lab.servers import kafka, nats
from postroom.lab.servers.postgresql import free_port
from tests.support.nats import Sandbox
from tests.support.servers import missing
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.slow]
GROUPS = {"billing": ["orders"]}


async def test_a_nats_cluster_gets_three_replicas():
    if nats.installed() is None:
        missing("NATS")
    ports = [free_port() for _ in range(3)]
    routes = ", ".join(f"nats://127.0.0.1:{port}" for port in ports)
    with ExitStack() as stack:
        for port in ports:
            cluster = f"cluster {{ name: shop, listen: 127.0.0.1:{port}, routes: [{routes}] }}"
            server = nats.any_server(config=f"server_name: n{port}\n{cluster}")
            stack.callback(server.remove)
            server.start()

        async with connected(NatsBroker(server.url)) as broker:

            async def is_applied():
                try:
                    await broker.apply_topology(GROUPS)
                except BrokerUnavailable, SettingsError:  # the cluster is still forming
                    return False
                return True

            await until(is_applied)

        async with Sandbox(server.url, "postroom", "orders").jetstream() as context:
            streams = await context.streams_info()

    assert [stream.config.num_replicas for stream in streams] == [3, 3, 3]


async def test_a_kafka_cluster_whose_default_is_one_replica_gets_more():
    if kafka.installed() is None:
        missing("Kafka")
    nodes = [kafka.any_server() for _ in range(2)]
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.remove)
            node.join(nodes)
        for node in nodes:
            node.begin()
        for node in nodes:
            node.wait()
        admin = AdminClient({"bootstrap.servers": f"127.0.0.1:{nodes[0].port}"})
        await until(lambda: len(admin.list_topics(timeout=30).brokers) == 2)

        async with connected(KafkaBroker(nodes[0].url)) as broker:
            await broker.apply_topology(GROUPS)

        await until(lambda: "orders" in admin.list_topics(timeout=30).topics)
        topic = admin.list_topics("orders", timeout=30).topics["orders"]

    assert {len(partition.replicas) for partition in topic.partitions.values()} == {2}
