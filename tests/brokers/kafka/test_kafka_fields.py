"""Binary keys, tombstones, typed headers and properties, in both directions."""

from datetime import UTC, datetime, timedelta

import pytest

from postroom.broker_fields import BrokerFields
from postroom.brokers.kafka import KafkaBroker
from postroom.brokers.kafka.mapping import message_of, record_of, with_timestamp
from postroom.codecs.encoding import encode, normalized
from postroom.consumer.registration import private_copy
from postroom.errors import NotAttempted, RefusedForGood, RefusedForNow
from postroom.message import FIELDS
from postroom.testing.conformance.broker_stage import receive
from tests.brokers.kafka.fixtures import (
    as_message,
    dead_letters,
    everything,
    kinds,
    make_topic,
    message,
    outcome,
    put,
)

TYPED_HEADERS = {"binary": b"\xff\0", "null": None, "hop": [b"a", None, b"b"]}
WIRE_HEADERS = [("binary", b"\xff\0"), ("null", None), ("hop", b"a"), ("hop", None), ("hop", b"b")]


def stored(topic="orders", properties=None, **fields):
    return normalized(message("1041", topic=topic, **fields), properties)


def user_headers(headers):
    own = [
        (name, data) for name, data in headers if not name.startswith(("postroom-", "x-postroom-"))
    ]
    return sorted(own, key=lambda header: header[0])


async def test_fields_are_sent_as_given(kafka_client, log):
    topic = make_topic(log.servers, f"{log.prefix}orders", partitions=3)
    written_at = datetime.now(UTC).replace(microsecond=0) - timedelta(hours=1)
    properties = {"partition": 2, "timestamp": written_at}
    pairs = [(b"\xfe\x01", b"x"), (b"a\0b", None), (b"", b""), (b"k" * 600, b"x"), (None, b"")]
    messages = [
        stored(topic, properties, key=key, payload=value, headers=TYPED_HEADERS)
        for key, value in pairs
    ]
    beyond = stored(topic, {"partition": 3}, key="k")
    broker = kafka_client(compression="gzip")
    await broker.open()

    results = await outcome(broker, beyond, stored(topic, key="k"), *messages)

    assert kinds(results) == [RefusedForNow, NotAttempted, *[None] * len(pairs)]
    assert "has no partition 3" in results[0].reason
    records = everything(log.servers, topic)
    assert [(record.key(), record.value()) for record in records] == pairs
    for record in records:
        assert (record.partition(), record.timestamp()[1]) == (2, written_at.timestamp() * 1000)
        assert user_headers(record.headers()) == user_headers(WIRE_HEADERS)
        assert FIELDS not in dict(record.headers())
        assert as_message(record).id == "1041"


@pytest.mark.soak
async def test_a_refusal_stops_its_key_in_other_partitions(kafka_client, log):
    config = {"message.timestamp.before.max.ms": "3600000"}
    topic = make_topic(log.servers, f"{log.prefix}orders", partitions=2, config=config)
    too_old = stored(topic, {"partition": 0, "timestamp": 1}, key="k")
    broker = kafka_client()
    await broker.open()

    results = await outcome(broker, too_old, stored(topic, {"partition": 1}, key="k"))

    assert kinds(results) == [RefusedForNow, NotAttempted]
    assert everything(log.servers, topic) == []


async def test_received_fields_survive_a_retry_and_a_dead_letter(kafka_client, log):
    topic = make_topic(log.servers, f"{log.prefix}orders")
    put(log.servers, topic, None, key=b"\xfe", headers=WIRE_HEADERS)
    broker = kafka_client(declare=True)
    await broker.open()

    async with broker.subscribe([topic], group="billing", prefetch=1) as deliveries:
        await (await receive(deliveries)).retry(timedelta(0), "again")
        retried = await receive(deliveries)
        await retried.reject("no")

    [(dead, _)] = dead_letters(log.servers, f"{log.prefix}billing.dead")
    assert dead.headers == retried.message.headers
    assert (dead.key, dead.payload, dead.headers["hop"]) == ("\\xfe", b"", "b")
    assert dead.broker_fields == BrokerFields(
        key=b"\xfe", tombstone=True, headers=TYPED_HEADERS, is_received=True
    )


@pytest.mark.parametrize("key", [b"a\0", b"\xff", b"k" * 513], ids=["NUL", "binary", "long"])
def test_a_key_that_a_row_would_change_is_kept(key):
    assert message_of("orders", key, b"", []).broker_fields.key == key


@pytest.mark.parametrize("key", ["", "Köln\\xff"])
def test_text_and_an_empty_value_need_no_fields(key):
    received = message_of("orders", key.encode(), b"", [("city", key.encode())])

    assert (received.key, received.headers) == (key, {"city": key})


@pytest.mark.parametrize(
    "header",
    [
        (FIELDS, b'{"tombstone":true}'),
        (f"postroom-header-{FIELDS}", b'{"tombstone":true}'),
        ("postroom-headers", b'{"postroom-fields": "{}"}'),
    ],
)
def test_fields_on_the_wire_are_not_trusted(header):
    assert message_of("orders", None, b"", [header]).headers == {}


@pytest.mark.parametrize("value", ["1.0", b"1.0"])
@pytest.mark.parametrize("spelling", ["ce_specversion", "ce-specversion"])
def test_headers_have_the_names_that_other_consumers_expect(spelling, value):
    record = record_of(stored(headers=dict.fromkeys(["ce_id", spelling, "content-type"], value)))

    names = ["ce_id", "ce_specversion", "content-type"]
    assert user_headers(record.headers) == [(name, b"1.0") for name in names]


@pytest.mark.parametrize(
    ("options", "name"),
    [
        ({"headers": {"severity": 20}}, "severity"),
        ({"headers": {"hop": ["a", 1]}}, "hop"),
        ({"headers": {"hop": []}}, "hop"),
        ({"properties": {"reply_to": "replies"}}, "reply_to"),
        *(({"properties": {"partition": bad}}, "partition") for bad in ("1", True, -2, 2**31)),
        *(({"properties": {"timestamp": bad}}, "timestamp") for bad in (1.5, -1, 2**63)),
        ({"properties": {"timestamp": datetime.fromisoformat("2026-05-01")}}, "timestamp"),
    ],
)
def test_other_fields_are_refused_by_name(options, name):
    for check in (KafkaBroker().check_fields, record_of):
        with pytest.raises(RefusedForGood, match=name):
            check(stored(**options))


def test_a_header_with_nul_can_be_forwarded():
    header = ("hop", b"\0\0\0\1")
    received = message_of("orders", b"k", b"{}", [("postroom-id", b"m-1"), header])

    assert header in record_of(encode(received)).headers
    assert (
        header in record_of(encode({}, type="next", topic="next", headers=received.headers)).headers
    )


@pytest.mark.parametrize("key", [b"k", b"\xff"])
@pytest.mark.parametrize("headers", [[], [("hop", b"1")], [("record_time", None)]])
def test_a_records_time_is_no_header_and_is_sent_on_only_by_name(key, headers):
    plain = message_of("t", key, b"{}", [("postroom-id", b"1"), *headers])
    received = private_copy(with_timestamp(plain, 7))
    properties = received.broker_fields.properties

    def sent_time(**options):
        return record_of(encode(received, **options)).timestamp

    assert (received, received.broker_fields) == (plain, plain.broker_fields)
    assert properties["timestamp"] == 7
    assert sent_time() == sent_time(properties=properties) == 0
    assert sent_time(properties={**properties, "partition": 0}) == 0
    assert sent_time(properties=properties | {"partition": 0}) == 0
    assert sent_time(properties={"timestamp": properties["timestamp"]}) == 7
