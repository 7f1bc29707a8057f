"""Publishing to queues that others own, and broker fields in both directions."""

import json
from decimal import Decimal

import pytest

from postroom import Route, Source
from postroom.broker import Destination
from postroom.broker_fields import BrokerFields
from postroom.brokers.sqs import SqsBroker, mapping
from postroom.brokers.sqs.names import Names
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, REPLAY, SENSITIVE
from tests.brokers.producing import (
    PAID,
    UNSUPPORTED,
    assert_only_its_key_waits,
    fields_after_replay,
    put_and_relay,
    read_as_consumer,
    send,
    stored,
)
from tests.brokers.sqs.fixtures import error, publish, text_attributes
from tests.support.sqs import ENVELOPE, create, reader

TYPED = {"severity": 20, "rate": Decimal("0.25"), "digest": b"\xff\0"}
ATTRIBUTES = {
    "severity": {"DataType": "Number", "StringValue": "20"},
    "rate": {"DataType": "Number", "StringValue": "0.25"},
    "digest": {"DataType": "Binary", "BinaryValue": b"\xff\0"},
}
TRACE = {"MessageSystemAttributes": text_attributes({"AWSTraceHeader": "Root=1-5f-ab"})}
NINE_HEADERS = {f"h{number}": "x" for number in range(9)}


def take(sqs, url):
    """Return what a plain consumer gets, without the metadata and what the service chooses."""
    [raw] = sqs.sqs.receive_message(
        QueueUrl=url,
        MessageAttributeNames=["All"],
        AttributeNames=["MessageGroupId", "MessageDeduplicationId", "AWSTraceHeader"],
    )["Messages"]
    attributes = raw.get("MessageAttributes", {})
    attributes.pop("postroom", None)
    return raw["Body"], attributes, raw.get("Attributes", {})


async def test_the_aws_retail_store(tmp_path, sqs):
    url = create(sqs, "retail-orders")
    route = Route(queue=f"{sqs.prefix}retail-orders")
    broker = await sqs.broker(queues=())

    await put_and_relay(tmp_path, broker, route, {"order": {"id": "o-1"}}, type="order.created")

    assert take(sqs, url) == ('{"order":{"id":"o-1"}}', {}, {})


@pytest.mark.parametrize(
    ("suffix", "properties", "group"),
    [
        ("", {"DelaySeconds": 0, **TRACE}, {}),
        (".fifo", {"MessageDeduplicationId": "d-1"}, {"MessageGroupId": "o-1"}),
    ],
)
async def test_the_message_equals_that_of_the_plain_client(sqs, suffix, properties, group):
    ours, plain = create(sqs, f"ours{suffix}"), create(sqs, f"plain{suffix}")
    broker = await sqs.broker(queues=())
    sent = stored(properties, id="1041", key="o-1", payload=PAID, headers={**TYPED, "tenant": "eu"})
    attributes = ATTRIBUTES | text_attributes({"tenant": "eu"})

    assert await send(broker, sent, queue=ours) == [None]
    [received] = await read_as_consumer(broker, Source(queue=ours))
    sqs.sqs.send_message(
        QueueUrl=plain,
        MessageBody=PAID.decode(),
        MessageAttributes=attributes,
        **properties,
        **group,
    )

    assert take(sqs, ours) == take(sqs, plain)
    assert (received.id, received.type, received.key) == ("1041", "order.paid", "o-1")
    assert (received.broker_fields.headers, received.broker_fields.properties) == (
        TYPED,
        properties,
    )


@pytest.mark.parametrize("headers", [{"tenant": "eu"}, {SENSITIVE: "true"}])
async def test_another_body_with_copied_attributes_is_foreign(sqs, headers):
    first, second = create(sqs, "first"), create(sqs, "second")
    broker = await sqs.broker(queues=())
    await send(broker, stored(id="1041", key="o-1", headers=headers), queue=first)
    [raw] = sqs.sqs.receive_message(QueueUrl=first, MessageAttributeNames=["All"])["Messages"]
    copy = sqs.sqs.send_message(
        QueueUrl=second, MessageBody='{"line":1}', MessageAttributes=raw["MessageAttributes"]
    )

    [received] = await read_as_consumer(broker, Source(queue=second))

    assert (received.id, received.type) == (copy["MessageId"], f"{sqs.prefix}second")
    assert (received.key, received.headers) == (None, headers)


async def test_a_missing_queue_is_not_created(sqs):
    create(sqs, "theirs")
    broker = await sqs.broker(declare=True)

    await assert_only_its_key_waits(broker, "queue", f"{sqs.prefix}theirs", f"{sqs.prefix}typo")


async def test_a_url_needs_only_the_permission_to_send(sqs):
    url = create(sqs, "theirs")
    broker = await sqs.broker(queues=())
    for operation in ("GetQueueUrl", "GetQueueAttributes"):
        sqs.before[operation] = error("AccessDenied", 403)

    await broker.ping()
    [part] = await broker.inspect_route(Destination(queue=url), {})

    assert await send(broker, stored(), queue=url) == [None]
    assert part.state == "unknown"


@pytest.mark.soak
async def test_a_plain_clients_fields_survive_a_replay(sqs):
    url = create(sqs, "theirs")
    attributes = ATTRIBUTES | text_attributes({FIELDS: '{"tombstone":true}'})
    sqs.sqs.send_message(QueueUrl=url, MessageBody="{}", MessageAttributes=attributes, **TRACE)
    broker = await reader(sqs, url, broker_retries=True)

    assert await fields_after_replay(broker, "orders") == BrokerFields(
        headers=TYPED, properties=TRACE
    )


@pytest.mark.soak
async def test_typed_headers_are_attributes_on_sns_too(sns):
    broker = await sns.broker("billing", raw_delivery=True)

    await publish(
        broker, stored(headers={"severity": 20})
    )  # moto loses a Binary attribute's message

    _, attributes, _ = take(sns, sns.url("billing.fifo"))
    assert attributes["severity"] == ATTRIBUTES["severity"]


def test_the_attributes_in_an_envelope_keep_their_types():
    [source] = Names(prefix="", queues=(), fifo=True).sources("billing", ["orders"])
    attributes = {"n": {"Type": "Number", "Value": "-2"}, "b": {"Type": "Binary", "Value": "/w=="}}
    body = json.dumps({**ENVELOPE, "MessageAttributes": attributes})

    received, _ = mapping.decode({"MessageId": "1", "Body": body}, source)

    assert received.broker_fields.headers == {"n": -2, "b": b"\xff"}


def test_headers_that_postroom_adds_never_exceed_the_limit_of_ten():
    headers = {"causation-id": "c-1", "postroom-seq": "1", **NINE_HEADERS}

    entry = mapping.encode_named(stored(headers=headers), fifo=False).fields

    assert entry["MessageAttributes"].keys() == {"postroom", *NINE_HEADERS}


def test_a_replay_gets_another_deduplication_id():
    replay = stored({"MessageDeduplicationId": "d-1"}, headers={REPLAY: "7"})

    assert mapping.encode_named(replay, fifo=True).fields["MessageDeduplicationId"] != "d-1"


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        *UNSUPPORTED,
        *(({"payload": payload}, "its payload") for payload in (b"", b"\xff", b"\x01")),
        ({"key": "o 1"}, "MessageGroupId"),
        ({"headers": {"note": ""}}, "note"),
        ({"headers": {"AWS.x": "1"}}, "AWS.x"),
        ({"headers": {**NINE_HEADERS, "tenth": "x"}}, "allows 10"),
    ],
)
def test_a_message_for_a_named_queue_is_refused_instead_of_changed(fields, reason):
    with pytest.raises(RefusedForGood, match=reason):
        mapping.encode_named(stored(**fields), fifo=True)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        *UNSUPPORTED,
        *(({"headers": {"rate": rate}}, "rate") for rate in (True, b"", float("nan"), 1e200)),
        ({"headers": dict.fromkeys(NINE_HEADERS, 1)}, "allows 10"),
        ({"properties": {"DelaySeconds": 901}}, "0 to 900"),
        ({"properties": {"DelaySeconds": 5}}, "deliver_at"),
        ({"properties": {"MessageGroupId": "g"}}, "is the key"),
        ({"properties": {"MessageSystemAttributes": "x"}}, "AWSTraceHeader"),
        ({"properties": TRACE, "topic": "news"}, "SNS topic"),
    ],
)
def test_unsupported_fields_are_refused_by_name(fields, reason):
    with pytest.raises(RefusedForGood, match=reason):
        SqsBroker("sqs://us-east-1", queues=["orders"]).check_fields(stored(**fields))
