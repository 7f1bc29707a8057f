"""Postroom replaces the consumer of a plain confluent-kafka producer."""

from contextlib import closing
from functools import partial

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from postroom import Source
from postroom.lab.servers.kafka import any_server, installed
from tests.brokers.kafka.fixtures import make_topic
from tests.support import kafka, postgresql
from tests.support.servers import kafka_servers, missing, needed, postgresql_servers
from tests.support.takeover import TYPE_HEADER, TYPES, Event, Service, take_over

pytestmark = [pytest.mark.soak, pytest.mark.crash, pytest.mark.timeout(900)]


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
def database(request):
    with postgresql.database(request.param.url) as url:
        yield url


def send(servers, topic, events):
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True})
    for event in events:
        producer.produce(topic, event.body, event.key, headers={TYPE_HEADER: event.type})
    assert producer.flush(60) == 0


def consume(servers, topic, group, count):
    config = {"bootstrap.servers": servers, "group.id": group, "auto.offset.reset": "earliest"}
    with closing(Consumer(config)) as consumer:
        consumer.subscribe([topic])
        return [consumer.poll(60).value() for _ in range(count)]


@pytest.mark.parametrize("server", needed(kafka_servers(), "Kafka"))
def test_killed_workers_take_over_a_group(tmp_path, database, server):
    kafka.wait(server.url)
    sandbox = kafka.sandbox(server.url)
    topic = make_topic(sandbox.servers, f"{sandbox.prefix}orders", partitions=6)
    group = f"{sandbox.prefix}legacy-billing"
    broker = f"kafka://{sandbox.servers}?session_timeout=6s"
    source = Source(topics=[topic], group=group)

    take_over(
        Service(tmp_path, database=database, broker=broker, source=source),
        send=partial(send, sandbox.servers, topic),
        consume=partial(consume, sandbox.servers, topic, group),
    )


@pytest.fixture
def restricted_kafka():
    """A server on which the user `clerk` may only read the topic `orders`, as group `legacy`."""
    if not installed():
        missing("Kafka")
    server = any_server(settings={"allow.everyone.if.no.acl.found": "false"})
    try:
        server.start()
        admin = AdminClient({"bootstrap.servers": f"127.0.0.1:{server.port}"})
        grant = ("User:clerk", "*", AclOperation.READ, AclPermissionType.ALLOW)
        bindings = [
            AclBinding(kind, name, ResourcePatternType.LITERAL, *grant)
            for kind, name in ((ResourceType.TOPIC, "orders"), (ResourceType.GROUP, "legacy"))
        ]
        for future in admin.create_acls(bindings).values():
            future.result(60)
        yield server
    finally:
        server.remove()


def test_a_service_that_may_only_read_is_healthy(tmp_path, database, restricted_kafka):
    servers = f"127.0.0.1:{restricted_kafka.port}"
    event = Event("event-1", "order-1", TYPES[0])
    send(servers, make_topic(servers, "orders", partitions=2), [event, event])
    consume(servers, "orders", "legacy", 1)
    broker = f"kafka://clerk:clerk-secret@127.0.0.1:{restricted_kafka.sasl_port}"
    source = Source(topics=["orders"], group="legacy")

    with closing(Service(tmp_path, database=database, broker=broker, source=source)) as service:
        service.run("topology", "--apply")
        assert event.id in service.run("rehearse")
        service.start_worker()
        service.wait_for(1)

        assert service.effects() == [event]
        assert "billing" in service.run("status")
        service.run("doctor")
        assert "WARNING" not in service.log()
