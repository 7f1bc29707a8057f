"""Queues, topics and subscriptions that others own, on the stand-in."""

from contextlib import closing
from datetime import timedelta

import pytest
from azure.servicebus import ServiceBusMessage
from azure.servicebus.management import SqlRuleFilter

from postroom import Source
from postroom.errors import BrokerUnavailable, DeliveryLost, InvalidOperation, SettingsError
from postroom.testing.conformance.broker_stage import receive
from tests.support import postgresql
from tests.support.servers import needed, postgresql_servers
from tests.support.takeover import TYPE_HEADER, TYPES, Event, Service

soak = pytest.mark.soak
EVENTS = [Event(f"event-{number}", f"order-{number % 2}", TYPES[0]) for number in range(3)]


def existing(bus, kind, **settings):
    """Create an entity as another team would; return the source that names it."""
    if kind == "queue":
        bus.admin.create_queue(bus.topic, **settings)
        return Source(queue=bus.topic)
    bus.admin.create_topic(bus.topic)
    bus.admin.create_subscription(bus.topic, "legacy", **settings)
    bus.admin.create_rule(bus.topic, "legacy", "eu", filter=SqlRuleFilter("region = 'eu'"))
    bus.admin.delete_rule(bus.topic, "legacy", "$Default")
    return Source(topics=[bus.topic], group="legacy")


async def send(bus, events, *, sessions):
    messages = [
        ServiceBusMessage(
            event.body,
            session_id=event.key if sessions else None,
            application_properties={TYPE_HEADER: event.type, "region": "eu"},
        )
        for event in events
    ]
    async with (await bus.sdk()).get_topic_sender(bus.topic) as sender:
        await sender.send_messages(messages)


async def reader(bus, source, policy="root", **options):
    """Return a broker, and the topics that a consumer `billing` passes to it."""
    broker = await bus.broker(policy, management=bus.management, **options)
    topics = source.topics or ["Shop.Events:OrderPlaced"]
    broker.set_source("billing", source, broker_retries=True)
    broker.know_topics(topics, group="billing")
    return broker, topics


@pytest.mark.soak_except("queue-False")
@pytest.mark.parametrize("sessions", [False, True])
@pytest.mark.parametrize("kind", ["queue", "subscription"])
async def test_the_right_listen_is_enough_to_sample_and_consume(bus, kind, sessions):
    source = existing(bus, kind, requires_session=sessions)
    await send(bus, EVENTS, sessions=sessions)
    broker, topics = await reader(bus, source, "listen", sessions=sessions, declare=True)

    samples = await broker.sample(topics, group="billing", limit=10)
    async with broker.subscribe(topics, group="billing", prefetch=10) as deliveries:
        received = [await receive(deliveries) for _ in EVENTS]
        assert not any(delivery.is_revoked for delivery in received)

    assert [sample.message.payload for sample in samples] == [event.body for event in EVENTS]
    assert (broker.sampling_risk("billing") is not None) is sessions
    assert {item.native_id for item in samples} == {item.native_id for item in received}
    assert {item.is_partitioned for item in (*samples, *received)} == {sessions}
    assert not any(delivery._locked.raw.delivery_count for delivery in received)
    assert received[0].is_revoked
    with pytest.raises(DeliveryLost):
        await received[0].release()


@pytest.mark.parametrize("kind", ["queue", "subscription"])
async def test_a_foreign_entity_is_reported_and_left_as_it_is(bus, kind):
    lifetime = timedelta(days=1)
    source = existing(bus, kind, requires_session=True, default_message_time_to_live=lifetime)
    broker, topics = await reader(bus, source, partitions=4, lock_duration=timedelta(minutes=3))

    await broker.apply_topology({"billing": topics})
    with pytest.raises(InvalidOperation, match="does not delete"):
        await broker.drop_group("billing", topics)

    parts = await broker.inspect_topology({"billing": topics})
    assert {(part.state, part.foreign) for part in parts} == {("found", True)}
    expiry, deliveries = await broker.check_subscription("billing", topics, repair=False)
    assert (expiry.advisory, "silently deletes" in expiry.problem) == (True, True)
    assert (deliveries.advisory, "after 10 deliveries" in deliveries.problem) == (True, True)
    if kind == "queue":
        assert not bus.admin.get_queue(bus.topic).user_metadata
    else:
        assert not bus.admin.get_topic(bus.topic).user_metadata
        assert [rule.name for rule in bus.admin.list_rules(bus.topic, "legacy")] == ["eu"]
        with pytest.raises(InvalidOperation, match="other subscribers"):
            await broker.replay_dead("billing")


async def test_a_consumer_warns_of_a_foreign_topic_without_ordering(bus):
    bus.create(topic={"support_ordering": False}, max_delivery_count=1000)
    broker, topics = await reader(bus, Source(topics=[bus.topic], group="billing"))

    [found] = await broker.check_subscription("billing", topics, repair=True)

    assert (found.advisory, "SupportOrdering" in found.fix) == (True, True)


async def test_only_the_own_subscription_of_a_foreign_topic_is_created(bus):
    broker, topics = await reader(bus, Source(topics=[bus.topic]))
    groups = {"billing": topics}
    with pytest.raises(SettingsError, match="ask the owner"):
        await broker.apply_topology(groups)
    bus.admin.create_topic(bus.topic)

    before = await broker.inspect_topology(groups)
    await broker.apply_topology(groups)

    assert [part.state for part in before] == ["found", "missing", "missing"]
    assert [part.state for part in await broker.inspect_topology(groups)] == ["found"] * 3


@soak
@pytest.mark.parametrize("policy", ["root", "listen"])
async def test_a_missing_subscription_is_not_created(bus, policy):
    bus.admin.create_topic(bus.topic)
    broker, topics = await reader(
        bus, Source(topics=[bus.topic], group="typo"), policy, declare=True
    )

    with pytest.raises((SettingsError, BrokerUnavailable), match="ask the owner"):
        await broker.apply_topology({"billing": topics})
    with pytest.raises(BrokerUnavailable, match="ask the owner"):
        await broker.subscribe(topics, group="billing", prefetch=1).__aenter__()

    assert list(bus.admin.list_subscriptions(bus.topic)) == []


@soak
@pytest.mark.parametrize("kind", ["queue", "subscription"])
async def test_backlog_and_dead_letters_have_the_name_of_the_consumer(bus, kind):
    broker, topics = await reader(bus, existing(bus, kind), sessions=False)
    await send(bus, EVENTS, sessions=False)

    async with broker.subscribe(topics, group="billing", prefetch=1) as deliveries:
        await (await receive(deliveries)).reject("poison")

    [queue] = [queue for queue in await broker.queues() if queue.topic == bus.topic]
    [letter] = await broker.dead_letters("billing")
    assert (queue.group, queue.ready, queue.dead) == ("billing", 2, 1)
    assert (letter.group, letter.message.payload) == ("billing", EVENTS[0].body)
    if kind == "queue":
        assert await broker.replay_dead("billing") == 1


@pytest.mark.parametrize(
    "source", [Source(start="latest"), Source(queue="a", group="b"), Source(group="a/b")]
)
async def test_an_unusable_source_is_refused(bus, source):
    with pytest.raises(SettingsError, match="Source"):
        await reader(bus, source)


@soak
@pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))
@pytest.mark.parametrize(
    ("kind", "mode"), [("queue", "direct"), ("queue", "broker"), ("subscription", "store-first")]
)
async def test_a_service_that_may_only_listen_is_healthy(bus, tmp_path, server, kind, mode):
    source = existing(bus, kind)
    events = [Event(f"event-{number}", "order-1", TYPES[number % 3]) for number in range(100)]
    await send(bus, [events[0], *events], sessions=False)
    broker = f"{bus.connection_string('listen')};management={bus.management};sessions=false"

    with postgresql.database(server.url) as database:
        service = Service(tmp_path, database=database, broker=broker, source=source, mode=mode)
        with closing(service):
            service.run("topology", "--apply")
            service.start_worker()
            service.wait_for(len(events))

            assert service.effects() == events
            service.run("status")
            assert "without sessions" in service.run("doctor")
