"""Publishing to queues and topics that others own, and broker fields in both directions."""

from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest
from azure.servicebus import ServiceBusMessage

from postroom import Postroom, Route, Settings
from postroom.broker import Destination
from postroom.brokers.servicebus import ServiceBusBroker, mapping
from postroom.errors import RefusedForGood
from postroom.message import FIELDS
from postroom.operations import Operations
from tests.brokers.producing import (
    PAID,
    UNSUPPORTED,
    Paid,
    assert_only_its_key_waits,
    fields_after_replay,
    put_and_relay,
    stored,
)
from tests.support.servicebus import publish

TYPED = {
    "severity": 20,
    "ratio": 0.5,
    "gift": True,
    "user": UUID(int=7),
    "note": None,
}
PROPERTIES = {
    "correlation_id": "c-1",
    "reply_to": "replies",
    "reply_to_session_id": "s-1",
    "subject": "OrderPaid",
    "to": "billing",
}


def content(raw):
    """Return what a plain consumer gets, without the properties that Postroom adds."""
    names = (
        *PROPERTIES,
        "message_id",
        "session_id",
        "content_type",
        "time_to_live",
        "partition_key",
    )
    application = (raw.application_properties or {}).items()
    return (
        b"".join(raw.body),
        {name: getattr(raw, name) for name in names},
        {name: repr(value) for name, value in application if not name.startswith(b"postroom-")},
    )


@pytest.mark.soak_except("queue")
@pytest.mark.parametrize("kind", ["queue", "topic"])
async def test_the_message_equals_that_of_the_plain_client(tmp_path, bus, kind):
    sdk = await bus.sdk()
    if kind == "queue":
        bus.admin.create_queue(bus.topic)
        receiver = sdk.get_queue_receiver(bus.topic)
    else:
        receiver = sdk.get_subscription_receiver(bus.create(requires_session=False), "billing")
    headers = {**TYPED, "at": datetime(2030, 1, 2, tzinfo=UTC), "ce-subject": "eu"}
    properties = {**PROPERTIES, "time_to_live": 3600, "partition_key": "o-1", "content_type": None}
    broker = await bus.broker("send", partitions=4)
    plain = ServiceBusMessage(
        PAID, message_id="1041", session_id="o-1", application_properties=headers, **properties
    )

    route = Route(queue=bus.topic)
    await put_and_relay(
        tmp_path, broker, route, Paid(), id="1041", headers=headers, properties=properties
    )
    async with sdk.get_queue_sender(bus.topic) as sender, receiver:
        await sender.send_messages(plain)
        ours, theirs = await receiver.peek_messages(2)

    received = mapping.decode(ours, bus.topic)
    assert content(ours) == content(theirs)
    assert FIELDS.encode() not in ours.application_properties
    assert (received.id, received.type, received.key) == ("1041", "order.paid", "o-1")
    assert received.broker_fields == mapping.decode(theirs, bus.topic).broker_fields
    assert received.broker_fields.properties == PROPERTIES
    assert received.broker_fields.headers.items() >= TYPED.items()


@pytest.mark.soak
async def test_a_missing_queue_is_not_created(bus):
    bus.admin.create_queue(bus.topic, requires_session=True)
    broker = await bus.broker(management=bus.management, declare=True)

    await assert_only_its_key_waits(broker, "queue", bus.topic, f"{bus.topic}-typo")


async def test_a_producer_is_not_judged_by_the_subscriptions_of_others(bus):
    neighbour = await bus.broker(management=bus.management, sessions=False)
    await neighbour.apply_topology({"billing": [bus.topic]})
    queue = bus.admin.create_queue(f"{bus.topic}-theirs").name
    url = f"{bus.connection_string()};management={bus.management}"
    settings = Settings(store="memory:", broker=url, routes=[Route(queue=queue)])

    async with Postroom(settings, observers=()) as postroom:
        status = await Operations(postroom).status()
        report = await Operations(postroom).checks()

    assert [finding for finding in report.findings if bus.topic in finding.problem] == []
    assert (status.health, status.brokers[0].queues) == ("healthy", [])


async def test_a_topic_without_subscriptions_is_reported(bus):
    bus.admin.create_topic(bus.topic)
    owner = await bus.broker(management=bus.management)
    sender = await bus.broker("send", management=bus.management)

    [part] = await owner.inspect_route(Destination(queue=bus.topic), {})
    [unreadable] = await sender.inspect_route(Destination(queue=bus.topic), {})

    assert (part.kind, part.state, unreadable.state) == ("topic", "found", "unknown")
    assert "drops every message" in part.warning


@pytest.mark.parametrize("sessions", [True, False])
async def test_a_topic_without_ordering_is_reported_if_it_feeds_sessions(bus, sessions):
    bus.create(topic={"support_ordering": False}, requires_session=sessions)
    owner = await bus.broker(management=bus.management)

    [part] = await owner.inspect_route(Destination(queue=bus.topic), {})

    assert ("SupportOrdering" in part.warning) is sessions


@pytest.mark.soak
async def test_the_fields_survive_a_replay(bus):
    broker = await bus.broker(management=bus.management)
    await broker.apply_topology({"billing": [bus.topic]})
    headers = {**TYPED, "digest": b"\xff\0", "offset": 2**40}
    sent = stored(PROPERTIES, topic=bus.topic, key="k", headers=headers)
    await publish(broker, sent)

    assert await fields_after_replay(broker, bus.topic) == sent.broker_fields


def test_a_named_queue_gets_no_default_session_subject_or_correlation():
    encoded = mapping.encode(stored(headers={"correlation-id": "c-1"}), exact=True)

    assert (encoded.session_id, encoded.subject, encoded.correlation_id) == (None, None, None)


@pytest.mark.parametrize("field", ["id", "key"])
def test_a_long_id_or_key_is_refused_for_a_named_queue(field):
    with pytest.raises(RefusedForGood, match=f"its {field} has over 128"):
        mapping.encode(stored(**{field: "x" * 129}), exact=True)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        *UNSUPPORTED,
        *(({"headers": {"rate": rate}}, "rate") for rate in (2**63, Decimal("-0.25"), [1])),
        ({"properties": {"session_id": "s"}}, "key="),
        ({"properties": {"reply_to": 1}}, "reply_to"),
        ({"properties": {"reply_to_session_id": "s" * 129}}, "128"),
        ({"properties": {"time_to_live": 0}}, "time_to_live"),
        ({"properties": {"partition_key": "p"}}, "needs a route"),
        ({"properties": {"partition_key": "p"}, "key": "k"}, "equal to the key"),
    ],
)
def test_unsupported_fields_are_refused_by_name(fields, reason):
    with pytest.raises(RefusedForGood, match=reason):
        ServiceBusBroker("servicebus://shop").check_fields(stored(**fields))
